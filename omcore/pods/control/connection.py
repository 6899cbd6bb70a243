"""A pod as the engine knows it: the state and events that its shim reports, and its standard streams."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

import msgspec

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
from omcore.pods.control.shim_link import FIND_S, ShimLink
from omcore.pods.control.spawn import (
    CREATE_S,
    PodForkServer,
    PodSpec,
    is_alive,
    log_bug,
    outer_pid,
    spawn,
)
from omcore.protocol import frames
from omcore.protocol.messages.terminal import Family, PartStop
from omcore.shim.protocol import Phase

_MOST_BUGS = 20  # of one pod, whose shim may be another user's


class Counters(msgspec.Struct):
    """The stream offsets that the shim last reported."""

    made: dict[str, int] = {}
    acked: dict[str, int] = {}
    taken: int = 0
    signals_taken: int = 0
    began: dict[str, int] = {}  # the output offsets at which this copy began to run
    wanted: tuple[int, int] = (0, 0)  # the offset and size of the input that a part waits for
    family: Family | None = None


class PodConnection:
    """The connection to one pod, made by `create` or `find`.  Events are delivered in order on the event loop."""

    def __init__(self, directory: Path, criu: Criu | None, on_event: Callable[[PodEvent], None]) -> None:
        self.directory = directory
        self.phase: Phase = "empty"
        self.root_pid = 0
        self.tty: tuple[int, ...] = ()
        self.counters = Counters()
        self.stopped = 0  # signal that stopped the root; 0: it runs
        self.status: int | None = None
        self.fetching = False  # it was restored lazily, and its memory is not all here
        self.can_stream = False
        self.copies_ahead = False  # False for the shim of an older omview
        self.has_deputies = False  # a process has left its job
        self.paused = False  # frozen so that the machine's owner can work
        self.knows_workers = self.knows_paging = self.knows_traps = False  # False for the shim of an older omview
        self.is_worker = False
        self.lender = ""  # the job whose /tmp this worker has mounted
        self._handing = asyncio.Lock()  # the shim takes only the newest connection for descriptors
        self.history = ""  # of the job's processors; the shim of an older omview keeps none
        self.stranded = False  # a thread is held at an instruction that this processor lacks
        self.awaited = ""  # the programs in the background of a task whose root has ended
        self.criu = criu
        self._on_event = on_event
        self.link = ShimLink(directory, self._heard, self._reconnected, lambda: self._on_event(Gone()))
        self._inner_root = 0
        self._key = ""
        self._userns = False
        self._bugs = 0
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
        await pod.link.connect(CREATE_S)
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
            await pod.link.connect(FIND_S)
        except PodError:
            if not is_alive(directory):
                return None
            raise
        return pod

    @property
    def shim_pid(self) -> int:
        """The host PID of the pod's first process."""
        return self.link.shim_pid

    @property
    def inner_root(self) -> int:
        """The PID of the job's root inside the pod, or 0 if there is none."""
        return self._inner_root

    async def back(self) -> bool:
        """Wait for a broken connection to be restored.  Return False if it was not broken or the pod is dead."""
        return await self.link.back()

    async def close(self) -> None:
        """Disconnect from the pod, which keeps running the job."""
        self.link.close()

    def listen(self, on_event: Callable[[PodEvent], None]) -> None:
        """Replace the callback that receives the pod's events."""
        self._on_event = on_event

    def kill(self) -> None:
        """Kill the pod without waiting."""
        self.link.kill()

    async def retire(self) -> None:
        """Kill the pod in any phase, and wait until all of it is gone."""
        await self.link.retire()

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
            answer = frames.unpack(payload)
            self._learn(answer["state"])
            self.link.replied(answer)
        elif kind == frames.K_STATE:
            self._learn(frames.unpack(payload))
            if self.link.greeted() and self.stopped:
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
        elif kind == frames.K_AWAITED:
            self.awaited = payload[:200].decode(errors="replace")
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
        elif kind == frames.K_BUG and self._bugs < _MOST_BUGS:
            self._bugs += 1
            log_bug(self.directory, payload.decode(errors="replace"))

    def _learn_history(self, text: str) -> None:
        if text != self.history and (history := history_of(text)):
            self.history, self.stranded = text, bool(history.waits_at)

    def _learn(self, state: dict[str, Any]) -> None:
        # ended only with the event Ended, which comes after all output
        self.phase = state["phase"] if state["phase"] != "ended" or self.phase == "ended" else "running"
        self.stopped = state["stopped"]
        self.can_stream = state.get("streamed", False)
        self.copies_ahead = state.get("ahead", False)
        self.paused = state.get("paused") is True
        self.has_deputies = state.get("deputies", False)
        self.knows_workers, self.knows_paging = state.get("workers", False), state.get("paging", False)
        self.knows_traps = state.get("traps", False)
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

    def _reconnected(self) -> None:
        self._on_event(Taken(self.counters.taken))  # data in flight is lost, so report the offset

    # -- stdio

    def feed(self, offset: int, data: bytes) -> None:
        """Send input from `offset` on.  The shim drops overlap, data after a gap, and what overflows its queue."""
        for start in range(0, len(data), frames.MAX_DATA):
            piece = data[start : start + frames.MAX_DATA]
            self.link.write(frames.frame(frames.K_IN, frames.IN.pack(offset + start), piece))

    def feed_eof(self, offset: int) -> None:
        """End the job's input at `offset`.  This closes a pipe, but not a pty."""
        self.link.write(frames.frame(frames.K_IN_EOF, frames.IN.pack(offset)))

    def acknowledge(self, stream: str, offset: int) -> None:
        """Let the shim discard output before `offset`."""
        self.counters.acked[stream] = max(self.counters.acked.get(stream, 0), offset)
        self.link.write(frames.frame(frames.K_ACK, frames.OUT.pack(frames.STREAMS.index(stream), offset)))

    def signal(self, seq: int, signum: int, alone: bool = False) -> None:
        """Signal the job's root `alone` or its group (SIGKILL: the whole job).  Ignored if `seq` is out of order."""
        signum |= frames.ALONE if alone and self.knows_workers else 0
        self.link.write(frames.frame(frames.K_SIGNAL, frames.SIGNAL.pack(seq, signum)))

    def close_output(self, stream: str) -> None:
        """Close an output pipe, so that the job's next write to it gets SIGPIPE.  A pty stays open."""
        self.link.write(frames.frame(frames.K_CLOSE, frames.OUT.pack(frames.STREAMS.index(stream), 0)))

    def answer_piece(self, piece: bytes) -> None:
        """Forward to the shim a reply of `omview run`: input or an acknowledgement for a descriptor above 2."""
        self.link.write(frames.frame(frames.K_PIECE, piece))

    def resize(self, rows: int, cols: int) -> None:
        """Set the window size of the pty; the kernel sends SIGWINCH."""
        size = frames.SIZE.pack(min(rows, 0xFFFF), min(cols, 0xFFFF))
        self.link.write(frames.frame(frames.K_RESIZE, size))


def _family(payload: bytes) -> Family:
    fields = [*msgspec.convert(frames.unpack(payload), list), None][:5]  # an older pod reports no stop
    forked, count, signals, killed, stop = msgspec.convert(fields, tuple[bool, int, bytes, str, PartStop | None])
    if stop and not all(0 <= number < 1 << 63 for number in (stop.signum, stop.sig_taken, *stop.printed)):
        stop = None
    return Family(forked, count % (1 << 63), signals[-frames.PARENT_SIGNALS :], killed[:200], stop)
