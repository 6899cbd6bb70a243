"""Passes on the exit status of a program that this process stands in for."""

import _signal  # type: ignore[import-not-found]  # `signal` would bring 1 MiB of enumerations
import os
import resource


def end_like(status: int) -> int:
    """Die of signal `-status` if `status` is negative, because shells tell a signal from an exit code.

    Otherwise, or if the signal does not kill this process, return the code that the caller must exit with.
    """
    if status >= 0:
        return status
    number = -status
    try:  # noqa: SIM105  # `contextlib` would add to every deputy's memory
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # the core file, if any, is the program's
    except OSError, ValueError:
        pass
    try:
        if number not in (_signal.SIGKILL, _signal.SIGSTOP):
            _signal.signal(number, _signal.SIG_DFL)
            _signal.pthread_sigmask(_signal.SIG_UNBLOCK, {number})
        os.kill(os.getpid(), number)
    except OSError, ValueError:
        pass  # the C library reserves some signals
    return 128 + number
