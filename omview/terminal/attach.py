"""`omview run` and `omview attach`: connects the caller's terminal or pipes with a job, wherever the job runs.

Each of the three streams is counted by absolute offset, so that a restart of the engine neither loses nor doubles
bytes. Output is written once and then acknowledged; typed bytes are kept until the job has them for good.  Terminal
mode, signals, window size, ^Z and the exit status are passed on exactly.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import stat
from collections.abc import Callable, Iterable

from omcore.client import SocketClient, Stream
from omcore.common import bulk
from omcore.errors import EngineUnreachable, OmError
from omcore.host.linux.raw_terminal import RawTerminal, foreground
from omcore.protocol import requests
from omcore.types import JobId, RunSpec, replace
from omcore.types.input_mark import InputMark
from omview.terminal.caller import Caller, window_size
from omview.terminal.courier import Connect, Courier, DescriptorSession
from omview.terminal.delivery import DIFFERS, Deliveries, say_on_terminal
from omview.terminal.given_outputs import GivenOutputs
from omview.terminal.input_feed import InputFeed, read_piece
from omview.terminal.redirections import Redirected
from omview.terminal.rest import Rest, release
from omview.terminal.steps import Steps
from omview.terminal.witness import Witness
from omview.terminal.writer import Writer

FORWARDED = (
    signal.SIGINT,
    signal.SIGTERM,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGTSTP,
)
LOOK_S = 0.2
"""How often `omview run` in the background checks whether it has the terminal now."""
KEY_SIGNALS: dict[int, int] = {signal.SIGINT: 0x03, signal.SIGQUIT: 0x1C}
STREAM_FDS = {"out": 1, "err": 2}
ORDER = ("out", "err", "tty")
_HARMLESS = (0, -signal.SIGPIPE, 128 + signal.SIGPIPE)
"""Statuses that would hide lost output.  A failed write closes the job's pipe, which looks like a reader that left."""


def not_ignored(numbers: Iterable[int]) -> tuple[int, ...]:
    """Return the signals that our caller did not ignore (`nohup`, `&` in a script); the job must not get the others."""
    return tuple(number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN)


class Escape:
    """`~.` at the start of a line leaves an attached terminal, as in ssh; `~~` types one tilde."""

    def __init__(self) -> None:
        self._at_start = True
        self._held = False

    def filter(self, data: bytes) -> tuple[bytes, bool]:
        """Remove escape sequences from typed input; return the bytes for the job, and whether `~.` asked to detach."""
        out = bytearray()
        for byte in data:
            if self._held:
                self._held = False
                if byte == ord("."):
                    return bytes(out), True
                out.append(ord("~"))
                if byte == ord("~"):
                    self._at_start = False
                    continue
            elif byte == ord("~") and self._at_start:
                self._held = True
                continue
            out.append(byte)
            self._at_start = byte in b"\r\n"
        return bytes(out), False


class Attachment:
    """Relays input, output and signals between this process and a job, until the job ends or the user detaches."""

    def __init__(
        self,
        connect: Connect,
        *,
        own: bool,
        escape: bool,
        deliveries: Deliveries | None = None,
        rest: Rest | None = None,
    ) -> None:
        """With `rest`, the command returns when the job's first process has ended, and a fork of it stays."""
        self._rest = rest
        self._first_end: requests.FirstEnded | None = None
        self._has_returned = False
        self._connect = connect
        self._own = own  # we started the job, so ^C and other signals are forwarded to it
        self._escape = Escape() if escape else None
        self._stream: Stream | None = None
        self._job: JobId | None = None
        self._serve_descriptors: Callable[[requests.Attached], DescriptorSession | None] = lambda item: None
        self._descriptors: DescriptorSession | None = None
        self._tty: tuple[int, ...] = ()
        self._caller = Caller()
        self._raw: RawTerminal | None = None
        self._writers: dict[str, Writer] = {}
        self._deliveries = deliveries or Deliveries()
        self._differs = False  # after a restart, the job's output differed from what was already written
        self._received = dict.fromkeys(ORDER, 0)  # next offset we expect
        self._written = dict.fromkeys(ORDER, 0)
        self._broken: set[str] = set()
        self._lost_output = False  # a read or write failed, so a harmless exit status becomes 1
        self._input = InputFeed(self._send_input, self._say, self._input_changed)
        self._redirected = Redirected(self._input, self._writer, self._send_piece, self._lose)
        self._reading = False
        self._foreground_timer: asyncio.TimerHandle | None = None
        self._may_leave = False  # ^C ends this command, because the job is queued or no engine answers
        self._size: tuple[int, int] | None = None  # of the window, as the engine was told last
        self._pending_signals: list[requests.SendSignal] = []  # received while the job was not attached
        self._witness: Witness | None = None
        self._typed_signals: set[int] = set()  # their keys have reached only the job's terminal
        self._watched: tuple[int, ...] = ()
        self._status = 0  # when the caller leaves: 0, or minus the signal that made us leave
        self._left = asyncio.Event()
        self._room = asyncio.Event()

    # -- lifecycle

    async def run(self, client: SocketClient, spec: RunSpec, warning: str = "") -> int:
        """Start a job and stay attached; return its exit code, or minus its signal."""
        courier = Courier(spec.descriptors, self._connect, self._say)
        self._serve_descriptors = lambda item: courier.begin(client, item)
        if spec.redirections:
            self._redirected.begin(spec.redirections)
        if warning:  # only now is it known whether the job would write over it
            self._say(warning, routine=True)
        request = requests.Run(spec, first_end=self._rest is not None, dies_with_caller=self._own)
        return await self._live(client, request)

    def keep_out_of(self, outputs: GivenOutputs) -> None:
        """Take note of the caller's outputs that a resumed job has itself."""
        self._redirected.given = outputs

    async def attach(
        self, client: SocketClient, request: requests.Attach, skipped: InputMark | None = None, new_input: bool = False
    ) -> int:
        """Connect to a running job; raises `UsageError` if it needs its input again, and ours is another.

        `skipped`: the caller has called `skip_input` already.  `new_input`: our input is only the rest.
        """
        self._input.skipped, self._input.held = skipped, not (skipped or new_input)
        request = replace(request, first_end=self._rest is not None, dies_with_caller=self._own)
        return await self._live(client, request)

    async def _live(self, client: SocketClient, request: requests.Run | requests.Attach) -> int:
        bulk.keep_heap()
        loop = asyncio.get_running_loop()
        self._watched = (*not_ignored(FORWARDED), signal.SIGWINCH, signal.SIGCONT)
        self._witness = Witness() if self._own else None
        for number in self._watched:
            loop.add_signal_handler(number, self._signalled, number)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, self._watched)  # the job has the caller's mask, and decides itself
        leave = asyncio.create_task(self._left.wait())
        try:
            stream = client.open(request)  # only now that signals can be forwarded
            while True:
                follow = asyncio.create_task(self._follow(stream))
                await asyncio.wait({follow, leave}, return_when=asyncio.FIRST_COMPLETED)
                if leave.done() and not follow.done():
                    follow.cancel()
                    stream.cancel()
                    break
                try:
                    return self._with_group(await follow)
                except EngineUnreachable:
                    if self._job is None:
                        raise
                    self._stream = None
                    await client.close()
                    found = await self._reconnect()
                    if found is None:
                        break
                    client, stream = found
            if self._input.error:
                raise self._input.error
            return self._status
        finally:
            leave.cancel()
            if self._witness:
                self._witness.close()
            self._input.close()
            self._redirected.close()
            self._redirected.given.take_errors_back()
            if self._descriptors:
                self._descriptors.cancel()
            self._stop_reading()
            if self._raw:
                self._raw.leave()
            await client.close()

    async def _reconnect(self) -> tuple[SocketClient, Stream] | None:
        """Wait for an engine and continue where the streams stopped; None if the caller leaves."""
        assert self._job is not None
        pause, waited = 0.1, 0.0
        while not self._left.is_set():
            with contextlib.suppress(OmError):
                client = await self._connect()
                self._may_leave = False
                # Resume after the last byte received: output that is not written yet is still queued here.
                offsets = (self._received["out"], self._received["err"], self._received["tty"])
                rows, cols = window_size(self._caller.screen or 0)
                again = requests.Attach(self._job, offsets, rows, cols, first_end=self._rest is not None)
                return client, client.attach(replace(again, dies_with_caller=self._own))
            if waited > 3 and not self._may_leave:
                self._may_leave = True
                self._say("the engine is gone; the job keeps running. Waiting for an engine (omview serve --daemon).")
                self._say(f"^C leaves; to come back: omview attach {self._job}")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._left.wait()
            waited += pause
            pause = min(2.0, pause * 1.5)
        return None

    async def _follow(self, stream: Stream) -> int:
        self._stream, self._size = stream, None
        async for item in stream:
            match item:
                case requests.Attached():
                    self._attached(item)
                case requests.Waiting():
                    self._waits(item.text)
                case requests.Output():
                    self._output(item)
                case requests.Rewound():
                    self._rewound(item)
                case requests.InputState():
                    self._input_state(item)
                case requests.Piece():
                    self._redirected.heard(item.data)
                case requests.Stopped():
                    self._suspend(item.signum)
                case requests.Notice():
                    self._say(item.text, item.routine)
                case requests.FirstEnded():
                    self._first_end = item
                case requests.JobEnded():
                    if item.saved:
                        self._redirected.saved()
                    await asyncio.gather(*(writer.finish() for writer in self._writers.values()))
                    self._say_end(item)
                    return self._result(item.status)
            if self._rest and self._first_end:
                await self._follow_rest(self._rest, self._first_end)
        raise EngineUnreachable("The engine ended the terminal.", "omview attach JOB connects again")

    def _result(self, status: int | None) -> int:
        failed = self._descriptors is not None and self._descriptors.failed
        lost = self._lost_output or failed
        if (status == 0 and self._differs) or (lost and status in _HARMLESS):
            return 1
        return 255 if status is None else status

    async def _follow_rest(self, rest: Rest, end: requests.FirstEnded) -> None:
        """Return to the caller once the first process's output is here.  Then give up each stream as the job does."""
        if any(self._received[name] < size for name, size in zip(ORDER, end.printed, strict=True)):
            return
        self._first_end = None
        await Writer.pause_all()  # so that the output is written, and a fork has no thread to miss
        if end.closed[0]:
            self._stop_reading()
            self._redirected.close()
        if not self._has_returned:
            self._has_returned, status = True, self._with_group(self._result(end.status))
            self._leave_terminal()
            await rest.hand_over(status)
        for fd in (fd for fd, is_closed in enumerate(end.closed) if is_closed and fd not in self._caller.tty):
            release(fd)
        Writer.resume_all()

    def _leave_terminal(self) -> None:
        """Give the keyboard and signals back to the caller."""
        if 0 in self._caller.tty:
            self._stop_reading()
        if self._raw:
            self._raw.leave()
        if self._witness:
            self._witness.close()
        for number in self._watched:
            asyncio.get_running_loop().remove_signal_handler(number)
        self._raw, self._watched = None, ()

    def _waits(self, text: str) -> None:
        """Show that the job is queued.  Until it starts, signals apply to this command."""
        self._may_leave = True
        while self._pending_signals:
            self._signalled(self._pending_signals.pop(0).signum)
        if text:
            self._say(text)

    def _attached(self, item: requests.Attached) -> None:
        self._may_leave = False
        first = self._job is None
        self._job, self._tty = item.job, item.tty
        for name in self._broken:
            self._close_output(name)
        for name in () if first and self._own else ORDER:
            self._writer(name).catch_up(item.shown.get(name, 0) if first else 0)
        for pending in self._pending_signals:
            self._stream_signal(pending.signum, pending.alone)
        self._pending_signals.clear()
        self._input.connected(item)
        self._redirected.connected()
        if first:
            self._descriptors = self._serve_descriptors(item)
            if 0 in self._caller.tty and 0 in self._tty:
                self._raw = RawTerminal(keep_output=1 not in self._caller.tty)
                self._raw.enter()
        self._start_reading()

    # -- output

    def _output(self, item: requests.Output) -> None:
        expected = self._received[item.stream]
        if item.offset > expected:  # attached in the middle, or away for longer than the engine keeps output
            if expected:
                self._say(f"{item.offset - expected} bytes of output were printed while no terminal was connected")
            self._written[item.stream] += item.offset - expected
            expected = item.offset
        data = item.data[expected - item.offset :]
        if not data:
            return
        self._received[item.stream] = expected + len(data)
        self._writer(item.stream).put(expected, data)

    def _writer(self, name: str) -> Writer:
        if name not in self._writers:
            # A terminal that carries the job's standard output follows the caller's redirection of that.
            fd = STREAM_FDS.get(name, 1 if 1 in self._tty else self._caller.screen)
            fd = 1 if fd is None else fd
            delivery = self._deliveries.open_for_terminal(fd) if name == "tty" else self._deliveries.open(name, fd)
            if file := self._redirected.outputs.get(name):
                delivery.steps = Steps(file, self._redirected.is_shared(file.number))
            self._writers[name] = Writer(delivery, lambda size, error: self._wrote(name, size, error))
        return self._writers[name]

    def _rewound(self, item: requests.Rewound) -> None:
        """Prepare for a restarted job to send one output stream again from `item.offset`."""
        again = self._received[item.stream] - item.offset
        if again > 0:
            self._received[item.stream] -= again
            self._written[item.stream] -= again
            self._writer(item.stream).rewind(item.offset)

    def _wrote(self, name: str, size: int, error: OSError | None) -> None:
        self._written[name] += size
        if size and self._stream is not None:
            self._stream.send(requests.Consumed(name, self._written[name]))
        if error is not None and name not in self._broken:
            self._broken.add(name)
            gone = isinstance(error, BrokenPipeError)
            if not gone:
                self._lose(f"its output cannot be written: {error.strerror}")
            if self._own:
                self._close_output(name)
            else:  # others may still read the job's output, so only detach
                self._leave(-signal.SIGPIPE if gone else 1)
        if self._writers[name].delivery.differs and not self._differs:
            self._differs = True
            self._say(f"{DIFFERS} See: omview logs {self._job}")

    def _lose(self, text: str) -> None:
        self._lost_output = True
        self._say(text)

    def _send_piece(self, piece: bytes) -> None:
        if self._stream is not None:  # else the job asks again
            self._stream.send(requests.Piece(piece))

    def _close_output(self, name: str) -> None:
        if self._stream is not None:
            self._stream.send(requests.CloseOutput(name))

    # -- input

    def _send_input(self, item: requests.Input) -> None:
        if self._stream is not None:  # else the next connection gets it
            self._stream.send(item)

    def _input_changed(self) -> None:
        if self._input.error:
            self._stop_reading()
            self._left.set()
        else:
            self._redirected.connected()
            self._start_reading()

    def _start_reading(self) -> None:
        if self._has_returned and 0 in self._caller.tty:
            return
        if self._redirected.reads_input():
            return
        if self._reading or self._input.eof or (self._input.held and 0 not in self._caller.tty):
            return
        background = not self._raw.enter() if self._raw else 0 in self._caller.tty and not foreground(0)
        if background:
            # A shell's `fg` sends no signal to a running job, so poll.
            if self._foreground_timer is None:
                self._foreground_timer = asyncio.get_running_loop().call_later(LOOK_S, self._poll_foreground)
            return
        self._reading = True
        try:
            kind = os.fstat(0).st_mode
        except OSError:
            self._typed_eof()
            return
        if stat.S_ISFIFO(kind) or stat.S_ISSOCK(kind) or os.isatty(0):
            asyncio.get_running_loop().add_reader(0, self._readable)
        else:  # a file, /dev/null: always ready, and nothing that epoll would take
            self._file = asyncio.create_task(self._read_file())

    def _poll_foreground(self) -> None:
        self._foreground_timer = None
        self._start_reading()

    def _stop_reading(self) -> None:
        if self._foreground_timer is not None:
            self._foreground_timer.cancel()
            self._foreground_timer = None
        if self._reading:
            self._reading = False
            with contextlib.suppress(ValueError, OSError):
                asyncio.get_running_loop().remove_reader(0)

    async def _read_file(self) -> None:
        while self._reading and not self._input.eof:
            while self._input.window.full:
                self._room.clear()
                await self._room.wait()
            try:
                self._take(read_piece(0))
            except OSError:  # a directory, or open for writing only
                self._typed_eof()
            if self._stream is not None:
                await self._stream.drain()

    def _readable(self) -> None:
        try:
            data = read_piece(0)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        self._tell_size()  # SIGWINCH may arrive after input typed into the resized window
        self._take(data)
        if self._input.window.full:
            self._stop_reading()

    def _take(self, data: bytes) -> None:
        if not data:
            self._typed_eof()
            return
        if self._may_leave and b"\x03" in data:
            self._leave(-signal.SIGINT)
        if self._escape is not None and 0 in self._caller.tty:
            data, leave = self._escape.filter(data)
            if leave:
                self._say("detached; the job keeps running")
                self._leave(0)
        if self._own and self._raw:
            self._typed_signals |= {number for number, key in KEY_SIGNALS.items() if key in data}
        self._input.window.add(data)
        self._input.push()

    def _typed_eof(self) -> None:
        self._input.eof = True
        self._stop_reading()
        self._input.push()

    def _input_state(self, item: requests.InputState) -> None:
        self._input.acknowledged(item)
        self._room.set()
        if not self._input.window.full:
            self._start_reading()

    # -- signals

    def _signalled(self, number: int) -> None:
        if number == signal.SIGWINCH:
            self._tell_size()
        elif number == signal.SIGCONT:
            self._start_reading()
        elif self._own and not self._may_leave:
            self._stream_signal(number, alone=self._witness is not None and self._witness.is_alone(number))
        elif number == signal.SIGTSTP:
            self._pause(number)
        else:
            self._leave(-number)

    def _with_group(self, status: int) -> int:
        """If the user's ^C has ended the job, give it to the script or pipeline around us too, as a terminal would."""
        if -status in self._typed_signals and -status in self._watched and self._raw and self._raw.raw:
            self._raw.leave()
            os.kill(0, -status)
        return status

    def _tell_size(self) -> None:
        """Send the window size if it changed."""
        screen = self._caller.screen
        if self._stream is None or screen is None or (size := window_size(screen)) == self._size:
            return
        self._size = size
        self._stream.send(requests.Resize(*size))

    def _leave(self, status: int) -> None:
        """Detach without waiting for the job. `status` is the result to report: an exit code, or minus a signal."""
        self._status = status
        self._left.set()

    def _stream_signal(self, number: int, alone: bool = False) -> None:
        """Send a signal to the job, or queue it until the job is attached."""
        if self._stream is None or self._job is None:
            self._pending_signals.append(requests.SendSignal(number, alone))
        else:
            self._stream.send(requests.SendSignal(number, alone))

    def _suspend(self, signum: int) -> None:
        """Stop as the job was stopped, so that the shell notices; when we are continued, so is the job."""
        if not self._own or self._has_returned or self._caller.screen is None:
            return
        if writer := self._writers.get("tty"):
            writer.flush()
        # The whole group, so that a shell sees a pipeline stop as one.
        self._pause(signal.SIGTSTP if signum == signal.SIGSTOP else signum, group=True)
        self._stream_signal(signal.SIGCONT)

    def _pause(self, signum: int, group: bool = False) -> None:
        """Restore the terminal, and stop until somebody continues us."""
        self._stop_reading()
        if self._raw:
            self._raw.leave()
        handled = signum in self._watched
        if handled:
            asyncio.get_running_loop().remove_signal_handler(signum)
        os.kill(0 if group else os.getpid(), signum)
        if handled:
            asyncio.get_running_loop().add_signal_handler(signum, self._signalled, signum)
        if self._stream is not None and self._caller.screen is not None:
            self._stream.send(requests.Resize(*window_size(self._caller.screen)))
        self._start_reading()

    def _say_end(self, end: requests.JobEnded) -> None:
        self._redirected.given.is_saved = bool(end.saved)
        self._redirected.given.take_errors_back()
        if end.text:
            self._say(end.text)

    def _say(self, text: str, routine: bool = False) -> None:
        ending = "\r\n" if self._raw is not None else "\n"
        line = f"omview: {text}{ending}".encode(errors="replace")
        if not self._redirected.given.has_errors:
            self._deliveries.say(line, routine)
            return
        say_on_terminal(line)
        if not routine:
            self._redirected.given.say_later(line)
