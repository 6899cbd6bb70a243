"""Stays above a user's shell, where Yama lets it trace all that the shell starts.  Started by `start_up.py`.

There are two processes.  The first has the shell's old PID, and ends as the shell does.  Its child is the ancestor,
which takes in orphans and outlives a logout for as long as it has descendants.  No failure here may end the shell.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # `signal` would delay each shell
import _socket
import os
import time

from omcore.adoption.yama import VARIABLE, address
from omcore.host.linux.kernel.yama import ANCESTOR

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

_PASSED_ON = (_signal.SIGHUP, _signal.SIGTERM, _signal.SIGCONT)
_LOOK_S = 0.5


def order(program: str, words: bytes, environment: bytes) -> str:
    """Pack a shell's program, and its arguments and environment as /proc has them, into one word."""
    return ".".join(one.hex() for one in (os.fsencode(program), words, environment))


def main() -> None:
    """Start the ancestor, and wait for its shell."""
    mask = _signal.pthread_sigmask(_signal.SIG_BLOCK, _signal.valid_signals())
    try:
        with open("/proc/self/comm", "wb") as name:
            name.write(ANCESTOR.encode())
        heard, report = os.pipe()
        if not os.fork():
            _become_ancestor(report, mask)
        os.close(report)
        shell = int.from_bytes(os.read(heard, 4))
    except OSError:
        shell = 0
    if not shell:
        _become_shell(mask)
    for number in _PASSED_ON:
        _signal.signal(number, lambda number, _: _send(shell, number))
    _signal.pthread_sigmask(_signal.SIG_UNBLOCK, _PASSED_ON)
    status = os.read(heard, 1)
    while not status and _send(shell, 0):  # the ancestor was killed
        time.sleep(_LOOK_S)
    os._exit(int.from_bytes(status))


def _send(pid: int, number: int) -> bool:
    """Send a signal, and return whether the process exists."""
    try:
        os.kill(pid, number)
    except OSError as error:
        return isinstance(error, PermissionError)
    return True


def _become_shell(mask: set[int]) -> NoReturn:
    program, words, variables = map(bytes.fromhex, os.environ[VARIABLE].split("."))
    environment = dict(one.partition(b"=")[::2] for one in variables.split(b"\0") if one.find(b"=") > 0)
    environment[VARIABLE.encode()] = b"%d" % os.getppid()
    for number in (_signal.SIGPIPE, _signal.SIGXFSZ):  # Python ignores them
        _signal.signal(number, _signal.SIG_DFL)
    _signal.pthread_sigmask(_signal.SIG_SETMASK, mask)
    os.execve(program, words.split(b"\0")[:-1], environment)


def _become_ancestor(report: int, mask: set[int]) -> NoReturn:
    """Start the shell, and write its PID and later its exit status to `report`."""
    try:
        door = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        door.bind(address(os.getpid()))
        door.listen()  # before the shell can start a program that somebody asks about
        if not (shell := os.fork()):
            _become_shell(mask)
        os.write(report, shell.to_bytes(4))
        os.setsid()  # or the kernel would not hang up the stopped programs of a shell that ends
        os.chdir("/")
        for fd in (0, 1, 2):
            os.dup2(os.open(os.devnull, os.O_RDWR), fd)
        low, high = sorted((report, door.fileno()))
        os.closerange(3, low)
        os.closerange(low + 1, high)
        os.closerange(high + 1, 1 << 10)
        _serve(shell, report, door.fileno())
    finally:
        os._exit(0)


def _serve(shell: int, report: int, door: int) -> None:
    """Answer requests and reap children; raises ChildProcessError when the last one has ended."""
    import select  # only now that the shell is starting

    from omcore.host.linux import syscalls

    syscalls.become_subreaper()
    children = syscalls.watch_children()
    while True:
        status = 0
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == shell:
                status = os.waitstatus_to_exitcode(ended[1])
                break
        if shell and not _send(shell, 0):  # it may also have been reaped while it was traced
            shell = 0
            _report(report, status)
        elif children in select.select([children, door], [], [])[0]:
            syscalls.read_signals(children)
        else:
            with open(syscalls.accept(door), "rb", buffering=0) as line:
                if syscalls.peer_uid(line.fileno()) == os.getuid():
                    _grant(line.fileno())


def _report(report: int, status: int) -> None:
    try:
        os.write(report, bytes([status if status >= 0 else 128 - status]))
    except BrokenPipeError:
        return


def _grant(line: int) -> None:
    try:
        from omcore.adoption.yama import grants  # most shells never need it

        grants.serve(line)
    except Exception:
        return  # the engine reports that it got no answer
