"""What a call's failure says: a refusal with its reason, or a bug with its traceback.

If the shim exits, the kernel kills the job.  So any `Exception` ends here, and costs no more than the call.
"""

from __future__ import annotations

import os
import sys
import termios

from omcore.host.linux.ptrace import SeizeError
from omcore.host.processor.allowed_processors import Unfit

_IN_A_MOMENT = "Try again in a moment."
_MOST_REPORTS = 20
_reported: set[str] = set()
unsent: list[str] = []
"""Tracebacks for the engine's log; the shim's own is deleted with the pod."""


class Refused(Exception):
    """A call that cannot be done.  `log` is the end of CRIU's log, and `fields` are further keys of the reply."""

    def __init__(self, text: str, hint: str = "", log: str = "", **fields: object) -> None:
        super().__init__(text)
        self.text = text
        self.hint = hint
        self.log = log
        self.fields = fields

    @classmethod
    def for_now(cls, text: str) -> Refused:
        """Return a refusal whose reason will probably be gone in a moment."""
        return cls(text, _IN_A_MOMENT, transient=True)


def reply_to(error: Exception) -> dict[str, object]:
    """Return the keys of the reply to a call that has raised `error`.  A `Transaction` notes its losses there."""
    losses = getattr(error, "__notes__", [])
    refusal = _as_refusal(error, harmless=not losses)
    text = "; ".join((refusal.text, *losses))
    return {"ok": False, "text": text, "hint": refusal.hint, "log": refusal.log, "transient": False, **refusal.fields}


def _as_refusal(error: Exception, harmless: bool) -> Refused:
    if isinstance(error, Refused):
        return error
    if isinstance(error, Unfit):
        return Refused(error.text, error.hint, unfit=True, transient=error.transient)
    if isinstance(error, OSError):
        return Refused(f"{error.strerror or error} {error.filename or ''}".rstrip())
    if isinstance(error, termios.error):
        return Refused(f"terminal: {error}")
    if isinstance(error, SeizeError):
        return Refused.for_now(str(error))
    report(error)
    text = f"omview has a bug ({summary(error)})" + ("; the job is unharmed" if harmless else "")
    return Refused(text, where_to_look(), bug=True)


def summary(error: BaseException) -> str:
    """Return the class of an error and the beginning of its text."""
    return f"{type(error).__name__}: {str(error)[:120]}".removesuffix(": ")


def where_to_look() -> str:
    """Return the next step after a bug."""
    return f"Report it with the engine's log of {os.uname().nodename}, which `omview doctor` names there."


def report(error: BaseException) -> None:
    """Log a traceback, but only once for each place, since a loop may meet it again and again."""
    places = _places(error)
    if places in _reported or len(_reported) >= _MOST_REPORTS:
        return
    _reported.add(places)
    unsent.append(f"{places}{summary(error)}")
    log(unsent[-1])


def _places(error: BaseException) -> str:
    """Return the calls that led to an error.  Importing `traceback` could fail in a pod that has another root."""
    lines, step = [], error.__traceback__
    while step:
        code = step.tb_frame.f_code
        lines.append(f"{code.co_filename.rpartition('/omcore/')[2]}:{step.tb_lineno} in {code.co_name}\n")
        step = step.tb_next
    return (_places(error.__cause__) if error.__cause__ else "") + "".join(lines)


def log(text: str) -> None:
    """Add a line to the shim's log, unless its disk is full."""
    try:
        print(text, file=sys.stderr, flush=True)
    except OSError:
        return
