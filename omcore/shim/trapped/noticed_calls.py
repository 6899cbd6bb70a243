"""Holds the calls that need home and that the filter cannot trap.  The view notices them, when they look up a name.

They are the open() of a named pipe that the job has not made, a connect() to another's socket by an address as long as
CRIU's, and any call that touches the user's keys or one of `tripwires.py`.  The view ends such a call with an error
that nothing else gives, and sends the thread a marked SIGSTOP, which stops it for the tracer before it sees that error.
"""

from __future__ import annotations

import os

from omcore.host.linux import ptrace
from omcore.host.linux.call_numbers import X86_64
from omcore.protocol.home_needs import LONGEST_SUBJECT, HomeNeed
from omcore.shim.trapped.caller import HELD, IS_POSTPONED, RUNS, X86, TrappedThread
from omcore.shim.trapped.home_calls import HomeCalls
from omcore.shim.view_calls import ABOUT_KEYS, NOTICE, NOTICE_MARK, NOTICED_ERROR

_PATH_ARGUMENT = {"open": 0, "creat": 0, "openat": 1, "openat2": 1}
_CALLS = set(X86_64.values()) - {X86_64["rt_sigreturn"]}  # which leaves any value as its result
_NAMES = {X86_64[name]: name for name in (*_PATH_ARGUMENT, "connect")}


def is_views_signal(thread: int) -> bool:
    """Return whether a thread has stopped at the view's signal; raises SeizeError."""
    return NOTICE.unpack_from(ptrace.signal_of(thread))[:-1] == NOTICE_MARK


def judge(thread: int, home: HomeCalls) -> int:
    """Hold or refuse the call of a thread that has stopped at the view's signal; raises SeizeError or OSError."""
    if (caller := _refused_call(thread)) is None:
        return RUNS
    subject = NOTICE.unpack_from(ptrace.signal_of(thread))[-1]
    if subject == ABOUT_KEYS:
        need = home.rules.need_of_keys()
    elif subject:
        return _judge_tripwire(caller, subject, home)
    elif not caller.name:
        return RUNS
    elif caller.name == "connect":
        need = HomeNeed("socket", caller.socket_address()[2:].partition(b"\0")[0])
    else:
        need = HomeNeed("pipe", os.fsencode(caller.text(_PATH_ARGUMENT[caller.name]))[-LONGEST_SUBJECT:])
    error = home.error_for(thread, need)
    if error != HELD:
        caller.answer(-error)
        return RUNS
    caller.postpone()
    return IS_POSTPONED


def _judge_tripwire(caller: TrappedThread, number: int, home: HomeCalls) -> int:
    wires = home.tripwires
    error = 0 if wires.was_removed(number) else home.error_for(caller.thread, wires.need_of(number))
    if error > 0:
        caller.answer(-error)
        return RUNS
    caller.postpone()
    if error == HELD:
        return IS_POSTPONED
    wires.remove(number)
    return RUNS


def hide_error(thread: int) -> None:
    """Have a thread repeat such a call, if it has stopped for another reason first; raises SeizeError."""
    if caller := _refused_call(thread):
        caller.postpone()


def _refused_call(thread: int) -> TrappedThread | None:
    if ptrace.register(thread, X86, "result") != 2**64 - NOTICED_ERROR:
        return None
    caller = TrappedThread(thread, _NAMES)
    return caller if caller.number in _CALLS else None
