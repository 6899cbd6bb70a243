"""The deputy of an adopted program as engines before 0.2 start it.  Today's is `omcore/moves/parts/deputy.c`.

Such an engine keeps running while its files are updated, and may then still start this one.  So this file,
`deputystart.py` and `deputy_output.py` stay unchanged as long as those engines are supported.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # `signal` would bring 1 MiB of enumerations
import os
import select
import stat
import struct
import sys
import time

from omcore.adoption import deputy_frames as wire
from omcore.adoption.deputy_output import CHUNK, Screen, Sink
from omcore.common.exit_status import end_like
from omcore.protocol import frames
from omcore.protocol.input_window import InputWindow

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn

_AF_UNIX, _SOCK_STREAM = 1, 1
_KILL, _CHLD, _CONT, _STOP, _TSTP, _WINCH = 9, 17, 18, 19, 20, 28
_FAULTS = (4, 5, 6, 7, 8, 11, 13, 21, 22, 31)  # ILL TRAP ABRT BUS FPE SEGV PIPE TTIN TTOU SYS: never forwarded
FORWARDED = tuple(n for n in range(1, 65) if n not in (_KILL, _STOP, _CHLD, _CONT, _WINCH, 32, 33, *_FAULTS))
_LOOK_S, _PATIENCE_S = 0.2, 3.0
_FIRST_PAUSE_S, _MOST_PAUSE_S = 0.05, 2.0
_OUT = {"out": 1, "err": 2}


class Deputy:
    """Relays streams and signals between the adopted process's surroundings and its job."""

    def __init__(self, engine: str, job: str, tty: tuple[int, ...], pipes: tuple[int, ...]) -> None:
        self.engine, self.job, self.tty, self.pipes = engine, job, tty, pipes
        self.screen = Screen(tty)
        self.source = _reopen(0, tty, os.O_RDONLY) if 0 in (*tty, *pipes) else -1
        self.sinks = {name: Sink(_reopen(fd, tty, os.O_WRONLY)) for name, fd in _OUT.items() if fd in pipes}
        if self.screen.fd >= 0:
            self.sinks["tty"] = Sink(_reopen(self.screen.fd, tty, os.O_WRONLY))
        self.poll = select.poll()
        self.socket = -1
        self.splitter = frames.Splitter()
        self.unsent = bytearray()
        self.attached = False
        self.ever = False
        self.input = InputWindow()
        self.at_end = self.source < 0
        self.signals: list[int] = []  # received while no engine was connected
        self.size = b""
        self.told_to_stop = False  # by the kernel for all of a pipeline, or by somebody's kill
        self.ended: dict[str, Any] | None = None
        self.alone_since = time.monotonic()
        self.told = False
        self.pause = _FIRST_PAUSE_S
        self.dial_at = 0.0
        self.wake, wake = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        _signal.signal(_CHLD, _signal.SIG_IGN)
        for number in (*FORWARDED, _CONT, _WINCH):
            _signal.signal(number, _noted)
        _signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
        _signal.pthread_sigmask(_signal.SIG_SETMASK, ())

    # -- the loop

    def run(self) -> int:
        """Relay until the job ends; return its exit code, or the negated signal number."""
        while self.ended is None or any(sink.queue for sink in self.sinks.values()):
            now = time.monotonic()
            if self.socket < 0 and self.ended is None and now >= self.dial_at:
                self._dial(now)
            self._warn_no_engine(now)
            waiting = self._watch()
            ready = self.poll.poll(None if waiting is None else int(waiting * 1000) + 1)
            for fd, events in ready:
                self._ready(fd, events)
        self.screen.leave()
        if self.ended["text"]:
            _say(f"omview: {self.ended['text']}\n")
        status = self.ended["status"]
        return 255 if status is None else int(status)

    def _watch(self) -> float | None:
        """Register the descriptors to poll; return the timeout in seconds, or None."""
        self.poll = select.poll()
        self.poll.register(self.wake, select.POLLIN)
        waits = []
        if self.socket >= 0:
            self.poll.register(self.socket, select.POLLIN | (select.POLLOUT if self.unsent else 0))
        elif self.ended is None:
            waits.append(max(0.0, self.dial_at - time.monotonic()))
            if not self.told:
                waits.append(_PATIENCE_S)
        for sink in self.sinks.values():
            if sink.queue and (pause := sink.not_before - time.monotonic()) > 0:
                waits.append(pause)
            elif sink.queue:
                self.poll.register(sink.fd, select.POLLOUT)
        if self._wants_input():
            if not self.screen.keys or self.screen.enter():
                self.poll.register(self.source, select.POLLIN)
            else:
                waits.append(_LOOK_S)  # `fg` sends no signal to a running process
        return min(waits, default=None)

    def _wants_input(self) -> bool:
        return self.ever and self.ended is None and not self.at_end and not self.input.full

    def _ready(self, fd: int, events: int) -> None:
        if fd == self.wake:
            for number in os.read(self.wake, 4096):
                self._signalled(number)
        elif fd == self.socket:
            if events & select.POLLOUT:
                self._flush()
            if events & ~select.POLLOUT:
                self._hear()
        elif fd == self.source and self._wants_input() and events & (select.POLLIN | select.POLLHUP | select.POLLERR):
            self._read()
        else:
            for name, sink in self.sinks.items():
                if sink.fd == fd and sink.queue:
                    self._write(name, sink)

    # -- the engine

    def _dial(self, now: float) -> None:
        self.dial_at, self.pause = now + self.pause, min(2 * self.pause, _MOST_PAUSE_S)
        import _socket  # a C module; `socket` costs as much as all of the rest

        try:
            sock = _socket.socket(_AF_UNIX, _SOCK_STREAM)
            sock.settimeout(5.0)
            sock.connect(self.engine)
        except OSError:
            return
        self.socket = sock.detach()
        os.set_blocking(self.socket, False)
        self.splitter = frames.Splitter()
        offsets = [self.sinks[name].received if self.ever and name in self.sinks else -1 for name in frames.STREAMS]
        self.unsent = bytearray(frames.frame(wire.K_HELLO, frames.pack({"job": self.job, "offsets": offsets})))

    def _hang_up(self) -> None:
        if self.socket >= 0:
            os.close(self.socket)
        if self.attached:
            self.alone_since, self.told, self.pause = time.monotonic(), False, _FIRST_PAUSE_S
        self.socket, self.attached = -1, False
        self.unsent.clear()
        self.size = b""

    def _warn_no_engine(self, now: float) -> None:
        if self.attached or self.told or self.ended or now - self.alone_since < _PATIENCE_S:
            return
        self.told = True
        if self.ever and self.screen.raw:
            _say(
                "omview: the engine is gone; the job keeps running, and what you type waits (omview serve --daemon)\r\n"
            )

    def _send(self, kind: int, *parts: bytes) -> None:
        if self.attached:
            self.unsent += frames.frame(kind, *parts)
            self._flush()

    def _flush(self) -> None:
        try:
            while self.unsent:
                del self.unsent[: os.write(self.socket, self.unsent[:CHUNK])]
        except BlockingIOError:
            return
        except OSError:
            self._hang_up()

    def _hear(self) -> None:
        try:
            data = os.read(self.socket, CHUNK)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._hang_up()
            return
        try:
            for kind, payload in self.splitter.feed(data):
                self._handle_frame(kind, payload)
        except (ValueError, KeyError, TypeError, IndexError, struct.error):
            self._hang_up()  # not our engine, or of another version: the next one may be

    def _handle_frame(self, kind: int, payload: bytes) -> None:
        if kind == wire.K_ATTACHED:
            self._attached(frames.unpack(payload)["typed"])
        elif kind == wire.K_PRINTED:
            number, offset = frames.OUT.unpack_from(payload)
            if sink := self.sinks.get(frames.STREAMS[number]):
                sink.put(offset, payload[frames.OUT.size :])
                if not sink.queue:
                    self._wrote(frames.STREAMS[number], sink)
        elif kind == wire.K_REWOUND:
            number, offset = frames.OUT.unpack(payload)
            if sink := self.sinks.get(frames.STREAMS[number]):
                sink.received = min(sink.received, offset)
                sink.queue.clear()
        elif kind == wire.K_INPUT:
            if self.input.acknowledge(*wire.INPUT.unpack(payload)):
                self._push()
        elif kind == wire.K_JOB_STOPPED:
            self._stop(payload[0])
        elif kind == wire.K_NOTICE:
            _say(f"omview: {payload.decode('utf-8', 'replace')}{chr(13) if self.screen.raw else ''}\n")
        elif kind == wire.K_JOB_ENDED:
            self.ended = frames.unpack(payload)
            self._hang_up()

    def _attached(self, typed: int) -> None:
        self.attached = True
        first = not self.input.numbered
        self.input.connected(typed)
        if first:
            self._push()
        self.ever = True
        for name, sink in self.sinks.items():
            if sink.broken:
                self._send(wire.K_BROKEN, bytes((frames.STREAMS.index(name),)))
        waiting, self.signals = self.signals, []
        for number in waiting:
            self._forward(number)
        self._tell_size()
        self._push()

    # -- output

    def _write(self, name: str, sink: Sink) -> None:
        if not sink.write() and name != "tty":
            self._send(wire.K_BROKEN, bytes((frames.STREAMS.index(name),)))
        self._wrote(name, sink)

    def _wrote(self, name: str, sink: Sink) -> None:
        self._send(wire.K_WROTE, frames.OUT.pack(frames.STREAMS.index(name), sink.written))

    # -- input

    def _read(self) -> None:
        try:
            data = os.read(self.source, CHUNK)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        self._tell_size()  # the signal may come behind what was typed into the new window
        if not data:
            self.at_end = True
        self.input.add(data)
        self._push()

    def _push(self) -> None:
        if not self.attached or not self.input.numbered:
            return
        for offset, data in self.input.take_unsent():
            self._send(wire.K_TYPED, frames.IN.pack(offset), data)
        if self.at_end:
            self._send(wire.K_TYPED_EOF, frames.IN.pack(self.input.end))

    # -- signals

    def _signalled(self, number: int) -> None:
        if number == _WINCH:
            self._tell_size()
        else:
            self.told_to_stop = number == _TSTP or (self.told_to_stop and number != _CONT)
            self._forward(number)

    def _forward(self, number: int) -> None:
        if self.attached:
            self._send(wire.K_SIGNALLED, bytes((number,)))
        elif len(self.signals) < 256:
            self.signals.append(number)

    def _tell_size(self) -> None:
        size = self.screen.size()
        if self.attached and size and size != self.size:
            self.size = size
            self._send(wire.K_WINDOW, size)

    def _stop(self, number: int) -> None:
        """Stop the deputy because its job has stopped, as the shell expects.  Resume the job on waking."""
        if self.screen.fd < 0 and not self.told_to_stop:
            return
        self.told_to_stop = False
        if (sink := self.sinks.get("tty")) is not None and sink.queue:
            self._write("tty", sink)  # the ^Z itself, which was printed before
        group = self.screen.raw  # otherwise the kernel saw the key and has signalled the group
        self.screen.leave()
        signal = _TSTP if number == _STOP else number
        handler = _signal.signal(signal, _signal.SIG_DFL)
        os.kill(0 if group else os.getpid(), signal)
        _signal.signal(signal, handler)
        self._forward(_CONT)
        self.size = b""
        self._tell_size()


def _reopen(fd: int, tty: tuple[int, ...], mode: int) -> int:
    """Reopen a pipe or terminal in non-blocking mode; return `fd` itself if that fails.

    A regular file is not reopened, because it must keep sharing its offset with other writers.
    """
    try:
        if stat.S_ISREG(os.fstat(fd).st_mode):
            return fd
        path = os.ttyname(fd) if fd in tty else f"/proc/self/fd/{fd}"
        return os.open(path, mode | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
    except OSError:
        return fd


def _take_foreground(fd: int) -> None:
    """Become the terminal's foreground group.  This works from the background while all signals are blocked."""
    try:
        os.tcsetpgrp(fd, os.getpgrp())
    except OSError:
        return  # it hung up


def _noted(number: int, frame: object) -> None:
    """Handle a signal by doing nothing: its number arrives through the wake-up pipe."""


def _say(text: str) -> None:
    try:
        if os.isatty(2):
            os.write(2, text.encode("utf-8", "replace"))
    except OSError:
        return


def _release_inherited(served: str) -> None:
    """Release the descriptors and working directory inherited from the adopted program."""
    for name in os.listdir("/proc/self/fd"):
        if int(name) > 2:
            try:
                os.close(int(name))
            except OSError:
                continue  # the listing's own
    for fd in (0, 1, 2):
        try:
            if not stat.S_ISREG(os.fstat(fd).st_mode) or str(fd) in served:
                continue
            os.close(fd)  # the job has this file itself, and a second writer would stand in the way of its moves
        except OSError:
            pass
        os.open("/dev/null", os.O_WRONLY if fd == 0 else os.O_RDONLY)  # gets the lowest free number, `fd`
    os.chdir("/")
    try:
        with open("/proc/self/comm", "w", encoding="ascii") as file:
            file.write("omview-deputy")
    except OSError:
        return


def main(words: list[str]) -> None:
    """Run the deputy.  The arguments are the engine's socket, the job, the descriptors of its terminal and of its
    pipes (as in "012"), and "front" if one of the adopted processes was in the foreground.
    """
    engine, job, tty, pipes, place = words
    _release_inherited(pipes)
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            continue  # the rest of the tree
    except ChildProcessError:
        pass
    if place == "front" and tty:
        _take_foreground(int(tty[0]))
    try:
        status = Deputy(engine, job, tuple(map(int, tty)), tuple(map(int, pipes))).run()
    except Exception as error:  # a bug here must not kill the deputy, which would kill the job
        _say(f"omview: the deputy restarts: {type(error).__name__}: {error}\n")
        _restart()
    os._exit(end_like(status))


def _restart() -> NoReturn:
    """Execute the deputy again in this process; it then prints the job's output that has not been shown yet."""
    _signal.pthread_sigmask(_signal.SIG_BLOCK, range(1, 65))
    time.sleep(_MOST_PAUSE_S)
    os.execv(sys.orig_argv[0], sys.orig_argv)
