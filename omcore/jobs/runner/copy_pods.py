"""Creates, watches, kills and reaps a job's pods on this node.  At most one of them runs."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, Protocol

from omcore.errors import PodError
from omcore.handoff import inputs
from omcore.handoff.participant import Participant
from omcore.handoff.records import CopyState, Epoch, Record
from omcore.host.criu import PAGE_SERVER_VERSIONS
from omcore.host.linux import freezer
from omcore.jobs.addresses import GATEWAY
from omcore.jobs.context import JobContext
from omcore.jobs.runner.ending import Ending
from omcore.jobs.runner.frozen_check import Frozen, SecondLook
from omcore.jobs.runner.move_steps import MoveSteps
from omcore.jobs.runner.network import RunnerNetwork
from omcore.jobs.runner.pod_options import PodOptions
from omcore.pods.control.events import PodEvent
from omcore.pods.control.pod import DumpReport, Pod, Scratch
from omcore.pods.control.spawn import PodForkServer, is_alive
from omcore.preflight.steps import Seen
from omcore.protocol.messages import Progressed
from omcore.types import JobId, NodeId, Step

log = logging.getLogger(__name__)


class Part(Protocol):
    """A job that is still a process in another job's pod, until its first move; see `moves/parts/leaver.py`."""

    pid: int
    shim_pid: int  # of the pod that it leaves
    worker: bool
    gone: bool  # a deputy has its place, and the images are the job
    over: bool  # it has been replaced or resumed
    whole: JobId  # the job that it leaves

    def seen(self) -> Seen:
        """Return what the part needs on another node."""

    async def save(self, images: Path, timeout: float, scratch: Scratch | None) -> DumpReport:
        """Dump the part like a pod.  On CheckpointFailed it keeps running."""

    async def look_again(self, unasked: bool) -> Frozen:
        """Judge the saved part, just before it is replaced; raises CheckpointFailed."""

    async def replace(self) -> None:
        """Replace the part with its deputy.  On CheckpointFailed the part is unchanged and still stopped."""

    async def let_go(self) -> None:
        """Resume the part in place, unless its deputy has replaced it."""


START_TURN_S, MOVE_TURN_S = 8.0, 3.0
"""The longest that a new pod waits for its user's turn: well within what its home allows."""


class CopyPods(ABC):
    """The pods and state of one job on this node; the base of `LocalCopy`."""

    def __init__(self, jobs: JobContext, job: JobId) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self.id = job
        self.machine = Participant(job, self._context.me, jobs.incarnation, *jobs.grants.load(job))
        self.pod_options = PodOptions(jobs, job)
        self.network = RunnerNetwork(jobs, job)
        self.pods: dict[Epoch, Pod] = {}
        self.trial: Pod | None = None  # of a move's rehearsal in progress
        self.steps = MoveSteps(self._context, job, self._shims)
        self._reapers: dict[Epoch, asyncio.Task[None]] = {}
        self.starter: NodeId | None = None  # its home, until there is a record
        self.address_lock = asyncio.Lock()  # serializes changes to who answers for the job's own address
        self.cgroup: Path | None = None  # in which it was frozen for a lazy move
        self.part: Part | None = None  # it has not left the pod of another job yet
        self.checkpoint: asyncio.Task[Any] | None = None  # the job is frozen until this task is done
        self.ending = Ending()
        self.second_look = SecondLook(jobs, job)
        self.farewell = ""  # why the job was ended, if it did not exit on its own
        self.cause = ""  # as in `End`

    @abstractmethod
    def feed(self, item: inputs.Input) -> None:
        """Feed an input to the state machine and execute its outputs in order."""

    @abstractmethod
    def event(self, epoch: Epoch, event: PodEvent) -> None:
        """Handle an event from the pod of this epoch."""

    @abstractmethod
    async def let_go(self, epoch: Epoch, stopped: str) -> None:
        """Resume the pod's processes if it is in the phase `stopped`; harmless if they already run."""

    @abstractmethod
    def drop_stream(self) -> None:
        """Abort any image transfer in progress; complete images are kept."""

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

    # -- pods

    def _shims(self) -> list[int]:
        return [one.shim_pid for one in (*self.pods.values(), self.part, self.trial) if one]

    async def create(self, epoch: Epoch, fork_server: PodForkServer | None = None) -> Pod:
        """Create a pod for the job, through `fork_server` if given; raises `OmError` or `OSError`."""
        if reaper := self._reapers.get(epoch):
            # Wait for the previous pod in this directory: its cleanup would remove the new pod's files.
            await asyncio.wait({reaper})
        home = self.home() or self.starter
        may_refuse = self.record is None or self.record.state is CopyState.INVITED
        spec = await self.pod_options.spec(epoch, home, await self.network.prepare(home, may_refuse))
        within_s = START_TURN_S if self.record is None else MOVE_TURN_S
        async with self._context.cpu.costly(self.pod_options.user() if may_refuse else None, within_s):
            pod = self.pods[epoch] = await Pod.create(spec, self.on_event(epoch), fork_server)
        self.pod_options.tie_to_owner(pod)
        try:
            await self.pod_options.confine(epoch, home, pod.shim_pid)
        finally:
            if epoch not in self.pods:  # killed meanwhile, and perhaps reaped before its cgroups were made
                self.pod_options.remove_cgroups(epoch)
        await self.pod_options.probe(pod, spec.kdat)
        if address := self._jobs.records.network(self.id).address:
            await self._jobs.addresses.attach(pod.directory, pod.shim_pid, address)
            await pod.configure(address, GATEWAY)
        await self.network.attach(pod, home, may_refuse)
        return pod

    async def address(self, pod: Pod, action: Callable[[Path, str], Coroutine[Any, Any, None]]) -> None:
        """Call `action` with the pod's directory and the job's own IP address, if it has one (`--net own`)."""
        # The caller holds `address_lock`, or nobody else can know the pod yet.
        if address := self._jobs.records.network(self.id).address:
            await action(pod.directory, address)

    def kill(self, epoch: Epoch) -> None:
        """Kill the pod of this epoch, if any, with all its processes."""
        pod = self.pods.pop(epoch, None)
        if pod is not None:
            pod.kill()
            self._reapers[epoch] = self._context.spawn(
                self._reap(pod, epoch, self._jobs.records.network(self.id).address)
            )

    def kill_strays(self, kept: Epoch) -> None:
        """Kill the pods in which a previous engine was restoring or rehearsing.  Only the recorded one can have run."""
        for directory in self._jobs.records.directory(self.id, kept).parent.glob("*.*"):
            generation, _, number = directory.name.partition(".")
            if generation.isdigit() and number.isdigit():
                epoch = Epoch(int(generation), int(number))
                if epoch != kept and epoch not in self._reapers:
                    self._reapers[epoch] = self._context.spawn(self._reap_stray(directory, epoch))

    async def _reap_stray(self, directory: Path, epoch: Epoch) -> None:
        try:
            pod = await Pod.find(directory, lambda _: None)
        except PodError as error:
            log.warning("stray pod does not answer job=%s error=%s", self.id[:8], error.text)
            pod = None
        if pod is None:
            del self._reapers[epoch]
        else:
            self.pod_options.tie_to_owner(pod)
            await self._reap(pod, epoch, self._jobs.records.network(self.id).address)

    def only_images(self, epoch: Epoch) -> None:
        """Tell the state machine that a part has no process left here and can resume only from images."""
        self.part = None
        self.feed(inputs.CopyDied(epoch, untouched=True))

    @property
    def is_being_saved(self) -> bool:
        """Whether the job is frozen for a checkpoint or a save, or about to be."""
        return self.checkpoint is not None and not self.checkpoint.done()

    async def checkpointed(self) -> None:
        """Wait while the job is frozen for a checkpoint."""
        if self.checkpoint and self.is_being_saved:
            await asyncio.wait({self.checkpoint})

    async def buried(self) -> None:
        """Wait until killed copies have exited and so released their resources."""
        if self._reapers:
            await asyncio.wait(set(self._reapers.values()))

    async def _reap(self, pod: Pod, epoch: Epoch, address: str) -> None:
        await pod.retire()
        if self.cgroup is not None:
            freezer.remove(self.cgroup)  # stays where another pod of this job is in it
        if address:
            await self._jobs.addresses.release(pod.directory, address)
        self.pod_options.remove_cgroups(epoch)
        self._jobs.records.drop_pod(self.id, epoch)
        self._reapers.pop(epoch, None)
        self.feed(inputs.CopyDied(epoch, self.farewell, cause=self.cause))

    def gone(self, epoch: Epoch) -> None:
        """Release the address, cgroups and directory of a pod whose shim has died."""
        pod = self.pods.pop(epoch, None)
        address = self._jobs.records.network(self.id).address
        if pod is not None and address and not is_alive(pod.directory):
            self._context.spawn(self._jobs.addresses.release(pod.directory, address))
        if pod is not None and self.cgroup is not None:
            freezer.remove(self.cgroup)  # stays if the pod is alive
        self.pod_options.remove_cgroups(epoch)
        self._jobs.records.drop_dead_pod(self.id, epoch)

    async def forget_pod(self, epoch: Epoch) -> None:
        """Kill the pod of a job that could not be started, and wait for its end."""
        self.kill(epoch)
        if reaper := self._reapers.get(epoch):
            await asyncio.wait({reaper})

    # -- progress, for front ends

    def report(self, epoch: Epoch, step: Step, done: int = 0, total: int = 0, frozen_s: float = 0.0) -> None:
        """Report a move's progress to the job's home."""
        home = self.home()
        if home is not None:
            self._context.post(home, Progressed(self.id, epoch[0], epoch[1], step.value, done, total, frozen_s))

    @property
    def can_stream(self) -> bool:
        """Whether the job's pod and this node's CRIU can send its memory without storing it."""
        criu = self._jobs.criu
        return bool(self.pod and self.pod.can_stream and criu and criu.version[:2] in PAGE_SERVER_VERSIONS)

    def shipped_bytes(self, done: int, total: int) -> None:
        """Tell home how much of the images has been sent."""
        record = self.record
        if record is not None and record.move is not None:
            self.report(record.move, Step.SHIP, done, total)

    def on_event(self, epoch: Epoch) -> Any:
        return lambda event: self.event(epoch, event)
