"""The runner's side of a job's streams.  The home's side is `omcore/jobs/home/streams.py`."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from omcore.common import bulk
from omcore.handoff.records import CopyState
from omcore.host.linux import procfs
from omcore.jobs.context import JobContext
from omcore.jobs.runner.file_order import Gate
from omcore.jobs.runner.home_view import HomeView
from omcore.jobs.runner.interfaces import JobCopy
from omcore.jobs.runner.output_relay import OutRelay
from omcore.jobs.runner.readings import Readings
from omcore.pods.control.connection import Counters
from omcore.pods.control.events import Output, OutputEof
from omcore.pods.control.pod import Pod
from omcore.protocol.frames import STREAMS
from omcore.protocol.messages import (
    NeedsHome,
    Owner,
    PieceIn,
    PieceOut,
    StaysAway,
    Stranded,
    StreamAck,
    StreamClose,
    StreamIn,
    StreamOut,
    StreamResize,
    StreamSignal,
    Welcome,
)
from omcore.protocol.messages.terminal import Family
from omcore.types import replace

FLUSH_S = 0.005
"""How long small writes are collected, so that line-by-line output does not cost a message for each line."""
CLOSED_S = 0.05
"""Many programs close their output just before they end.  A part's files must be home before its reader sees that."""
_ENDING = (signal.SIGINT, signal.SIGQUIT, signal.SIGKILL, signal.SIGTERM)


def _is_urgent(pod: Pod, message: StreamIn | PieceIn | StreamSignal) -> bool:
    """Return whether a message must arrive even if home's files do not answer.  A terminal's input may be ^C."""
    if isinstance(message, StreamSignal):
        return message.signum in _ENDING
    return isinstance(message, StreamIn) and 0 in pod.tty


class Undelivered(msgspec.Struct, frozen=True):
    """What an ended job's pod holds for its home: the output from `counters.acked` on.  Stored on disk."""

    counters: Counters
    data: dict[str, bytes]


class RunnerStreams:
    """Connects the streams of one job's pod with the job's home."""

    def __init__(self, copy: JobCopy, jobs: JobContext, copies_ahead: Callable[[], bool]) -> None:
        self._copies_ahead = copies_ahead
        self._copy = copy
        self._jobs, self._context = jobs, jobs.context
        self._out, self._in = Gate(outward=True), Gate(outward=False)
        self.readings = Readings(jobs, copy.id)
        self._view: tuple[Pod | None, HomeView | None] = None, None
        self._relay = OutRelay(dict.fromkeys(STREAMS, 0))
        self._welcome = True  # home knows our stream offsets
        self._flushing: asyncio.TimerHandle | None = None
        self._flushed = 0.0
        self._unprotected, self._paused = "", False
        self._family: Family | None = None  # as last reported
        self.stopped = 0  # signal by which its user stopped it
        self._closed: dict[str, int] = {}  # where each stream has ended that the job has closed
        self._stored: Counters | None = None  # of an ended job whose pod is gone

    @property
    def acked(self) -> tuple[int, int, int]:
        """The stream offsets that home has acknowledged."""
        out, err, tty = (self._relay.acked[stream] for stream in STREAMS)
        return out, err, tty

    def begin(self, pod: Pod) -> None:
        """Relay this pod's output, starting at the offsets that home has acknowledged."""
        self._relay = OutRelay({stream: pod.counters.acked.get(stream, 0) for stream in STREAMS})

    def undelivered(self, totals: tuple[int, ...]) -> Undelivered | None:
        """Return an ended job's unacknowledged output; None unless the pod has handed over all of it."""
        pod, acked, kept = self._copy.pod, self._relay.acked, self._relay.kept
        if any(acked[stream] + len(kept[stream]) < total for stream, total in zip(STREAMS, totals, strict=False)):
            return None
        return Undelivered(replace(pod.counters if pod else Counters(), acked=acked), kept)

    def begin_stored(self, output: Undelivered) -> None:
        """Relay the output that a previous engine has stored."""
        self._stored = output.counters
        self._relay = OutRelay({stream: output.counters.acked.get(stream, 0) for stream in STREAMS})
        for stream, offset in self._relay.acked.items():
            self._relay.add(stream, offset, output.data.get(stream, b""), self._context.now())

    def output(self, event: Output) -> None:
        """Buffer the job's output and schedule it for sending."""
        if not self._relay.add(event.stream, event.offset, event.data, self._context.now()):
            return
        if self._relay.is_pressing:
            bulk.keep_heap()
            self._flush()
        else:
            self._flush_soon()

    def piece(self, data: bytes) -> None:
        """Send home a piece about a descriptor above 2, or a call for the job's deputy."""
        if record := self._copy.record:
            message = PieceOut(self._copy.id, data)
            self._out.put(self._home_view(), partial(self._context.post, record.authority, message))

    def _home_view(self) -> HomeView | None:
        """Return the view of a job that runs on its home's files.  A freeze and an end have barriers of their own."""
        if (pod := self._copy.pod) is None or pod.phase != "running":
            return None
        if self._view[0] is not pod:
            self._out.open()
            self._in.close()
            self._view = pod, HomeView.of(self._jobs, self._copy.id)
        return self._view[1]

    def closes(self, event: OutputEof) -> None:
        """Tell home that the job has closed a stream, unless it is about to end."""

        def say() -> None:
            runs = pod is not None and pod is self._copy.pod and pod.phase == "running"
            if pod and runs and "VmSize" in procfs.status_or_empty(pod.root_pid):  # one that ends has no memory
                self._closed[event.stream] = event.offset
                self.say_runner()

        pod = self._copy.pod
        asyncio.get_running_loop().call_later(
            CLOSED_S * self._context.patience(), lambda: self._out.put(self._home_view(), say)
        )

    def report_stop(self, signum: int) -> None:
        """Tell home which signal has stopped the job; 0 means that it has resumed."""
        if self._flushing is not None:  # its terminal shows nothing after the stop
            self._flush()
        self.stopped = signum
        self._out.put(self._home_view(), self.say_runner)

    def _flush_soon(self) -> None:
        """Schedule new output for sending: at once after a pause, otherwise batched with what follows."""
        if self._flushing is None:
            loop = asyncio.get_running_loop()
            at = max(loop.time(), self._flushed + FLUSH_S)
            self._flushing = loop.call_at(at, self._flush)

    def _flush(self) -> None:
        if self._flushing is not None:
            self._flushing.cancel()
        self._flushing, self._flushed = None, self._context.now()
        record, pod = self._copy.record, self._copy.pod
        if record is None:
            return
        view = self._home_view()
        generation, number = record.epoch
        with pod.link.cpu_share.timed() if pod and pod.link.cpu_share else contextlib.nullcontext():
            for stream, offset, data in self._relay.outgoing():
                message = StreamOut(self._copy.id, generation, number, stream, offset, data)
                self._out.put(view, partial(self._context.post, record.authority, message))

    def say_runner(self, hello: bool = False) -> None:
        """Tell home that the job runs here, how much input it has taken, and whether it is stopped."""
        record, pod = self._copy.record, self._copy.pod
        counters = pod.counters if pod else self._stored
        if record is None or counters is None:
            return
        if record.state not in (CopyState.RUNNING, CopyState.ENDED) and not self._copies_ahead():
            return
        generation, number = record.epoch
        ending = self._copy.ending
        taken, signals = counters.taken, max(counters.signals_taken, ending.signals)
        began = counters.began
        cut = (began.get("out", 0), began.get("err", 0), began.get("tty", 0))
        closed = self._closed.get("in", -1), self._closed.get("out", -1), self._closed.get("err", -1)
        said = Owner(
            job=self._copy.id,
            generation=generation,
            epoch=number,
            taken=taken,
            sig_taken=signals,
            stopped=self.stopped,
            hello=hello,
            acked=self.acked,
            began=cut,
            wanted=counters.wanted,
            note=ending.note,
            notice=ending.notice,
            closed=closed,
        )
        if counters.family != self._family:  # repeated until home answers
            self._family, self._welcome = counters.family, False
        if pod and pod.unprotected != self._unprotected:
            self._unprotected, self._welcome = pod.unprotected, False
        if self._is_paused() != self._paused:
            self._paused, self._welcome = not self._paused, False
        said = replace(said, family=counters.family, unprotected=self._unprotected, paused=self._paused)
        use = self.readings.take(pod, self._context.now()) if pod else None
        self._context.post(record.authority, replace(said, use=use))

    def _is_paused(self) -> bool:
        return self._copy.pod is not None and self._copy.pod.paused

    def say_stranded(self) -> None:
        """Tell home if the job waits for an instruction that this processor lacks."""
        record, pod = self._copy.record, self._copy.pod
        if record and pod and pod.stranded and pod.phase == "running":
            self._context.post(record.authority, Stranded(self._copy.id, pod.history))

    def say_needs_home(self) -> None:
        """Tell home if the job is held in front of a call that works only there."""
        record, pod = self._copy.record, self._copy.pod
        if record and pod and pod.home_question and pod.phase == "running":
            self._context.post(record.authority, NeedsHome(self._copy.id, pod.home_question))

    def say_hello(self) -> None:
        """Report the stream offsets until home answers.  Needed when the copy, the engine or the home is new."""
        self._welcome = False
        self.say_runner(hello=True)
        self._relay.rewind()
        self._flush_soon()

    def received(self, pod: Pod | None, message: Any) -> None:
        """Handle a stream message from home for the copy in this pod.  An ended job may have none."""
        match message:
            case StreamAck():
                self._acknowledged(pod, message.stream, message.offset)
            case Welcome():
                self._welcome = True
                for stream, offset in zip(STREAMS, message.received, strict=True):
                    self._acknowledged(pod, stream, offset)
            case _ if pod is None:
                pass
            case StreamIn() | PieceIn() | StreamSignal():
                view = None if _is_urgent(pod, message) else self._home_view()
                self._in.put(view, partial(self._to_pod, pod, message))
            case _:
                self._to_pod(pod, message)

    def _to_pod(self, pod: Pod, message: Any) -> None:
        match message:
            case _ if pod is not self._copy.pod:
                pass
            case PieceIn():
                pod.answer_piece(message.data)
            case StaysAway():
                pod.stay_away(message.answer)
            case _ if self._copy.machine.state is not CopyState.RUNNING and not self._copies_ahead():
                pass  # taken only while it runs: home sends it again to whoever runs the job then
            case StreamIn():
                if message.offset + len(message.data) <= pod.counters.taken and not message.eof:
                    self.say_runner()
                if message.data:
                    pod.feed(message.offset, message.data)
                if message.eof:
                    pod.feed_eof(message.offset + len(message.data))
            case StreamSignal() if self._copy.ending.signalled(message.seq, message.signum, pod.counters.signals_taken):
                self.say_runner()
            case StreamSignal():
                if message.seq <= pod.counters.signals_taken:
                    self.say_runner()
                pod.signal(message.seq, message.signum, message.alone, message.others, message.steps)
            case StreamResize():
                pod.resize(message.rows, message.cols)
            case StreamClose():
                pod.close_output(message.stream)

    def _acknowledged(self, pod: Pod | None, stream: str, offset: int) -> None:
        if self._relay.acknowledged(stream, offset, self._context.now()) and pod:
            pod.acknowledge(stream, offset)

    def tick(self, now: float) -> None:
        """Once a second, resend what home has not acknowledged."""
        self.say_stranded()
        self.say_needs_home()
        if not self._welcome or self._is_paused() != self._paused:
            self.say_runner(hello=True)
        elif (pod := self._copy.pod) and self.readings.is_due(pod, now) and not self._is_held():
            self.say_runner()
        if self._copy.machine.state is not CopyState.GONE and not self._is_held() and self._relay.due(now):
            self._flush_soon()

    def _is_held(self) -> bool:
        """Return whether output waits for a barrier.  Repeats would pile up behind it."""
        return self._out.is_busy and self._home_view() is not None

    def close(self) -> None:
        """Cancel the pending flush when the engine exits."""
        self._out.close()
        self._in.close()
        if self._flushing:
            self._flushing.cancel()
