"""Finds signs in a process's script that it needs its parent's PID, stops itself, or leaves work in the background.

None of that works for a part, except a stop while nothing below it runs.  These are guesses from text, so they only
keep the balancer away.  Blocking.
"""

from __future__ import annotations

import re

from omcore.host.linux import procfs
from omcore.moves.preflight import script_logs
from omcore.types import Check

_PARENT = re.compile(r"\bgetppid\b|\$\{?PPID\b|\b[Pp]rocess\.ppid\b")
_BACKGROUND = re.compile(r"(?<![&|<>;\\])&[ \t)]{0,40}(?:$|\0|disown\b|exit\b|echo\b)", re.MULTILINE)
_STOPS = re.compile(r"STOP\W{1,6}(?:\$\$|BASHPID)|(?:getpid\(\),|raise_signal\() ?(?:signal\.)?SIGSTOP")
_WAITS = re.compile(r"\bwait\b")
_WHOLE = "Move all of the job."


def losses(pid: int, parent: int) -> list[Check]:
    """Return what this process's script suggests that it would lose as a part."""
    texts, source = [], "\n".join(script_logs.shell_scripts([pid], interpreters=True))
    if _STOPS.search(source) and procfs.children(pid):
        texts.append("its script stops itself, and elsewhere its parent would not see that while its children run")
    if found := _PARENT.search(source):
        texts.append(f"its script uses {found[0].lstrip('${')}, and elsewhere it would not see its parent")
    unawaited = script_logs.is_shell(pid) and _BACKGROUND.search(source) and not _WAITS.search(source)
    if unawaited and not procfs.is_fork(pid, parent):  # the `&` may have started a subshell itself
        texts.append("its script leaves a program in the background, which elsewhere would end with it")
    return [Check(False, False, "family", text, _WHOLE, loss=True) for text in texts]
