"""A door into one host of a lab: a process in there that has loaded omview, and forks for every command.

A look at a host costs 20 ms instead of the second that two starts of Python take.  What runs is omview's own
`run_cli`, with arguments, streams, directory and environment as the console script has them there.  How the programs
themselves start is what `Cluster.start` and `tests/setup/test_lab.py` see.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import NoReturn

READY = b"open\n"
ALONE = ("serve", "lab")
"""Verbs that make a process what it is from its first moment: they are started as programs."""


class Door:
    """The outer side: `words` start this file in the host; `place` is a socket that both sides see."""

    def __init__(self, words: Sequence[str], place: Path, seconds: float) -> None:
        self._place = place
        self._process = subprocess.Popen(
            [*words, sys.executable, "-P", __file__, str(place)],
            cwd=place.parent,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
        )
        assert self._process.stdout is not None
        ready = select.select([self._process.stdout], [], [], seconds)[0]
        said = self._process.stdout.readline() if ready else b""
        assert said == READY, f"no door opened at {place} within {seconds} s"

    def run(self, command: Sequence[str], seconds: float) -> subprocess.CompletedProcess[str]:
        """Run a command there and wait for it; raises TimeoutExpired, and then it is killed."""
        end = time.monotonic() + seconds
        streams = [os.pipe(), os.pipe()]
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as line:
            line.connect(str(self._place))
            socket.send_fds(line, [json.dumps(command).encode()], [theirs for _, theirs in streams])
            for _, theirs in streams:
                os.close(theirs)
            said = {ours: b"" for ours, _ in streams}
            still = set(said)
            status = None
            while still or status is None:
                waiting = still if status is not None else still | {line.fileno()}
                ready = select.select(waiting, [], [], max(0.0, end - time.monotonic()))[0]
                if not ready:
                    break
                for one in ready:
                    if one == line.fileno():
                        status = int(line.recv(64) or b"-9")
                    elif data := os.read(one, 1 << 16):
                        said[one] += data
                    else:
                        still.discard(one)
        out, err = (said[ours].decode() for ours, _ in streams)
        for ours, _ in streams:
            os.close(ours)
        if still or status is None:
            raise subprocess.TimeoutExpired(list(command), seconds, out, err)
        return subprocess.CompletedProcess(list(command), status, out, err)

    def close(self) -> None:
        """End the process in the host."""
        self._process.terminate()
        self._process.wait()
        self._place.unlink(missing_ok=True)


def serve(place: str) -> NoReturn:
    """The inner side: a process for each command, and one that waits for it and says how it ended."""
    import_module("omcore")  # adds `os.pidfd_open` where Python lacks it
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as door:
        door.bind(place)
        door.listen(16)
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody waits for the waiting ones
        os.write(1, READY)
        while True:
            line, _ = door.accept()
            data, given, _, _ = socket.recv_fds(line, 1 << 18, 2)
            command: list[str] = json.loads(data)
            if command[0] == "omview":
                _load(command[1:])
            if os.fork() == 0:
                door.close()
                _wait(line, command, given)
            line.close()
            for stream in given:
                os.close(stream)


def _load(words: Sequence[str]) -> None:
    """What a verb needs is loaded here, so that the next one has it."""
    from omview.cli.root import VERBS

    import_module("omcore.client")
    if words and words[0] in VERBS:
        import_module(VERBS[words[0]].module)


def _wait(line: socket.socket, command: Sequence[str], given: Sequence[int]) -> NoReturn:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    child = os.fork()
    if child == 0:
        line.close()
        _become(command, given)
    for stream in given:
        os.close(stream)
    pidfd = os.pidfd_open(child)
    if line.fileno() in select.select([pidfd, line.fileno()], [], [])[0]:  # who asked has gone
        with suppress(ProcessLookupError):
            os.kill(child, signal.SIGKILL)
    _, status = os.waitpid(child, 0)
    with suppress(OSError):
        line.send(str(os.waitstatus_to_exitcode(status)).encode())
    os._exit(0)


def _become(command: Sequence[str], given: Sequence[int]) -> NoReturn:
    for number, stream in enumerate(given, 1):
        os.dup2(stream, number)
        os.close(stream)
    code = 127
    try:
        if command[0] == "omview" and command[1:2] and command[1] not in ALONE:
            from omview.cli.root import run_cli

            sys.argv = list(command)
            sys.stdout, sys.stderr = os.fdopen(1, "w", closefd=False), os.fdopen(2, "w", closefd=False)
            try:
                status = run_cli(sys.argv[1:])
            except SystemExit as end:
                status = end.code if isinstance(end.code, int) else int(end.code is not None)
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(status or 0)
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, others must not
            signal.signal(number, signal.SIG_DFL)
        os.execvp(command[0], list(command))
    except OSError as error:
        code = 127 if isinstance(error, FileNotFoundError) else 126  # as a shell has it
        os.write(2, f"{command[0]}: {error.strerror}\n".encode())
    except BaseException:
        sys.excepthook(*sys.exc_info())
        sys.stderr.flush()
    os._exit(code)


if __name__ == "__main__":
    serve(sys.argv[1])
