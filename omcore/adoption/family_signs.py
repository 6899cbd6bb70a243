"""Finds signs in a process's script that it counts on its parent's PID, or leaves work in the background.  Blocking.

A part can do neither.  These are guesses from text, so they only keep the balancer away.
"""

from __future__ import annotations

import contextlib
import re

from omcore.host.linux import procfs
from omcore.moves.preflight import script_logs
from omcore.types import Check

_PARENT = re.compile(r"\bgetppid\b|\$\{?PPID\b|\b[Pp]rocess\.ppid\b")
_BACKGROUND = re.compile(r"(?<![&|<>;\\])&[ \t)]{0,40}(?:$|\0|disown\b|exit\b|echo\b)", re.MULTILINE)
_WAITS = re.compile(r"\bwait\b")
_WHOLE = "Move all of the job."


def losses(pid: int, parent: int) -> list[Check]:
    """Return what this process's script suggests that it would lose as a part."""
    texts = []
    if found := _PARENT.search("\n".join(script_logs.shell_scripts([pid], interpreters=True))):
        texts.append(f"its script uses {found[0].lstrip('${')}, and elsewhere it would not see its parent")
    with contextlib.suppress(OSError):  # it has ended
        script = "\n".join(script_logs.shell_scripts([pid]))
        subshell = procfs.read(pid, "cmdline") == procfs.read(parent, "cmdline")  # the `&` may have started it
        if not subshell and _BACKGROUND.search(script) and not _WAITS.search(script):
            texts.append("its script leaves a program in the background, which elsewhere would end with it")
    return [Check(False, False, "family", text, _WHOLE, loss=True) for text in texts]
