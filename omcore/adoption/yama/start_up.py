"""Writes the shell code that starts an interactive shell again, below an ancestor.

If omview is broken or gone, nothing is written, and the shell continues as it is.
"""

from __future__ import annotations

import os
import sys

from omcore.adoption.yama import VARIABLE, ancestor
from omcore.common import startup
from omcore.host.linux import procfs
from omcore.host.linux.kernel import yama

_STANDALONE = os.path.abspath(f"{__file__}/../../../standalone.py")
_SHELLS = ("bash", "zsh", "dash", "ksh")
_MOST_BYTES = 120_000  # the kernel allows 128 KiB for one variable


def line(omview: str) -> str:
    """Return the line for the start-up file.  It has the whole path, because PATH may be set later."""
    return f'''[ "${{{VARIABLE}-}}" = $PPID ] || eval "$({_quoted(omview)} shell --start 2>/dev/null)"'''


def code() -> str:
    """Return the code for the shell that has started us; "" where it needs no ancestor, or has one."""
    shell = os.getppid()
    if yama.scope() != 1 or not os.geteuid() or not os.isatty(0) or _has_ancestor(shell):
        return ""
    program = os.readlink(f"/proc/{shell}/exe")
    if not os.path.basename(program).startswith(_SHELLS) or not all(map(os.path.exists, (program, _STANDALONE))):
        return ""
    # With its first environment, so that the start-up files do not add to PATH twice.
    order = ancestor.order(program, procfs.read(shell, "cmdline"), procfs.read(shell, "environ"))
    if len(order) > _MOST_BYTES:
        return ""
    words = sys.executable, *startup.isolated(), _STANDALONE, "adoption.ancestor"
    start = f"{VARIABLE}={order} exec {' '.join(map(_quoted, words))}"
    return f'case $- in *c*) ;; *i*) [ "$(jobs)" ] || {start};; esac'


def _has_ancestor(shell: int) -> bool:
    if procfs.status(shell)["NoNewPrivs"] == "1":  # as in a job
        return True
    return any(str(task.ppid) == os.environ.get(VARIABLE) for task in procfs.lineage(shell))


def _quoted(word: str) -> str:
    """Quote as `shlex` does, whose import would delay each shell."""
    return word if all(sign.isalnum() or sign in "/._-" for sign in word) else "'" + word.replace("'", "'\\''") + "'"
