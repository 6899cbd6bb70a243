"""The engine's connection to the shim of a pod: creation, reconnection, events, standard streams and exit."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any, Literal, Self

import msgspec

from omcore.cluster.protocol import frames
from omcore.cluster.protocol.messages.terminal import Family, PartStop
from omcore.engine.runtime.cpu_shares import CpuShare
from omcore.errors import PodError
from omcore.host.criu import (
    Criu,
)
from omcore.host.processor.history import history_of
from omcore.pods.control.events import (
    Continued,
    Ended,
    Gone,
    MissesInstruction,
    Output,
    OutputEof,
    Piece,
    PodEvent,
    SignalTaken,
    Stopped,
    Taken,
    TaskSucceeded,
    Whole,
)
from omcore.pods.control.spawn import (
    CREATE_S,
    LOCK,
    LOG,
    SOCKET,
    PodForkServer,
    PodSpec,
    is_alive,
    outer_pid,
    short_name,
    spawn,
)

Phase = Literal["empty", "running", "frozen", "restored", "ended"]

_AGAIN_S, _AGAIN_MOST_S = 0.1, 5.0  # pauses between attempts to reach a pod that lives but hung up
_FIND_S = 600.0  # criu may be at work in the pod and must not be disturbed


class Counters(msgspec.Struct):
    """The stream offsets that the shim last reported."""

    made: dict[str, int] = {}
    acked: dict[str, int] = {}
    taken: int = 0
    signals_taken: int = 0
    began: dict[str, int] = {}  # the output offsets at which this copy began to run
    wanted: tuple[int, int] = (0, 0)  # the offset and size of the input that a part waits for
    family: Family | None = None


class _ShimProtocol(asyncio.Protocol):
    """The socket to a shim: splits the stream into frames and detects disconnection."""

    def __init__(self, pod: PodConnection) -> None:
        self._pod = pod
        self._splitter = frames.Splitter()
        self.transport: asyncio.Transport | None = None
        self.lost = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        share = self._pod.cpu_share
        with share.timed() if share else contextlib.nullcontext():
            self._take(data)
        if share and share.over and self.transport:
            self.transport.pause_reading()
            share.do(self.transport.resume_reading)

    def _take(self, data: bytes) -> None:
        try:
            for kind, payload in self._splitter.feed(data):
                self._pod._heard(kind, payload)
        except (ValueError, KeyError, struct.error):
            if self.transport:
                self.transport.abort()  # not our shim

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set()
        self._pod._lost()


class PodConnection:
    """The connection to one pod, made by `create` or `find`.  Events are delivered in order on the event loop."""

    def __init__(self, directory: Path, criu: Criu | None, on_event: Callable[[PodEvent], None]) -> None:
        self.directory = directory
        self.phase: Phase = "empty"
        self.root_pid = 0
        self.shim_pid = 0
        self.tty: tuple[int, ...] = ()
        self.counters = Counters()
        self.stopped = 0  # signal that stopped the root; 0: it runs
        self.status: int | None = None
        self.fetching = False  # it was restored lazily, and its memory is not all here
        self.copies_ahead = False  # False for the shim of an older omview
        self.has_deputies = False  # a process has left its job
        self.paused = False  # frozen so that the machine's owner can work
        self.knows_workers = self.knows_paging = False  # False for the shim of an older omview
        self.is_worker = False
        self.lender = ""  # the job whose /tmp this worker has mounted
        self._handing = asyncio.Lock()  # the shim takes only the newest connection for descriptors
        self.history = ""  # of the job's processors; the shim of an older omview keeps none
        self.stranded = False  # a thread is held at an instruction that this processor lacks
        self.criu = criu
        self._on_event = on_event
        self._link = _ShimProtocol(self)
        self._greeted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._calls: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._next_call = int.from_bytes(os.urandom(4), "little")
        self._pidfd = -1
        self.on_forbidden: Callable[[int], None] = lambda pidfd: None  # kills the pod if we lack permission
        self._kill_requested = False
        self.cpu_share: CpuShare | None = None  # its owner's, in an engine for all users
        self._dead = asyncio.Event()
        self._leaving = False
        self._up = asyncio.Event()  # the shim has greeted us, or will never do so again
        self._again: asyncio.Task[None] | None = None
        self._inner_root = 0
        self._key = ""
        self._userns = False
        self.told: tuple[str, ...] = ()  # notices for the user from the restore, about the job's files

    # -- making, finding, leaving

    @classmethod
    async def create(
        cls, spec: PodSpec, on_event: Callable[[PodEvent], None], fork_server: PodForkServer | None = None
    ) -> Self:
        """Create an empty pod, using the fork server if one is given.

        Raises PodError with the reason if the system does not allow it.
        """
        spec.directory.mkdir(mode=0o700, exist_ok=True)
        listener = await asyncio.to_thread(spawn, spec, fork_server)
        listener.close()
        pod = cls(spec.directory, spec.criu, on_event)
        await pod._connect(CREATE_S)
        return pod

    @classmethod
    async def find(cls, directory: Path, on_event: Callable[[PodEvent], None], criu: Criu | None = None) -> Self | None:
        """Connect to the pod that another engine run made in `directory`; None when no pod lives there.

        If criu is at work in the pod this waits for its end.
        """
        if not is_alive(directory):
            return None
        pod = cls(directory, criu, on_event)
        try:
            await pod._connect(_FIND_S)
        except PodError:
            if not is_alive(directory):
                return None
            raise
        return pod

    async def _connect(self, timeout: float) -> None:
        try:
            await self._dial(timeout)
        except (OSError, TimeoutError) as error:
            self._close()
            raise PodError("the pod does not answer", f"See {self.directory / LOG}.") from error
        except PodError:  # the shim hung up before it sent its state
            self._close()
            raise

    async def _dial(self, timeout: float) -> None:
        with short_name(self.directory) as place:
            sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                sock.setblocking(False)
                sock.connect(f"{place}/{SOCKET}")
                pid = struct.unpack("iII", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
                if self._pidfd < 0:
                    self.shim_pid = pid
                    self._pidfd = os.pidfd_open(pid)
                elif pid != self.shim_pid:
                    raise ConnectionRefusedError("another pod answers there")
            except OSError:
                sock.close()
                raise
        await asyncio.get_running_loop().create_connection(lambda: self._link, sock=sock)
        async with asyncio.timeout(timeout):
            await self._greeted

    async def _dial_again(self) -> None:
        """Reconnect to a live pod after the connection broke.  Only the pod's death ends the job."""
        pause = _AGAIN_S
        while not self._leaving:
            await asyncio.sleep(pause)
            pause = min(2 * pause, _AGAIN_MOST_S)
            if self._leaving:
                return
            self._link, self._greeted = _ShimProtocol(self), asyncio.get_running_loop().create_future()
            try:
                await self._dial(_FIND_S)
            except (OSError, TimeoutError, PodError):
                if self._link.transport:
                    self._link.transport.abort()
                continue
            asyncio.get_running_loop().remove_reader(self._pidfd)
            self._on_event(Taken(self.counters.taken))  # data in flight is lost, so report the offset
            return

    @property
    def inner_root(self) -> int:
        """The PID of the job's root inside the pod, or 0 if there is none."""
        return self._inner_root

    async def back(self) -> bool:
        """Wait for a broken connection to be restored.  Return False if it was not broken or the pod is dead."""
        if self._up.is_set():
            return False
        await self._up.wait()
        return not self._leaving

    async def close(self) -> None:
        """Disconnect from the pod, which keeps running the job."""
        self._close()

    def _close(self) -> None:
        self._leaving = True
        self._up.set()
        if self._link.transport:
            self._link.transport.abort()
        if self._again:
            self._again.cancel()
        if self._pidfd >= 0:
            asyncio.get_running_loop().remove_reader(self._pidfd)
            os.close(self._pidfd)
            self._pidfd = -1

    def listen(self, on_event: Callable[[PodEvent], None]) -> None:
        """Replace the callback that receives the pod's events."""
        self._on_event = on_event

    def kill(self) -> None:
        """Kill PID 1, and with it the pod.  `retire` waits until all of it is gone."""
        self._leaving = True
        if self._pidfd >= 0:
            try:
                signal.pidfd_send_signal(self._pidfd, signal.SIGKILL)
            except PermissionError:  # root without CAP_KILL, and a shim of another user
                if not self._kill_requested:
                    self._request_kill()
            except ProcessLookupError:
                pass
            # PID 1 is reaped only after all of its namespace
            asyncio.get_running_loop().add_reader(self._pidfd, self._clean_up)

    def _request_kill(self) -> None:
        """Have `on_forbidden` kill another user's pod.  There is no reply, so repeat until the pod is dead."""
        self._kill_requested = True
        if self._pidfd >= 0:
            self.on_forbidden(self._pidfd)
            asyncio.get_running_loop().call_later(_AGAIN_MOST_S, self._request_kill)

    def _clean_up(self) -> None:
        self._close()
        for name in (SOCKET, LOCK):
            (self.directory / name).unlink(missing_ok=True)
        self._dead.set()

    async def retire(self) -> None:
        """Kill PID 1, and with it everything in the pod; returns when all of it is gone.  Any phase."""
        self.kill()
        if self._pidfd >= 0:
            await self._dead.wait()

    async def end(self) -> None:
        """Kill the pod of an ended job and wait for its exit.  Raises PodError in any other phase."""
        if self.phase != "ended":
            raise PodError(f"the job has not ended: the pod is {self.phase}")
        await self.retire()

    # -- what the shim says

    def _heard(self, kind: int, payload: bytes) -> None:
        if kind == frames.K_OUT:
            number, offset = frames.OUT.unpack_from(payload)
            data = payload[frames.OUT.size :]
            stream = frames.STREAMS[number]
            self.counters.made[stream] = max(self.counters.made.get(stream, 0), offset + len(data))
            self._on_event(Output(stream, offset, data))
        elif kind == frames.K_REPLY:
            self._replied(frames.unpack(payload))
        elif kind == frames.K_STATE:
            self._learn(frames.unpack(payload))
            if not self._greeted.done():
                self._greeted.set_result(None)
                self._up.set()
                if self.stopped:
                    self._on_event(Stopped(self.stopped))
        else:
            self._heard_small(kind, payload)

    def _heard_small(self, kind: int, payload: bytes) -> None:
        if kind == frames.K_OUT_EOF:
            number, offset = frames.OUT.unpack(payload)
            self._on_event(OutputEof(frames.STREAMS[number], offset))
        elif kind == frames.K_IN_CLOSED:
            self._on_event(OutputEof("in", 0))
        elif kind == frames.K_PIECE:
            self._on_event(Piece(payload))
        elif kind == frames.K_TAKEN:
            (self.counters.taken,) = frames.IN.unpack(payload)
            self._on_event(Taken(self.counters.taken))
        elif kind == frames.K_WANTED:
            self.counters.wanted = frames.WANTED.unpack(payload)
            self._on_event(Taken(self.counters.taken))
        elif kind == frames.K_FAMILY:
            self.counters.family = _family(payload)
            self._on_event(Taken(self.counters.taken))
        elif kind == frames.K_SIGNAL_TAKEN:
            self.counters.signals_taken, _ = frames.SIGNAL.unpack(payload)
            self._on_event(SignalTaken(self.counters.signals_taken))
        elif kind == frames.K_STOPPED:
            self.stopped = payload[0]
            self._on_event(Stopped(self.stopped) if self.stopped else Continued())
        elif kind == frames.K_HISTORY:
            self._learn_history(payload.decode())
            if self.stranded:
                self._on_event(MissesInstruction())
        elif kind == frames.K_WHOLE:
            self.fetching = False
            self._on_event(Whole())
        elif kind == frames.K_ENDED:
            ended = frames.unpack(payload)
            self.phase, self.status, self.root_pid = "ended", ended["status"], 0
            self._on_event(Ended(ended["status"], ended["totals"], ended.get("lost", False), ended.get("task", 0)))
        elif kind == frames.K_TASK_DONE:
            done = frames.unpack(payload)
            self._on_event(TaskSucceeded(done["task"], done["out"], done["err"]))

    def _replied(self, answer: dict[str, Any]) -> None:
        self._learn(answer["state"])
        waiting = self._calls.pop(answer["id"], None)
        if waiting and not waiting.done():
            waiting.set_result(answer)

    def _learn_history(self, text: str) -> None:
        if text != self.history and (history := history_of(text)):
            self.history, self.stranded = text, bool(history.waits_at)

    def _learn(self, state: dict[str, Any]) -> None:
        # ended only with the event Ended, which comes after all output
        self.phase = state["phase"] if state["phase"] != "ended" or self.phase == "ended" else "running"
        self.stopped = state["stopped"]
        self.copies_ahead = state.get("ahead", False)
        self.paused = state.get("paused") is True
        self.has_deputies = state.get("deputies", False)
        self.knows_workers, self.knows_paging = state.get("workers", False), state.get("paging", False)
        self.is_worker, self.lender = state.get("is_worker", False), state.get("lender", "")
        self._learn_history(state.get("processor", ""))
        self.tty = tuple(state["tty"])
        for name, (made, acked, _) in state["streams"].items():
            self.counters.made[name] = made
            self.counters.acked[name] = acked
        self.counters.began = state.get("began", {})  # a shim of an earlier version has none
        self.counters.taken = state["taken"]
        self.counters.signals_taken = state["signals"]
        self._key, self._userns = state["key"], state["userns"]
        fetched, self.fetching = self.fetching, state.get("fetching", False)
        if fetched and not self.fetching and state["phase"] == "running":
            self._on_event(Whole())  # the last page arrived while no engine was connected
        if state["root"] != self._inner_root or not self.root_pid:
            self._inner_root = state["root"]
            self.root_pid = outer_pid(self.shim_pid, self._inner_root) if self._inner_root else 0

    def _lost(self) -> None:
        waiting: list[asyncio.Future[Any]] = [self._greeted, *self._calls.values()]
        for future in waiting:
            if not future.done():
                future.set_exception(PodError("the pod is gone", f"See {self.directory / LOG}."))
                future.exception()  # nobody may be waiting any more
        self._calls.clear()
        if not self._leaving and self._pidfd >= 0 and self._up.is_set():
            self._up.clear()
            # the socket closes first; PID 1 is dead only when all of its namespace is
            loop = asyncio.get_running_loop()
            loop.add_reader(self._pidfd, self._gone)
            self._again = loop.create_task(self._dial_again())

    def _gone(self) -> None:
        if not self._leaving:
            self._close()
            self._on_event(Gone())

    # -- stdio

    def feed(self, offset: int, data: bytes) -> None:
        """Send input from `offset` on.  The shim drops overlap, data after a gap, and what overflows its queue."""
        for start in range(0, len(data), frames.MAX_DATA):
            piece = data[start : start + frames.MAX_DATA]
            self._write(frames.frame(frames.K_IN, frames.IN.pack(offset + start), piece))

    def feed_eof(self, offset: int) -> None:
        """End the job's input at `offset`.  This closes a pipe, but not a pty."""
        self._write(frames.frame(frames.K_IN_EOF, frames.IN.pack(offset)))

    def acknowledge(self, stream: str, offset: int) -> None:
        """Let the shim discard output before `offset`."""
        self.counters.acked[stream] = max(self.counters.acked.get(stream, 0), offset)
        self._write(frames.frame(frames.K_ACK, frames.OUT.pack(frames.STREAMS.index(stream), offset)))

    def signal(self, seq: int, signum: int, alone: bool = False) -> None:
        """Signal the job's root `alone` or its group (SIGKILL: the whole job).  Ignored if `seq` is out of order."""
        signum |= frames.ALONE if alone and self.knows_workers else 0
        self._write(frames.frame(frames.K_SIGNAL, frames.SIGNAL.pack(seq, signum)))

    def close_output(self, stream: str) -> None:
        """Close an output pipe, so that the job's next write to it gets SIGPIPE.  A pty stays open."""
        self._write(frames.frame(frames.K_CLOSE, frames.OUT.pack(frames.STREAMS.index(stream), 0)))

    def answer_piece(self, piece: bytes) -> None:
        """Forward to the shim a reply of `omview run`: input or an acknowledgement for a descriptor above 2."""
        self._write(frames.frame(frames.K_PIECE, piece))

    def resize(self, rows: int, cols: int) -> None:
        """Set the window size of the pty; the kernel sends SIGWINCH."""
        size = frames.SIZE.pack(min(rows, 0xFFFF), min(cols, 0xFFFF))
        self._write(frames.frame(frames.K_RESIZE, size))

    def _write(self, data: bytes) -> None:
        if self._link.transport and not self._link.lost.is_set():
            self._link.transport.write(data)

    # -- calls

    async def _call(self, operation: str, **arguments: Any) -> dict[str, Any]:
        if self._link.lost.is_set():
            raise PodError("the pod is gone", f"See {self.directory / LOG}.")
        self._next_call = (self._next_call + 1) & 0xFFFFFFFF
        number = self._next_call
        answer: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()
        self._calls[number] = answer
        call = {"id": number, "op": operation, **arguments}
        self._write(frames.frame(frames.K_CALL, frames.pack(call)))
        try:
            return await answer
        finally:
            self._calls.pop(number, None)


def _family(payload: bytes) -> Family:
    fields = [*msgspec.convert(frames.unpack(payload), list), None][:5]  # an older pod reports no stop
    forked, count, signals, killed, stop = msgspec.convert(fields, tuple[bool, int, bytes, str, PartStop | None])
    if stop and not all(0 <= number < 1 << 63 for number in (stop.signum, stop.sig_taken, *stop.printed)):
        stop = None
    return Family(forked, count % (1 << 63), signals[-frames.PARENT_SIGNALS :], killed[:200], stop)
