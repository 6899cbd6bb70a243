"""The small parent of a background engine, which starts it again after a crash.  Standard library only.

An engine that has started writes its supervisor's token into a file, and deletes the file when it is told to stop.  It
is started again only while that file holds the token: not after a failed first start, a stop, or another engine.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import time

from omcore.common.engine_socket import expect

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pathlib import Path

TOKEN, FILE = "OMVIEW_SUPERVISOR", "supervised"
FIRST_S, MOST_S = 1.0, 60.0
"""The pause before a restart.  It doubles until an engine has run for `MOST_S`."""
_ENDING = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGURG}


def claim(runtime: Path, token: str) -> None:
    """Let the supervisor with this token restart the engine; with "", let none."""
    try:
        with open(os.path.join(runtime, FILE), "w", encoding="ascii") as file:
            file.write(token)
    except OSError:
        return  # the engine is of use without a supervisor, too


def release(runtime: Path) -> bool:
    """Let no supervisor restart the engine.  Return whether one would have."""
    claimed = bool(_token_in(str(runtime)))
    try:
        os.unlink(os.path.join(runtime, FILE))
    except OSError:
        return False
    return claimed


def _token_in(runtime: str) -> str:
    try:
        with open(os.path.join(runtime, FILE), encoding="ascii", errors="replace") as file:
            return file.read(64)
    except OSError:
        return ""


def _answers(path: str) -> bool:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setblocking(False)
        return sock.connect_ex(path) == 0


def _run(words: list[str], token: str, ending: set[signal.Signals]) -> int | None:
    """Run one engine and return its exit code, or None if we were told to end meanwhile."""
    if not (pid := os.fork()):
        try:
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            os.execve(words[0], words, {**os.environ, TOKEN: token})
        finally:
            os._exit(127)
    told = False
    while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
        if (number := signal.sigwait({signal.SIGCHLD, *ending})) != signal.SIGCHLD:
            told = True
            os.kill(pid, number)
    return None if told else os.waitstatus_to_exitcode(ended[1])


def _say(text: str) -> None:
    try:
        os.write(2, f"{time.strftime('%Y-%m-%d %H:%M:%S')} ERROR omcore.engine.supervisor {text}\n".encode())
    except OSError:
        return  # the disk is full


def main() -> None:
    """Supervise an engine.  The arguments are its runtime directory, its socket, and its command line."""
    runtime, address, *words = sys.argv[2:]
    token, pause_s = os.urandom(8).hex(), FIRST_S / 2
    ending = {number for number in _ENDING if signal.getsignal(number) is not signal.SIG_IGN}  # nohup
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, {signal.SIGCHLD, *ending})
    with open("/proc/self/comm", "wb") as name:  # listings and drains know omview's processes by their names
        name.write(b"omview-restart")
    expect(runtime)
    while True:
        began = time.monotonic()
        code = _run(words, token, ending)
        if not code or _token_in(runtime) != token:
            return
        pause_s = FIRST_S if time.monotonic() - began > MOST_S else min(2 * pause_s, MOST_S)
        _say(f"engine died status={code} restart_in_s={pause_s:g}")
        if signal.sigtimedwait(ending, pause_s) or _token_in(runtime) != token or _answers(address):
            return
