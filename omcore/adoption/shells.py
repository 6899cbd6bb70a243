"""Recognises interactive shells, whose adoption takes a whole terminal along.  Pure."""

from __future__ import annotations

from collections.abc import Iterator

from omcore.host.linux.kernel.yama import ANCESTOR
from omcore.language.programs import SHELLS
from omcore.preflight.surroundings import Surroundings
from omcore.types import Check
from omcore.types.moves import AT_PROMPT, WHOLE_TERMINAL

_EDIT_LINES = frozenset(("bash", "zsh", "fish", "tcsh"))


def is_shell(surroundings: Surroundings) -> bool:
    """Return whether a process is the shell of a terminal, unlike a script or the program of `tmux new PROGRAM`."""
    if not surroundings.tty:
        return False
    if surroundings.parent == ANCESTOR and surroundings.eldest:
        return True
    if surroundings.session == surroundings.pid:
        return surroundings.controls_jobs or surroundings.command[0].startswith("-")
    return surroundings.controls_jobs and surroundings.name in SHELLS


def checks(surroundings: Surroundings) -> Iterator[Check]:
    """Yield what changes for the user of a shell, and whether it has nothing left to do."""
    if not is_shell(surroundings):
        return
    fails = "sudo fails there, and this" if any(surroundings.uids) else "This"
    text = (
        f"The shell moves with all that runs in it, and later commands run on its new node. {fails} login's ssh agent,"
        " tmux and display are out of reach"
    )
    yield Check.warning(WHOLE_TERMINAL, text, "To move only one program, name that.", loss=True)
    if _is_at_prompt(surroundings):
        yield Check.passed(AT_PROMPT, "It waits at its prompt")


def _is_at_prompt(shell: Surroundings) -> bool:
    """A line editor sets a mode of its own, which `wait`, `read` and a loop do not.  Other shells show no sign."""
    if shell.name in _EDIT_LINES:
        return shell.edits_line
    return shell.state == "S" and shell.tty_group == shell.group and len(shell.pids) == 1
