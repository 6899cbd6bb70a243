"""A pod as the engine sees it: the namespaces, the PID 1 (the *shim*) and the stdio of one copy of one job.

The shim is a small program of its own (`shim/main.py`) that outlives the engine.  `Pod` starts it, finds
it again, and talks to it in the frames of `protocol/frames.py`.  The calls allowed in each phase:

    empty      configure, start, restore, retire           a pod may wait here, prepared, for as long as one likes
    running    feed..., signal, resize, acknowledge, system_v, pause, dump, retire
    frozen     record, undo, acknowledge, retire the job is stopped; its relay state is in the images
    restored   resume, retire                    stopped; says nothing of its output before resume
    ended      next_task, acknowledge, end, retire

`feed`, `signal` and `resize` in another phase are ignored by the shim: after `undo` or `resume` send again from
`taken` and `signals_taken` on.  Between `dump` and its answer they are accepted and wait.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Self

import msgspec

from omcore.capture.criu_images import MAX_RELAY, RELAY
from omcore.capture.temp_files.home_search import LIVE
from omcore.common.text import clean
from omcore.errors import (
    MAY_HAVE_STARTED,
    NEEDS_CRIU,
    CheckpointFailed,
    OmError,
    PodError,
)
from omcore.files.scratch import Settled
from omcore.host.criu import (
    TCP,
    TESTED_VERSIONS,
    TO_PAGE_SERVER,
    Criu,
    Stdio,
    dump_argv,
    fetch_argv,
    probe_argv,
    restore_argv,
)
from omcore.host.processor.past_processors import history_of
from omcore.pods.control.counts import reading_of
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
    TaskExited,
    Whole,
)
from omcore.pods.control.lock_wait import between_locks
from omcore.pods.control.reply_errors import checkpoint_error, pod_error, start_error, unconfirmed_error
from omcore.pods.control.shim_link import FIND_S, ShimLink
from omcore.pods.control.spawn import (
    CREATE_S,
    PAGES,
    PodForkServer,
    PodSpec,
    is_alive,
    is_leased,
    log_bug,
    outer_pid,
    short_name,
    spawn,
)
from omcore.protocol import frames, pieces
from omcore.protocol.messages import NextTask
from omcore.protocol.messages.terminal import Family, PartStop, RootEnd
from omcore.shim.protocol import (
    AddressCall,
    BorrowCall,
    Call,
    CriuCall,
    DeputiesCall,
    DumpCall,
    ImagesCall,
    MemoryCall,
    NextCall,
    PartCall,
    PauseCall,
    Phase,
    RecordCall,
    RestoreCall,
    Selection,
    StartCall,
    WaiveCall,
)
from omcore.shim.safeguards import unconfirmed
from omcore.types import OutputFiles, RunSpec
from omcore.types.batches import SCRIPT

_PROBE_S = 60.0


class DumpReport(msgspec.Struct, frozen=True):
    """The size and timing of a finished dump."""

    image_bytes: int
    tasks: int
    criu_s: float
    cut_s: float  # draining pipes and writing the relay state


class Scratch(msgspec.Struct, frozen=True):
    """Selects the temporary files that move with a job: see `omcore/capture/temp_files/places.py`."""

    elsewhere: tuple[str, ...] = ()  # places that the destination does not share with home
    since: int = 0  # when the job began: nanoseconds since 1970 by the clock of its home
    others: tuple[str, ...] = ()  # paths there that other programs use

    def selection(self) -> Selection:
        """Return this as a field of a call."""
        return Selection(elsewhere=list(self.elsewhere), since=self.since, others=list(self.others))


class UndoLog(msgspec.Struct, frozen=True):
    """Where a job's changes to files since one checkpoint are recorded: see `omcore/shim/undo_log/`."""

    directory: bytes
    segment: tuple[int, int, int]
    room: int  # bytes for the copies of each segment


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


class Pod:
    """The connection to one pod, made by `create` or `find`.  Events are delivered in order on the event loop."""

    def __init__(self, directory: Path, criu: Criu | None, on_event: Callable[[PodEvent], None]) -> None:
        self.directory = directory
        self.phase: Phase = "empty"
        self.state: dict[str, Any] = {}  # as the shim last reported it
        self.root_pid = 0
        self.tty: tuple[int, ...] = ()
        self.counters = Counters()
        self.stopped = 0  # signal that stopped the root; 0: it runs
        self.status: int | None = None
        self.fetching = False  # it was restored lazily, and its memory is not all here
        self.has_deputies = False  # a process has left its job
        self.paused = False  # frozen so that the machine's owner can work
        self.is_worker = False
        self.lender = ""  # the job whose /tmp this worker has mounted
        self._handing = asyncio.Lock()  # the shim takes only the newest connection for descriptors
        self.history = ""  # of the job's processors
        self.stranded = False  # a thread is held at an instruction that this processor lacks
        self.awaited = ""  # the programs in the background of a task whose root has ended
        self.unprotected = ""  # which of the job's changes to files a restart could not undo
        self.output_waits = False  # the job, or its end, waits until its home takes output
        self.criu = criu
        self._on_event = on_event
        self.link = ShimLink(directory, self._heard, self._reconnected, lambda: self._on_event(Gone()))
        self._inner_root = 0
        self._key = ""
        self._userns = False
        self._bugs = 0
        self.brings_files = True  # False: `bring` has saved no more than the names of changed files on network mounts
        self.told: tuple[str, ...] = ()  # notices for the user from the restore, about the job's files
        self.conflict = ""  # as in `Settled`

    # -- making, finding, leaving

    @classmethod
    async def create(
        cls, spec: PodSpec, on_event: Callable[[PodEvent], None], fork_server: PodForkServer | None = None
    ) -> Self:
        """Create an empty pod, using the fork server if one is given.

        Raises PodError with the reason if the system does not allow it.
        """
        spec.directory.mkdir(mode=0o700, exist_ok=True)
        config = await asyncio.to_thread(spawn, spec, fork_server)
        pod = cls(spec.directory, spec.criu, on_event)
        await pod.link.connect(CREATE_S)
        await pod._require_safeguards({**config, "op": "pod"}, pod.state, PodError)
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
            self.output_waits = False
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
        elif kind == frames.K_UNPROTECTED:
            self.unprotected = clean(payload.decode(errors="replace"), 400)
            self._on_event(Taken(self.counters.taken))
        elif kind == frames.K_OUTPUT_WAITS:
            self.output_waits = payload != b"\0"
        elif kind == frames.K_WHOLE:
            self.fetching = False
            self._on_event(Whole())
        elif kind == frames.K_ENDED:
            ended = frames.unpack(payload)
            self.phase = "ended"
            self.status = ended["status"]
            self.root_pid = 0
            shut_down = bool(ended.get("shut_down"))
            event = Ended(ended["status"], ended["totals"], ended["lost"], ended["task"], shut_down)
            event = msgspec.structs.replace(event, use=reading_of(ended.get("use")))
            self._on_event(msgspec.structs.replace(event, remains=clean(str(ended.get("remains", "")), 300)))
        elif kind == frames.K_TASK_DONE:
            done = frames.unpack(payload)
            use = reading_of(done.get("use"))
            self._on_event(TaskExited(done["task"], done.get("status", 0), done["out"], done["err"], use))
        elif kind == frames.K_BUG and self._bugs < _MOST_BUGS:
            self._bugs += 1
            log_bug(self.directory, payload.decode(errors="replace"))

    def _learn_history(self, text: str) -> None:
        if text != self.history and (history := history_of(text)):
            self.history = text
            self.stranded = bool(history.waits_at)

    def _learn(self, state: dict[str, Any]) -> None:
        self.state = state
        # ended only with the event Ended, which comes after all output
        self.phase = state["phase"] if state["phase"] != "ended" or self.phase == "ended" else "running"
        self.stopped = state["stopped"]
        self.paused = state["paused"]
        self.has_deputies = state["deputies"]
        self.is_worker = state["is_worker"]
        self.lender = state["lender"]
        self._learn_history(state["processor"])
        self.tty = tuple(state["tty"])
        for name, (made, acked, _) in state["streams"].items():
            self.counters.made[name] = made
            self.counters.acked[name] = acked
        self.counters.began = state["began"]
        self.counters.taken = state["taken"]
        self.counters.signals_taken = state["signals"]
        self._key = state["key"]
        self._userns = state["userns"]
        fetched = self.fetching
        self.fetching = state["fetching"]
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

    def resize(self, rows: int, cols: int) -> None:
        """Set the window size of the pty; the kernel sends SIGWINCH."""
        size = frames.SIZE.pack(min(rows, 0xFFFF), min(cols, 0xFFFF))
        self.link.write(frames.frame(frames.K_RESIZE, size))

    # -- calls

    async def start(self, run: RunSpec, first: int = 0, history: str = "") -> int:
        """Start the job's root and return its host PID.  Raises PodError with the reason.

        `first` is its PID inside the pod, or 0 for the next free one.  `history` is its processor history, as text.
        The error has the code `MAY_HAVE_STARTED` unless nothing has run.
        """
        if not run.command:
            raise PodError("there is no command to run")
        numbers = {one.number for one in run.descriptors if 2 < one.number < 1 << 31}
        if len(numbers) != len(run.descriptors) or len(numbers) > pieces.MOST_DESCRIPTORS:
            raise PodError(f"a job can be given up to {pieces.MOST_DESCRIPTORS} different descriptors above 2")
        call = StartCall(
            op="start",
            leased=is_leased(self.directory),
            run={
                "command": run.command,
                "cwd": run.cwd,
                "env": run.env,
                "tty": run.tty,
                "rows": run.rows,
                "cols": run.cols,
                "term": run.term,
                "umask": run.umask,
                "limits": run.limits,
                "first": first,
                "task": run.task,
                "batch": run.batch,
                "programs": run.programs,
                "checkpoints": run.checkpoints is not None,
                "remains_since_ns": run.remains_since_ns,
                "processor": history,
                "ignored": run.ignored,
                "blocked": run.blocked,
                "settings": run.settings,
                "descriptors": [*(msgspec.structs.asdict(one) for one in run.descriptors), *_files_of(run)],
                "redirections": msgspec.to_builtins(run.redirections),
            },
        )
        try:
            answer = await self._call(call)
        except PodError as error:
            raise PodError(error.text, error.hint, code=MAY_HAVE_STARTED) from error
        if not answer["ok"] and self.phase != "empty":
            raise PodError(start_error(answer).text, code=MAY_HAVE_STARTED)
        if not answer["ok"]:
            raise start_error(answer)
        return self.root_pid

    async def next_task(self, order: NextTask) -> bool:
        """Answer `TaskExited` with another task, or with 0.  Return whether one has started; raises PodError."""
        call = NextCall(
            op="next",
            after=order.after,
            task=order.task,
            command=order.command,
            programs=order.programs,
            variables=order.variables,
            outputs=[*_outputs_of(order.output)],
        )
        return bool((await self._call(call))["ok"])

    async def configure(self, address: str, gateway: str) -> None:
        """Set the IP address of the network interface that was moved into this empty pod; raises PodError."""
        answer = await self._call(AddressCall(op="address", address=address, gateway=gateway))
        if not answer["ok"]:
            raise PodError(f"the job's address cannot be set: {answer['text']}", answer["hint"])

    async def tap(self) -> list[int]:
        """Return a pidfd of the shim, the pod's tap and its tables of TCP sockets; the caller closes them.

        Raises OmError or OSError.
        """
        handed = await self._handed_over("tap", 3)
        return [os.dup(self.link.pidfd), *handed]

    async def before_freeze(self) -> None:
        """Let the shim record the system calls that a cgroup freeze would hide."""
        await self._call(Call(op="before_freeze"))

    async def quick_images(self) -> int:
        """Return a descriptor of a tmpfs for the next `dump`, freed at its last close.  Raises OmError or OSError."""
        if not (handed := await self._handed_over("quick_images", 1)):
            raise PodError("its pod did not return a directory")
        return handed[0]

    async def _handed_over(self, operation: str, most: int) -> list[int]:
        async with self._descriptor_socket() as sock:
            await self._checked_call(Call(op=operation))
            return socket.recv_fds(sock, 1, most)[1]

    @contextlib.asynccontextmanager
    async def _descriptor_socket(self) -> AsyncIterator[socket.socket]:
        async with self._handing:
            with socket.socket(socket.AF_UNIX) as sock, short_name(self.directory) as place:
                sock.setblocking(False)
                sock.connect(f"{place}/{PAGES}")
                yield sock

    async def probe(self) -> None:
        """Have CRIU probe the kernel's features in a pod that is still empty; raises PodError."""
        if self.criu is not None:
            argv = probe_argv(self.criu, self._userns)
            answer = await self._call(CriuCall(op="probe", argv=argv, timeout=_seconds(_PROBE_S)))
            if not answer["ok"]:
                raise pod_error(answer)

    async def system_v(self) -> tuple[int, int, int]:
        """Count the running job's System V segments, queues and semaphore sets; raises PodError in other phases."""
        answer = await self._call(Call(op="system_v"))
        if not answer["ok"]:
            raise pod_error(answer)
        segments, queues, semaphores = map(int, answer["counts"])
        return segments, queues, semaphores

    async def pause(self, seconds: int) -> None:
        """Freeze the running job for this long, or with 0 resume it; raises OmError.

        The job resumes early for a signal, for any call that needs it running, and when this connection ends.
        """
        await self._checked_call(PauseCall(op="pause", seconds=seconds))

    async def memory(self, count: str = "") -> tuple[int, int]:
        """Return the bytes that can be copied ahead and, for `count` "touched", those used since a call with "anew"."""
        answer = await self._checked_call(MemoryCall(op="memory", count=count))
        return int(answer["bytes"]), int(answer["touched"])

    async def ahead(self, images: Path) -> None:
        """Start serving copy-ahead rounds to the transfer worker that connects in this directory; raises OmError."""
        await self._checked_call(ImagesCall(op="ahead", images=str(images)))

    async def dump(
        self,
        images: Path | None,
        timeout: float,
        tcp: str = "",
        freezer: str = "",
        scratch: Scratch | None = None,
        ahead: bool = False,
        verify: bool = False,
        streamed: bool = False,
        to_file: bool = False,
        hand_over: bool = False,
        moves: bool = False,
    ) -> DumpReport:
        """Dump the running job into the existing, absolute directory `images` and leave it stopped (phase frozen).

        `images` None: into the directory of `quick_images`.
        `timeout` in seconds > 0; `tcp` says what becomes of connections (`omcore.host.criu.TCP`).  With
        `freezer`, the cgroup in which the caller has frozen the job, the dump is lazy: most pages stay here, and go
        over the page stream that must have come to the pod already; until then the pod must live.
        `ahead`: `images` already holds pages that were copied ahead, which need not be saved again.
        `streamed`: the pages go to the transfer worker that listens in `images`.
        `to_file`: the images are for a saved job, which takes no undo log along.
        `hand_over`: the job and its copy both use home's files, and home keeps its locks for the copy.
        `moves`: a copy takes over at once.  Such a dump needs a moment without short locks; one `to_file` prefers it.
        `verify`: record enough to compare all of the job's memory after the restore.
        `scratch`: which temporary files move with the job; None if the destination accepts none.  Raises
        CheckpointFailed, in which case the job keeps running unchanged or has ended.
        """
        argv = dump_argv(self._need_criu(), self._inner_root, self._key, self._userns, tcp, freezer)
        call = DumpCall(
            op="dump",
            images=str(images or ""),
            argv=[*argv, *(TO_PAGE_SERVER if streamed else ())],
            timeout=_seconds(timeout),
            tcp=tcp,
            lazy=bool(freezer),
            ahead=ahead,
            streamed=streamed,
            verify=verify,
            to_file=to_file,
            hand_over=hand_over,
            scratch=scratch.selection() if scratch else None,
            awaits_locks=moves or to_file,
            passes_locks=moves,
        )
        answer = await between_locks(call, lambda asked: self._call(asked, CheckpointFailed))
        if not answer["ok"]:
            raise checkpoint_error(answer)
        return DumpReport(answer["bytes"], answer["tasks"], answer["criu_s"] / 1e6, answer["cut_s"] / 1e6)

    async def calls(self) -> socket.socket:
        """Return a new socket for the system calls that a worker forwards to its job.  Raises OmError or OSError."""
        if not (handed := await self._handed_over("calls", 1)):
            raise PodError("its pod did not return a socket")
        return socket.socket(fileno=handed[0])

    async def need(self) -> tuple[str, bool, bool]:
        """Return why this worker should move to its job's node (or ""), whether it must, and whether for memory."""
        answer = await self._checked_call(Call(op="need"))
        return clean(str(answer.get("path", "")), 200), answer.get("vital") is True, answer.get("memory") is True

    async def waive(self, vital: bool) -> None:
        """Let this worker make the calls locally that cannot be forwarded; raises OmError."""
        await self._checked_call(WaiveCall(op="waive", vital=vital))

    async def borrow(self, job: str, lender: Pod) -> None:
        """Mount in this worker's pod the /tmp of its job, which runs in the pod `lender`; raises OmError or OSError."""
        handed = await lender._handed_over("lend", 1 + len(LIVE))
        try:
            async with self._descriptor_socket() as sock:
                socket.send_fds(sock, [b"f"], handed)
                await self._checked_call(BorrowCall(op="borrow", lender=job))
        finally:
            for fd in handed:
                os.close(fd)

    async def give_back(self) -> None:
        """Unmount the job's /tmp from this worker's pod; raises OmError while the worker has something open there."""
        await self._checked_call(Call(op="give_back"))

    async def part(self, inner: int, worker: bool = False, memory: bool = False) -> None:
        """Have the shim start moving one process out of the job as a part, over an open connection; see `part.py`."""
        answer = await self._call(PartCall(op="part", root=inner, worker=worker, memory=memory))
        if not answer["ok"]:
            raise pod_error(answer)

    async def deputies(self, pids: list[int], wake: list[int]) -> str:
        """Return the state letters of the deputies with these PIDs in the job, "X" for none; raises OmError.

        Those in `wake` are resumed if they have stopped like their parts.
        """
        answer = await self._checked_call(DeputiesCall(op="deputies", pids=pids, wake=wake))
        return str(answer["states"])

    async def merge(self, images: Path) -> Settled:
        """Give the running job the scratch files of a part that has ended; returns notices for the user."""
        answer = await self._checked_call(ImagesCall(op="merge", images=str(images)))
        return Settled(tuple(answer["told"]), str(answer.get("conflict", "")))

    @property
    def userns(self) -> bool:
        """True if the job is an ordinary user's, in a user namespace."""
        return self._userns

    async def await_locks(self, images: Path) -> None:
        """Have this empty pod ask for the locks of the job in `images`, and keep them.  Raises CheckpointFailed."""
        await self._checked_call(ImagesCall(op="await_locks", images=str(images)))

    async def release_locks(self) -> None:
        """Make the frozen job release its file locks.  Raises CheckpointFailed."""
        await self._checked_call(Call(op="release_locks"))

    async def record(self, serial: tuple[int, ...], room: int, within: str = "") -> UndoLog | None:
        """Have the frozen job's changes to files recorded from now on; None if this pod or job cannot do that.

        `serial` is that of the checkpoint, or () for the next one.  Copies of files may take `room` bytes.  A new log
        is made in the directory `within`, or else near the job's files.
        """
        answer = await self._call(RecordCall(op="record", serial=list(serial), within=within, room=room))
        if not (answer["ok"] and answer["directory"]):
            return None
        generation, number, moves = map(int, answer["segment"])
        return UndoLog(os.fsencode(answer["directory"]), (generation, number, moves), room)

    async def undo(self) -> str:
        """Resume the frozen job, or return a file whose lock it must first get back.  Raises CheckpointFailed."""
        return clean(str((await self._checked_call(Call(op="undo"))).get("awaited", "")), 200)

    async def restore(
        self, images: Path, timeout: float, verify: bool = False, last_copy: bool = False, free_bytes: int = 0
    ) -> float:
        """Restore a dumped job into this empty pod, stopped (phase restored); returns criu's own seconds.

        If the dump was lazy `fetching` is true afterwards, until the event Whole.  A copy that differs from the
        original is refused; with `last_copy` it is kept, and `told` says what differs.  `verify`: all of its memory
        must have been compared.  `free_bytes`: what a streamed job may take beside the memory that has arrived.
        Raises CheckpointFailed; the pod is then empty again, but better retired.
        """
        return await self._restore(images, timeout, verify=verify, last_copy=last_copy, free_bytes=free_bytes)

    async def rehearse(self, images: Path, timeout: float, destination: str = "", stand_ins: bool = False) -> None:
        """Restore a job, compare it with the original, and empty the pod again.  Raises CheckpointFailed.

        `destination`: the kind of processor that the copy must fit.
        `stand_ins`: the original runs, so the copy gets neither its files nor the names of its sockets.
        """
        await self._restore(images, timeout, rehearsal=True, stand_ins=stand_ins, destination=destination)

    async def _restore(
        self,
        images: Path,
        timeout: float,
        *,
        verify: bool = False,
        last_copy: bool = False,
        free_bytes: int = 0,
        rehearsal: bool = False,
        stand_ins: bool = False,
        destination: str = "",
    ) -> float:
        try:
            stdio = await asyncio.to_thread(read_stdio, images)  # another node wrote it: it may be big
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise CheckpointFailed("the image has no readable relay state", "", str(error)) from error
        argv = restore_argv(self._need_criu(), stdio, self._userns)
        fetch = fetch_argv(self._need_criu()) if stdio.lazy else []
        call = RestoreCall(
            op="restore",
            images=str(images),
            argv=argv,
            fetch=fetch,
            timeout=_seconds(timeout),
            tested_criu=self._has_tested_criu,
            leased=is_leased(self.directory),
            compare=True,
            verify=verify,
            last_copy=last_copy,
            free_bytes=free_bytes,
            rehearsal=rehearsal,
            stand_ins=stand_ins,
            destination=destination,
        )
        answer = await self._checked_call(call)
        self.told, self.conflict = tuple(answer["told"]), str(answer.get("conflict", ""))
        return float(answer["criu_s"]) / 1e6

    async def bring(self, images: Path) -> int:
        """Save an ended job's private temporary files in this directory; return their size, or 0 if none changed.

        Raises CheckpointFailed.
        """
        answer = await self._checked_call(ImagesCall(op="bring", images=str(images)))
        self.brings_files = not answer["no_files"]
        return 0 if answer["empty"] else int(answer["bytes"])

    async def resume(self) -> None:
        """Resume the restored job.  Raises CheckpointFailed if it is not restored."""
        await self._checked_call(Call(op="resume"))

    async def _call(self, call: Call, kind: type[OmError] = PodError) -> dict[str, Any]:
        """Return the reply to a call.  Raises `kind` if it has succeeded without one of its safeguards."""
        answer = await self.link.call(call)
        if answer["ok"]:
            await self._require_safeguards(call, answer, kind)
        return answer

    async def _require_safeguards(self, call: Mapping[str, Any], answer: dict[str, Any], kind: type[OmError]) -> None:
        """Undo a call and raise `kind`, unless the shim has confirmed all that it asks for."""
        if not (missing := unconfirmed(call, answer, self.state)):
            return
        if call["op"] == "dump":
            await self.undo()
        elif call["op"] == "pause":
            await self.link.call(PauseCall(op="pause", seconds=0))
        elif call["op"] in ("pod", "start", "restore"):  # it holds no more than this call has made
            await self.retire()
        raise unconfirmed_error(kind, missing)

    async def _checked_call(self, call: Call) -> dict[str, Any]:
        answer = await self._call(call, CheckpointFailed)
        if not answer["ok"]:
            raise checkpoint_error(answer)
        return answer

    @property
    def _has_tested_criu(self) -> bool:
        return self.criu is not None and self.criu.version[:2] in TESTED_VERSIONS

    @property
    def can_stream(self) -> bool:
        """Whether this node's CRIU can send memory without storing it."""
        return self._has_tested_criu

    def _need_criu(self) -> Criu:
        if self.criu is None:
            raise CheckpointFailed("there is no CRIU here", "Run `omview doctor --fix`.", code=NEEDS_CRIU)
        return self.criu


def read_stdio(images: Path) -> Stdio:
    """Return the streams that CRIU needs to restore these images; raises OSError, ValueError or KeyError."""
    # The directory is the job's owner's, who may put anything under that name.
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    with open(os.open(images / RELAY, flags), "rb") as file:
        data = file.read(MAX_RELAY + 1)
    if len(data) > MAX_RELAY:
        raise ValueError(f"{RELAY} is too large")
    state = frames.unpack(data)
    relay = state["relay"]
    at_end = tuple({"out": 1, "err": 2}.get(name, 0) for name, stream in relay["streams"].items() if stream[2])
    key = str(relay["pty"][0]) if relay["pty"] else ""
    if not all(c in "0123456789abcdef:" for c in key):
        raise ValueError("the terminal's name is damaged")
    tcp = state.get("tcp", "")
    if tcp not in TCP:
        raise ValueError("its TCP mode is unknown")
    # Paths only where the job has just left a process of this node.
    inodes = tuple(name if isinstance(name, str) else int(name) for name in relay["inodes"])
    return Stdio(tuple(relay["tty"]), inodes, key, at_end, tcp, state.get("lazy") is True)


def _seconds(timeout: float) -> int:
    return max(1, round(timeout))


def _family(payload: bytes) -> Family:
    kinds = tuple[bool, int, bytes, str, PartStop | None, RootEnd | None]
    forked, count, signals, killed, stop, end = msgspec.convert(frames.unpack(payload), kinds)
    if end and not (-128 < end.status < 256 and all(0 <= number < 1 << 63 for number in end.printed)):
        end = None
    if stop and not all(0 <= number < 1 << 63 for number in (stop.signum, stop.sig_taken, *stop.printed)):
        stop = None
    return Family(forked, count % (1 << 63), signals[-frames.PARENT_SIGNALS :], killed[:200], stop, end)


def _files_of(run: RunSpec) -> Iterator[dict[str, Any]]:
    """Describe the script and the output files for `omcore.shim.inherited.first_process`, after other descriptors."""
    if run.script:
        yield {"kind": "script", "number": 0, "path": SCRIPT, "data": run.script}
        if run.detach and not run.tty:
            yield {"kind": "no input", "number": 0}
    yield from _outputs_of(run.output)


def _outputs_of(files: OutputFiles | None) -> Iterator[dict[str, Any]]:
    if files:
        yield {"kind": "output", "number": 1, "path": files.out, "append": files.append}
        yield {"kind": "output", "number": 2, "path": files.err or files.out, "append": files.append}
