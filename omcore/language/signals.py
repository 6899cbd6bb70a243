"""Converts between signal names and numbers, and describes exit statuses.  Pure."""

from __future__ import annotations

import signal

_NAMES = {number: f"SIGRTMIN+{number - signal.SIGRTMIN}" for number in range(signal.SIGRTMIN, signal.SIGRTMAX)}
_NAMES |= {known.value: known.name for known in signal.Signals}
_NUMBERS = {name: number for number, name in _NAMES.items()}
_NUMBERS |= {alias: known.value for alias, known in signal.Signals.__members__.items()}

ENDING = (signal.SIGTERM, signal.SIGKILL, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
"""The signals that also cancel what waits in the queue."""


def signal_name(number: int) -> str:
    """Return a name such as SIGTERM or SIGRTMIN+3, or "signal 32" if there is none."""
    return _NAMES.get(number, f"signal {number}")


def parse_signal(text: str) -> int | None:
    """Return the signal written as term, SIGTERM, RTMIN+3 or 15; None if there is no such signal."""
    if text.isdecimal() and len(text) < 20 and 0 < int(text) < signal.NSIG:
        return int(text)
    return _NUMBERS.get(f"SIG{text.upper().removeprefix('SIG')}")


def passed_on(status: int) -> str:
    """Return the name of the signal that a shell reports by this exit code, such as SIGKILL for 137; else ""."""
    return _NAMES.get(status - 128, "") if status - 128 < signal.SIGRTMIN else ""


def ending(status: int, exited: str = "", killed: str = "by ") -> str:
    """Return the exit code after the words `exited`, or for a negative status the signal's name after `killed`."""
    return f"{exited}{status}" if status >= 0 else killed + signal_name(-status)
