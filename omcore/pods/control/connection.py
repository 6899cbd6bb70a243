"""The engine's connection to a pod: what its shim reports, and the job's streams and signals.  `pod.py` adds the calls.

`feed`, `signal` and `resize` are ignored unless the job runs: after `undo` or `resume` send again from `taken` and
`signals_taken` on.  Between `dump` and its answer they are accepted and wait.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec

from omcore.common.text import clean
from omcore.errors import PodError
from omcore.host.processor.past_processors import history_of
from omcore.pods.control.counts import reading_of
from omcore.pods.control.events import (
    Continued,
    Ended,
    Gone,
    HoldsCall,
    MissesInstruction,
    Output,
    OutputEof,
    Piece,
    PodEvent,
    SignalTaken,
    Stopped,
    Taken,
    TaskExited,
)
from omcore.pods.control.shim_link import ShimLink
from omcore.pods.control.spawn import (
    log_bug,
    outer_pid,
)
from omcore.protocol import frames, records
from omcore.protocol.home_needs import HomeAnswer, HomeQuestion
from omcore.protocol.messages.terminal import Family, PartStop, RootEnd
from omcore.shim import answers
from omcore.shim.answers import PodState
from omcore.shim.protocol import (
    Phase,
)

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
    """What is known of one pod.  Events are delivered in order on the event loop."""

    def __init__(self, directory: Path, on_event: Callable[[PodEvent], None]) -> None:
        self.directory = directory
        self.phase: Phase = "empty"
        self.state = PodState()  # as the shim last reported it
        self.root_pid = 0
        self.tty: tuple[int, ...] = ()
        self.counters = Counters()
        self.stopped = 0  # signal that stopped the root; 0: it runs
        self.status: int | None = None
        self.has_deputies = False  # a process has left its job
        self.paused = False  # frozen so that the machine's owner can work
        self.is_worker = False
        self.lender = ""  # the job whose /tmp this worker has mounted
        self.history = ""  # of the job's processors
        self.stranded = False  # a thread is held at an instruction that this processor lacks
        self.home_question: HomeQuestion | None = None  # about a call that is held
        self.awaited = ""  # the programs in the background of a task whose root has ended
        self.unprotected = ""  # which of the job's changes to files a restart could not undo
        self.output_waits = False  # the job, or its end, waits until its home takes output
        self._on_event = on_event
        self.link = ShimLink(directory, self._heard, self._reconnected, lambda: self._on_event(Gone()))
        self._inner_root = 0
        self._bugs = 0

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
            if answer["state"] is None:  # a task has started and exited
                self.root_pid = 0
            else:
                self._learn(records.convert(answer["state"], PodState))
            self.link.replied(answer)
        elif kind == frames.K_STATE:
            self.output_waits, self.home_question = False, None
            self._learn(records.unpack(payload, PodState))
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
        elif kind == frames.K_NEEDS_HOME:
            self.home_question = records.unpack(payload, HomeQuestion) if payload else None
            self._on_event(HoldsCall())
        elif kind == frames.K_AWAITED:
            self.awaited = payload[:200].decode(errors="replace")
        elif kind == frames.K_UNPROTECTED:
            self.unprotected = clean(payload.decode(errors="replace"), 400)
            self._on_event(Taken(self.counters.taken))
        elif kind == frames.K_OUTPUT_WAITS:
            self.output_waits = payload != b"\0"
        elif kind == frames.K_ENDED:
            ended = records.unpack(payload, answers.JobEnd)
            self.phase = "ended"
            self.status = ended.status
            self.root_pid = 0
            remains, use = clean(ended.remains, 300), reading_of(ended.use)
            self._on_event(
                Ended(
                    ended.status,
                    ended.totals,
                    ended.task,
                    shut_down=ended.shut_down,
                    remains=remains,
                    use=use,
                )
            )
        elif kind == frames.K_TASK_DONE:
            done = records.unpack(payload, answers.TaskResult)
            use = reading_of(done.use)
            self._on_event(TaskExited(done.task, done.status, done.out, done.err, use))
        elif kind == frames.K_BUG and self._bugs < _MOST_BUGS:
            self._bugs += 1
            log_bug(self.directory, payload.decode(errors="replace"))

    def _learn_history(self, text: str) -> None:
        if text != self.history and (history := history_of(text)):
            self.history = text
            self.stranded = bool(history.waits_at)

    def _learn(self, state: PodState) -> None:
        self.state = state
        # ended only with the event Ended, which comes after all output
        self.phase = state.phase if state.phase != "ended" or self.phase == "ended" else "running"
        self.stopped = state.stopped
        self.paused = state.paused
        self.has_deputies = state.deputies
        self.is_worker = state.is_worker
        self.lender = state.lender
        self._learn_history(state.processor)
        self.tty = tuple(state.tty)
        for name, stream in state.streams.items():
            self.counters.made[name] = stream.made
            self.counters.acked[name] = stream.acked
        self.counters.began = state.began
        self.counters.taken = state.taken
        self.counters.signals_taken = state.signals
        if state.root != self._inner_root or not self.root_pid:
            self._inner_root = state.root
            self.root_pid = outer_pid(self.shim_pid, self._inner_root) if self._inner_root else 0

    def _reconnected(self) -> None:
        self._on_event(Taken(self.counters.taken))  # data in flight is lost, so report the offset

    # -- stdio

    def feed(self, offset: int, data: bytes) -> None:
        """Send input from `offset` on.  The shim drops overlap, data after a gap, and what overflows its queue."""
        for start in range(0, len(data), frames.BULK):
            piece = data[start : start + frames.BULK]
            self.link.write(frames.frame(frames.K_IN, frames.IN.pack(offset + start), piece))

    def feed_eof(self, offset: int) -> None:
        """End the job's input at `offset`.  This closes a pipe, but not a pty."""
        self.link.write(frames.frame(frames.K_IN_EOF, frames.IN.pack(offset)))

    def acknowledge(self, stream: str, offset: int) -> None:
        """Let the shim discard output before `offset`."""
        self.counters.acked[stream] = max(self.counters.acked.get(stream, 0), offset)
        self.link.write(frames.frame(frames.K_ACK, frames.OUT.pack(frames.STREAMS.index(stream), offset)))

    def signal(self, seq: int, signum: int, alone: bool = False, others: int = 0, steps: bool = False) -> None:
        """Signal the job's root `alone` or its group (SIGKILL: the whole job).  Ignored if `seq` is out of order.

        The job's other process groups get the signal `others`; with `steps`, only those of `srun` do.
        """
        signum |= frames.ALONE if alone else 0
        more = bytes([others, steps]) if 0 < others <= 64 else b""
        self.link.write(frames.frame(frames.K_SIGNAL, frames.SIGNAL.pack(seq, signum) + more))

    def close_output(self, stream: str) -> None:
        """Close an output pipe, so that the job's next write to it gets SIGPIPE.  A pty stays open."""
        self.link.write(frames.frame(frames.K_CLOSE, frames.OUT.pack(frames.STREAMS.index(stream), 0)))

    def answer_piece(self, piece: bytes) -> None:
        """Forward to the shim a reply of `omview run`: input or an acknowledgement for a descriptor above 2."""
        self.link.write(frames.frame(frames.K_PIECE, piece))

    def stay_away(self, answer: HomeAnswer) -> None:
        """Tell the shim that the job does not return home for a held call."""
        self.link.write(frames.frame(frames.K_STAYS_AWAY, records.pack(answer)))

    def resize(self, rows: int, cols: int) -> None:
        """Set the window size of the pty; the kernel sends SIGWINCH."""
        size = frames.SIZE.pack(min(rows, 0xFFFF), min(cols, 0xFFFF))
        self.link.write(frames.frame(frames.K_RESIZE, size))


def _family(payload: bytes) -> Family:
    kinds = tuple[bool, int, bytes, str, PartStop | None, RootEnd | None]
    forked, count, signals, killed, stop, end = msgspec.convert(frames.unpack(payload), kinds)
    if end and not (-128 < end.status < 256 and all(0 <= number < 1 << 63 for number in end.printed)):
        end = None
    if stop and not all(0 <= number < 1 << 63 for number in (stop.signum, stop.sig_taken, *stop.printed)):
        stop = None
    return Family(forked, count % (1 << 63), signals[-frames.PARENT_SIGNALS :], killed[:200], stop, end)
