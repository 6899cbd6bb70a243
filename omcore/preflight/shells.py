"""Recognises shells, which use descriptors by their numbers and may be somebody's prompt."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Mapping

from omcore.host.linux import procfs

_SHELL = re.compile(r"(a|da|ba|z|m?k|t?c|fi)?sh[\d.]*|busybox")
_AT_A_PROMPT = 1 << 19 | 1 << 21


def is_shell(pid: int) -> bool:
    """Return whether a process runs a well-known shell."""
    with contextlib.suppress(OSError):  # it has ended
        return bool(_SHELL.fullmatch(os.path.basename(os.readlink(f"/proc/{pid}/exe").removesuffix(procfs.DELETED))))
    return False


def controls_jobs(status: Mapping[str, str]) -> bool:
    """Return whether a process ignores SIGTSTP and SIGTTOU, as all shells do at their prompt."""
    return int(status.get("SigIgn", "0"), 16) & _AT_A_PROMPT == _AT_A_PROMPT
