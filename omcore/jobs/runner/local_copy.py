"""A job on the node that runs it, freezes it or restores it: pod, image stream and the participant machine."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
import signal
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any

from omcore.common import faults
from omcore.errors import MAY_HAVE_STARTED, OmError, PodError
from omcore.handoff import inputs, outputs
from omcore.handoff.messages import Drop, Reclaim
from omcore.handoff.participant import Participant
from omcore.handoff.records import AS_DEST, FIRST, CopyState, End, Epoch, Fate, Record, first_record
from omcore.handoff.source import LATE
from omcore.host.linux import systemd
from omcore.jobs import processors
from omcore.jobs.context import JobContext
from omcore.jobs.handoff_driver import Driver
from omcore.jobs.move_log import MoveLog
from omcore.jobs.network_options import NetworkOptions, checked, network_options_for
from omcore.jobs.runner.copy_pods import CopyPods
from omcore.jobs.runner.destination import RESTORE_S, Destination
from omcore.jobs.runner.ending import OUT_OF_MEMORY, Ending, may_be_by_systemd
from omcore.jobs.runner.frozen_check import SecondLook
from omcore.jobs.runner.home_view import HomeView
from omcore.jobs.runner.interfaces import Part
from omcore.jobs.runner.move_steps import Failed, MoveSteps
from omcore.jobs.runner.network import RunnerNetwork
from omcore.jobs.runner.pod_options import PodOptions
from omcore.jobs.runner.series import TaskRelay
from omcore.jobs.runner.source import Source
from omcore.jobs.runner.streams import RunnerStreams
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
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import certainly_held
from omcore.protocol.messages import AskOwner, NextTask, Progressed, StreamSignal, TaskDone, Wished
from omcore.types import Account, JobId, NodeId, RunSpec, Step, replace

log = logging.getLogger(__name__)

RECONNECT_S = 2.0
KILL_S = 10.0
"""How long SIGKILL waits for a job to be restored, whose last output and scratch files are in its images."""
_ALIVE = (CopyState.RUNNING, CopyState.FROZEN)
_OVER = (CopyState.ENDED, CopyState.GONE)


class LocalCopy:
    """One job's pods, streams and move state machine on a node that runs, sends or receives it."""

    def __init__(self, jobs: JobContext, job: JobId, recovered: bool = True) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self.id = job
        self.machine = Participant(job, self._context.me, jobs.incarnation, *jobs.grants.load(job))
        self.pod_options = PodOptions(jobs, job)
        self.network = RunnerNetwork(jobs, job)
        self.pods = CopyPods(
            jobs, self.machine, self.pod_options, self.network, on_event=self.event, on_reaped=self._reaped
        )
        self.steps = MoveSteps(self._context, job, self._shims)
        self.part: Part | None = None  # it has not left the pod of another job yet
        self.checkpoint: asyncio.Task[Any] | None = None  # the job is frozen until this task is done
        self.ending = Ending()
        self.second_look = SecondLook(jobs, job)
        self.farewell = ""  # why the job was ended, if it did not exit on its own
        self.cause = ""  # as in `End`
        self.awaits_files = False  # it has waited for its home's files for some time
        self._log = MoveLog(job, self._context.now)
        self._logged: Epoch | None = None  # the move whose steps it keeps
        self._driver = Driver(self.machine, self._act, self._context.now, self._patience, self._log.note)
        self._last: dict[Epoch, asyncio.Task[None]] = {}  # transfers of an ended job's scratch files
        self.source = Source(self, jobs)
        self.destination = Destination(self, jobs)
        self._recovered = recovered  # False: a record is here that the machine has not seen yet
        self._offline = False  # the job runs here, but this node does not answer for its address
        self.beginning = False  # the job is being started here; there is no record yet
        self._starting = asyncio.Lock()  # held while its program may run, but the shim has not named its root
        self.streams = RunnerStreams(self, jobs, lambda: self.source.ahead.running)
        self._tasks = TaskRelay(jobs, job)

    @property
    def record(self) -> Record | None:
        """The job's record on this node."""
        return self.machine.record

    @property
    def pod(self) -> Pod | None:
        """The pod of the job's current copy."""
        record = self.record
        return self.pods.get(record.pod) if record else None

    def freezes(self, move: Epoch) -> bool:
        """Return whether the job is still to be frozen for this move, that is, not rolled back or ended."""
        record = self.record
        return record is not None and record.move == move and record.state is CopyState.FROZEN

    def home(self) -> NodeId | None:
        """Return the job's home, according to its record."""
        return self.record.authority if self.record else None

    def only_images(self, epoch: Epoch) -> None:
        """Tell the state machine that a part has no process left here and can resume only from images."""
        self.part = None
        self.feed(inputs.CopyDied(epoch, untouched=True))

    async def started(self) -> None:
        """Wait until the shim has answered the job's start."""
        async with self._starting:
            return

    async def checkpointed(self) -> None:
        """Wait while the job is frozen for a checkpoint."""
        if self.checkpoint and self.is_being_saved:
            await asyncio.wait({self.checkpoint})

    @property
    def is_being_saved(self) -> bool:
        """Whether the job is frozen for a checkpoint or a save, or about to be."""
        return self.checkpoint is not None and not self.checkpoint.done()

    def _shims(self) -> list[int]:
        return [one.shim_pid for one in (*self.pods.values(), self.part, self.pods.trial) if one]

    # -- start and recovery

    @property
    def empty(self) -> bool:
        """Whether this node has no record of the job."""
        return self._recovered and not self.beginning and self.machine.record is None

    def _patience(self) -> float:
        """Return the factor by which time limits grow for the job's home and the other end of its move."""
        record = self.machine.record
        return self._context.patience(record.authority, record.peer) if record else 1.0

    async def start(
        self, spec: RunSpec, home: NodeId, token: bytes, account: Account | None, first_pid: Callable[[], int]
    ) -> int:
        """Start a job here under this account (None: the engine's), and return its root PID.

        Raises `OmError` only if nothing has run.  A job whose pod fails in its start ends like any whose pod dies.
        """
        record = first_record(self.id, home, token)
        self.pods.starter, self.pod_options.detached = home, spec.detach
        network = checked(network_options_for(spec))
        async with self._jobs.addresses.claim(network.address) if network.address else contextlib.nullcontext():
            self._jobs.records.write_network(self.id, network)
            self._jobs.records.write_owner(self.id, account)
            try:
                pod = await self.pods.create(record.pod)
                await self.pods.address(pod, self._jobs.addresses.answer)
                await self.network.join(pod, home)
                self._jobs.records.write(record)
                faults.point("start.recorded")
            except OmError, OSError:
                await self.pods.forget(record.pod)
                raise
        self.beginning = False
        self.feed(inputs.EngineRestarted(record, inputs.Facts(pod=record.pod)))
        try:
            spec, history = processors.prepared(self._context, spec)
            async with self._starting:
                pid = await pod.start(spec, first_pid(), history, at_home=home == self._context.me)
        except OmError as error:
            if error.code != MAY_HAVE_STARTED:
                self.beginning, self.machine.record = True, None  # first, or its home would be told of an end
                await self.pods.forget(record.pod)
                self._jobs.events.dropped(self.id)
                raise
            log.warning("start not confirmed job=%s error=%s", self.id[:8], error.text)
            if not await pod.back() or pod.phase == "empty":
                self.pods.kill(record.pod)
            pid = pod.root_pid
        faults.point("start.answered")
        self.streams.say_hello()
        return pid

    def note_shutdown(self, farewell: str) -> None:
        """Record that the job is told to end because this node goes down, also for the next engine."""
        self.cause, self.farewell = "shutdown", farewell
        with contextlib.suppress(OSError):
            self._jobs.records.write_shutdown(self.id, farewell)

    async def prepare(
        self,
        record: Record,
        account: Account | None,
        network: NetworkOptions = NetworkOptions(),  # noqa: B008  # frozen
    ) -> None:
        """Create the pod for a job that starts from an image; raises OmError or OSError."""
        self._jobs.records.write_network(self.id, network)
        self._jobs.records.write_owner(self.id, account)
        try:
            await self.pods.create(record.pod)
        except OmError, OSError:
            await self.give_up(record)
            raise

    async def give_up(self, record: Record) -> None:
        """Kill the pod of a job that could not be started from its images, and wait for its exit."""
        await self.pods.forget(record.pod)

    async def adopt(
        self, images: Path, record: Record, replace_it: Callable[[], Awaitable[None]], as_is: bool = False
    ) -> None:
        """Start a job from the image of a local process.  On OmError or OSError that process is unchanged.

        `replace_it` replaces the process with its deputy; from then on the program can run only in the pod.  With
        `as_is`, a restored copy that differs from the original is kept instead of refused.
        """
        await self.pods[record.pod].restore(images, RESTORE_S * self._context.patience(), last_copy=as_is)
        self.take_restored(record)
        await replace_it()
        await self.run_restored(record)

    def take_restored(self, record: Record) -> None:
        """Record a restored copy, so that a later engine would resume it; raises OSError."""
        self.streams.begin(self.pods[record.pod])
        self._jobs.records.write(record)

    async def run_restored(self, record: Record) -> None:
        """Resume a restored copy."""
        self.beginning = False
        self.feed(inputs.EngineRestarted(record, inputs.Facts(pod=record.pod)))
        await self.let_go(record.pod, "restored")

    def begin_as_part(self, record: Record, part: Part) -> None:
        """Register a job that is still a process in another job's pod.  Raises OSError."""
        self.part = part
        self._jobs.records.write(record)
        self.beginning = False
        self.feed(inputs.EngineRestarted(record, inputs.Facts(pod=record.pod)))

    async def recover(self, record: Record) -> None:
        """Reconnect to a job that outlived the previous engine.  Its messages are ignored until this is done."""
        self._recovered = False
        if (farewell := self._jobs.records.shutdown(self.id)) is not None:
            self.cause, self.farewell = "shutdown", farewell
        early: list[PodEvent] = []  # shim events that arrive before the state machine knows of the pod
        directory = self._jobs.records.directory(self.id, record.pod)
        self._jobs.records.sweep_pods(self.id)
        self.pods.kill_strays(record.pod)
        try:
            pod = await Pod.find(directory, early.append, self._jobs.criu)
        except PodError as error:
            # The pod is alive but silent, which proves nothing: assume that it works, and retry.
            log.warning("pod does not answer job=%s error=%s", self.id[:8], error.text)
            self._context.spawn(self._reconnect(record))
            return
        if self.beginning:  # it was discarded meanwhile
            if pod is not None:
                await pod.retire()
            return
        heir = self._jobs.components.takeovers.unfinished(record)
        facts = inputs.Facts(heir=heir)
        if pod is not None:
            self.pods[record.pod] = pod
            self.pod_options.tie_to_owner(pod)
            self.streams.stopped = pod.stopped
            self.streams.begin(pod)
            # The machine would kill the pod of an ended job, and with it the output that home still waits for.
            if pod.phase != "empty" and not (record.end and record.end.totals):
                facts = inputs.Facts(pod=record.pod, heir=heir)
        elif record.part and record.pod == FIRST and record.move and self.source.find_held(record.move):
            facts = inputs.Facts(pod=record.pod, heir=heir)
        for piece in self._jobs.records.put_away_pieces(self.id):
            self._jobs.image_cleanup.remove(piece)
        images = self._jobs.records.whole_images(self.id)
        if images is not None:
            facts = inputs.Facts(facts.pod, Epoch(*images), heir=heir)
        self.feed(inputs.EngineRestarted(record, facts))
        if pod is not None:
            pod.listen(partial(self.event, record.pod))
            for event in early:
                self.event(record.pod, event)
            if record.state is CopyState.RUNNING and record.resumed:
                await self._join_network(pod)  # the previous engine may have died before doing this
                if pod.phase in ("restored", "frozen"):  # or during an adoption, a restart or a checkpoint
                    await self.let_go(record.pod, pod.phase)
            elif pod.phase == "empty":
                self.pods.kill(record.pod)  # nothing was restored into it
        self._recovered = True
        self.streams.say_hello()

    async def _reconnect(self, record: Record) -> None:
        await asyncio.sleep(RECONNECT_S)
        await self.recover(record)

    # -- the machine

    def feed(self, item: inputs.Input) -> None:
        """Feed an input to the state machine and execute its outputs in order."""
        self._driver.feed(item)

    def message(self, sender: NodeId, message: Any) -> None:
        """Pass a message of the move protocol to the state machine."""
        record = self.record if self.ending.waits else None
        if record and isinstance(message, Drop) and (sender, message.epoch) == (record.authority, record.epoch):
            self.ending.hurry.set()  # the job has ended anyway; save its files first, home will repeat the message
            return
        if self._recovered and not self.beginning and self._jobs.components.parking.may_hear(self.id, message):
            if isinstance(message, Reclaim) and message.why == LATE and self.record:
                self.steps.report_late(self.record.move if self.record.move == message.epoch else None)
            self.feed(inputs.Received(sender, message, secrets.token_bytes(16)))

    def _act(self, action: outputs.Output) -> bool:
        """Execute one output.  Return False if a record cannot be written, so that later outputs wait."""
        match action:
            case outputs.Send():
                faults.sending("held", action.message)
                self._context.post(action.to, action.message)
            case outputs.WriteRecord():
                return self._write(action.record)
            case outputs.ForgetRecord():
                self._jobs.events.dropped(self.id)
            case outputs.PreparePod():
                failed = self._feeds(inputs.PodFailed, action.session)
                self.steps.first("receive", self.destination.prepare(action), failed)
            case outputs.KillPod():
                faults.destroying(self.record, "before_kill")
                self.destination.call_off(action.pod)
                self.pods.kill(action.pod)
                self.source.replace_held()
                faults.destroying(self.record, "killed")
            case outputs.DeleteImages():
                faults.destroying(self.record, "before_delete")
                self._delete_images(action.epoch)
            case outputs.StartDump():
                failed = self._feeds(inputs.DumpFailed, action.epoch)
                self.source.dumping = self.steps.first("dump", self.source.dump(action), failed)
            case outputs.StartShip():
                self.steps.then("ship", self.source.ship(action), self._feeds(inputs.ShipFailed, action.epoch))
            case outputs.SendSeal():
                self.steps.then("seal", self.source.seal(), self._reclaims(action.epoch))
            case outputs.ReleaseLocks():
                self.steps.then("unlock", self.source.release_locks(action), self._reclaims(action.epoch))
            case outputs.StartRestore():
                failed = partial(self.destination.restore_broke, action)
                self._context.spawn(self.source.take_locks_back())  # CRIU waits for them
                self.steps.then("restore", self.destination.restore(action), failed)
            case outputs.Resume():
                self._insist(partial(self._resume, action), action.pod)
            case outputs.UndoFreeze():
                self._insist(partial(self.source.undo, action), action.pod)
            case outputs.NoteGrant():
                self._context.spawn(asyncio.to_thread(self._jobs.grants.note, self.id, action.epoch))
            case outputs.SyncGrant():
                not_noted = inputs.GrantNoted(action.epoch, ok=False)
                self.steps.then("grant", self._sync_grant(action.epoch), lambda *_: self.feed(not_noted))
            case outputs.ClaimHome():
                self._jobs.components.takeovers.claim(self.id, action.journal)
            case outputs.ClaimFailed():
                self._jobs.components.takeovers.failed(self.id, action)
            case outputs.BecomeHome():
                self._jobs.events.became_home(self.id, action.journal)
            case outputs.Progress():
                self.report(action.epoch, action.step)
            case outputs.Dropped():
                log.debug("dropped job=%s kind=%s reason=%s", self.id[:8], action.kind, action.reason)
            case _:
                log.error("participant asked for %s", type(action).__name__)
        return True

    def _feeds(self, failure: Callable[..., inputs.Input], which: Epoch | bytes) -> Failed:
        """Return the last handler of a step whose failure is an input that names a move or a session."""
        return lambda reason, hint, code: self.feed(failure(which, reason, hint, code))

    def _reclaims(self, move: Epoch) -> Failed:
        """Return the last handler of a step after the seal.  Only the destination can give the job back then."""
        return lambda reason, hint, code: self.feed(inputs.SealedStepFailed(move, reason))

    def _insist(self, resume: Callable[[], Coroutine[Any, Any, None]], pod: Epoch) -> None:
        epoch = self.record.epoch if self.record else None

        def wanted() -> bool:
            record = self.record
            waits = record is not None and record.state is CopyState.RUNNING and not (record.resumed or record.rebuild)
            return waits and record is not None and (record.epoch, record.pod) == (epoch, pod)

        self._context.spawn(self.steps.insist(resume, wanted))

    def _log_move(self, record: Record) -> None:
        """Begin or end the log of a move, as a new record says."""
        if record.move == self._logged:
            return
        if self._logged is not None:
            stone = record.fate(self._logged)
            self._log.end(done=stone is not None and stone.fate in (Fate.WON, Fate.RETIRED))
        self._logged = record.move
        if record.move is not None and record.peer is not None:
            here, there = self._context.info.name, self._context.cluster.name(record.peer)
            if record.state in AS_DEST or (record.state is CopyState.RUNNING and record.epoch == record.move):
                self._log.begin("destination", there, here)
            else:
                self._log.begin("source", here, there)

    def _write(self, record: Record) -> bool:
        if record.reason == LATE:
            self.steps.report_late(record.move)
        try:
            faults.recording(record, "before")
            self._jobs.records.write(record)
        except OSError as error:
            log.error("record not written job=%s error=%s", self.id[:8], error)
            return False
        except Exception:  # nothing may act on a record that is not written
            log.exception("record not written job=%s", self.id[:8])
            return False
        self._log_move(record)
        if record.state in _OVER:
            self._jobs.components.reservations.settled(self.id)
        faults.recording(record, "after")
        return True

    def _reaped(self, epoch: Epoch) -> None:
        self.feed(inputs.CopyDied(epoch, self.farewell, cause=self.cause or "pod"))

    # -- progress, for front ends

    def report(self, epoch: Epoch, step: Step, done: int = 0, total: int = 0, frozen_s: float = 0.0) -> None:
        """Report a move's progress to the job's home."""
        home = self.home()
        if home is not None:
            self._context.post(
                home,
                Progressed(
                    job=self.id,
                    generation=epoch[0],
                    epoch=epoch[1],
                    step=step.value,
                    done=done,
                    total=total,
                    frozen_s=frozen_s,
                ),
            )

    def shipped_bytes(self, done: int, total: int) -> None:
        """Tell home how much of the images has been sent."""
        record = self.record
        if record is not None and record.move is not None:
            self.report(record.move, Step.SHIP, done, total)

    # -- resuming

    async def let_go(self, epoch: Epoch, stopped: str) -> None:
        """Resume the pod's processes if it is in the phase `stopped`; harmless if they already run."""
        pod = self.pods.get(epoch)
        if pod is None:
            self.feed(inputs.CopyDied(epoch, untouched=self._untouched(epoch)))
            return
        await self._join_network(pod)
        await pod.back()
        while pod.phase == stopped:
            try:
                await (self.source.resume(pod) if stopped == "frozen" else pod.resume())
            except OmError as error:
                if await pod.back():
                    continue  # the reply was lost; the pod's phase now shows the outcome
                log.error("resume failed job=%s phase=%s error=%s", self.id[:8], pod.phase, error.text)
                break
        if pod.phase in ("running", "ended"):
            self.destination.runs()
            self.feed(inputs.ResumeDone(epoch))
            self.streams.say_hello()
            self._jobs.events.runs(self.id)
        elif self.pods.get(epoch) is pod:
            untouched = self._untouched(epoch)
            self.pods.kill(epoch)  # it must not run later when it was reported dead now
            self.feed(inputs.CopyDied(epoch, "it could not be resumed", untouched))

    def _untouched(self, epoch: Epoch) -> bool:
        """Return whether the pod of this epoch died while still frozen, so that the job never ran on after its dump."""
        return certainly_held(self._jobs.records.directory(self.id, epoch))

    async def _join_network(self, pod: Pod) -> None:
        """Connect the job to its network.  A failure is retried later, and the job runs without it meanwhile."""
        async with self.pods.address_lock:
            record = self.record
            if record is None or record.state is not CopyState.RUNNING or self.pods.get(record.pod) is not pod:
                return  # frozen or gone meanwhile: another node may be answering
            try:
                await self.pods.address(pod, self._jobs.addresses.answer)
                await self.network.join(pod, record.authority)
                self._offline = False
            except OmError as error:
                self._offline = True
                log.error("address not answered for job=%s error=%s", self.id[:8], error.text)

    async def _resume(self, action: outputs.Resume) -> None:
        pod = self.pods.get(action.pod)
        if pod is not None and pod.phase == "restored":
            self.streams.begin(pod)
        await self.let_go(action.pod, "restored")

    # -- leftovers

    async def _sync_grant(self, epoch: Epoch) -> None:
        self.feed(inputs.GrantNoted(epoch, await asyncio.to_thread(self._jobs.grants.grant, self.id, epoch)))

    def _delete_images(self, epoch: Epoch) -> None:
        self.drop_stream()
        if (gone := self._jobs.records.put_away_images(self.id, epoch)) is not None:
            self._jobs.image_cleanup.remove(gone)
        if self.record is not None and self.record.state is CopyState.RUNNING:
            self._jobs.admission.landed(self.id, self._context.now())
        else:
            self._jobs.admission.failed(self.id)

    def drop_stream(self) -> None:
        """Abort any image transfer in progress; complete images are kept."""
        self.source.drop()
        self.destination.drop()

    # -- streams

    def event(self, epoch: Epoch, event: PodEvent) -> None:
        """Handle an event from the pod of this epoch."""
        record = self.record
        if record is None or record.pod != epoch:
            return
        match event:
            case Output():
                self.streams.output(event)
            case Piece():
                self.streams.piece(event.data)
            case TaskExited() if self.cause or self._jobs.signalled:
                pass  # it may have been cut short; its series closes, and the job's end tells
            case TaskExited():
                use = self.streams.readings.last(event.use)
                result = TaskDone(self.id, event.task, event.out, event.err, use=use, status=event.status)
                self._tasks.report(record.authority, result)
            case Taken() | SignalTaken():
                self.streams.say_runner()
            case MissesInstruction():
                self.streams.say_stranded()
            case HoldsCall():
                self.streams.say_needs_home()
            case Stopped():
                self.streams.report_stop(event.signum)
            case Continued():
                self.streams.report_stop(0)
            case Ended():
                self._ended(record, event)
            case Gone():
                untouched = self._untouched(epoch)
                self.pods.gone(epoch)
                self.feed(inputs.CopyDied(epoch, untouched=untouched))
            case OutputEof():
                self.streams.closes(event)

    def _ended(self, record: Record, event: Ended) -> None:
        """Report the job's end, once its files are home."""
        self.cause = self.cause or "shutdown" * event.shut_down
        unexplained = record.end is None and not (self.ending.killed or self.farewell or self.cause)
        if unexplained and event.status in OUT_OF_MEMORY and self._jobs.memory_kills.lately(self._context.now()):
            self.ending.out_of_memory = OUT_OF_MEMORY[event.status].format(self._context.info.name)
        files = self._jobs.records.files(self.id)
        ask_systemd = unexplained and may_be_by_systemd(event.status, self._jobs.signalled)
        if record.end is not None or not (files.apart or files.home or ask_systemd):
            self.feed(inputs.JobExited(record.pod, self._end(event)))
        elif record.pod not in self._last:
            self._last[record.pod] = self._context.spawn(self._bring_home(record.pod, event, ask_systemd))

    async def _bring_home(self, epoch: Epoch, event: Ended, ask_systemd: bool) -> None:
        if ask_systemd and await asyncio.to_thread(systemd.ends_all, of_user=not self._jobs.permissions.system):
            self.cause = "shutdown"
        self.ending.waits = True
        if view := HomeView.of(self._jobs, self.id):
            self.ending.at_home = await view.last_barrier(self.pod.shim_pid if self.pod else 0, self.ending.hurry)
        if self._jobs.records.files(self.id).apart:
            await self._jobs.components.scratch_home.bring(self.id, epoch)
        self.ending.waits = False
        self.feed(inputs.JobExited(epoch, self._end(event)))

    def _end(self, event: Ended) -> End:
        family = self.pod.counters.family if self.pod else None
        end = self.ending.record(event, self.farewell, self.cause, family.killed if family else "")
        return replace(end, use=self.streams.readings.last(event.use))

    def rehome(self) -> None:
        """Report the stream offsets to the job's new home."""
        self.streams.say_hello()

    def received(self, sender: NodeId, message: Any) -> None:
        """Handle a message from the home of the job that runs here."""
        record = self.record
        pod = self.pod
        if record is None or sender != record.authority:
            return
        if isinstance(message, StreamSignal | Wished) and sender != self._context.me:
            self._jobs.records.note_causes(self.id, message.causes)
        if isinstance(message, StreamSignal) and message.signum == signal.SIGKILL and record.move is not None:
            self._context.spawn(self._kill_if_stuck(record.move))
        if pod is None and record.end is None:
            return
        match message:
            case AskOwner():
                self.streams.say_runner(hello=True)
            case NextTask() if pod:
                self._context.spawn(self._tasks.start_next(pod, sender, message))
            case Wished():
                self._jobs.settings.heard(message)
            case _:
                self.streams.received(pod, message)

    async def _kill_if_stuck(self, move: Epoch) -> None:
        """Apply SIGKILL to a job whose rollback gives it no process, perhaps because another program took its lock."""
        while self.record is not None and self.record.move == move:
            await asyncio.sleep(KILL_S * self._context.patience())
            self.feed(inputs.KillRequested(move))

    def tick(self, now: float) -> None:
        """Once a second, resend what home has not acknowledged."""
        self.streams.tick(now)
        if (self._offline or self.network.due(now)) and (pod := self.pod) is not None:
            self._context.spawn(self._join_network(pod))

    # -- the end

    async def close(self) -> None:
        """Disconnect from the job's pods when the engine exits.  They keep running."""
        self._driver.close()
        self.streams.close()
        self.source.close()
        self.drop_stream()
        for pod in self.pods.values():
            await pod.close()

    def root_pid(self) -> int:
        """Return the job's root PID on this node, or 0 if it has none."""
        if self.part is not None:
            return self.part.pid
        record = self.machine.record
        pod = self.pods.get(record.pod) if record is not None and record.state in _ALIVE else None
        if pod is not None and pod.awaited and pod.phase == "running":
            return pod.shim_pid  # the root has ended, and all that is left descends from the shim
        return 0 if pod is None else pod.root_pid

    @property
    def takes_room(self) -> bool:
        """Whether the job's reservation applies on this node."""
        if (record := self.machine.record) is None:
            return bool(self.pods) or not self._recovered
        return record.state not in _OVER and (bool(self.pods) or record.state is not CopyState.INVITED)

    @property
    def paused(self) -> bool:
        """Whether the job is frozen for the machine's owner."""
        return self.pod is not None and self.pod.paused

    @property
    def streaming(self) -> bool:
        """Whether the job is moving from or to this node."""
        return self.source.streaming or self.destination.streaming

    @property
    def stopped(self) -> bool:
        """True if a signal of its user has stopped the job."""
        return bool(self.streams.stopped)
