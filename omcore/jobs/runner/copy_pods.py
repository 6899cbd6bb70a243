"""The pods of a job on this node, at most one of which runs: made, watched, killed and waited for."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, Protocol

from omcore.cluster.protocol.messages import Progressed
from omcore.host.linux import freezer
from omcore.jobs.addresses import GATEWAY
from omcore.jobs.context import JobContext
from omcore.jobs.runner.ending import Ending
from omcore.jobs.runner.network import RunnerNetwork
from omcore.jobs.runner.pod_options import PodOptions
from omcore.jobs.runner.second_look import SecondLook
from omcore.moves.preflight.steps import Seen
from omcore.moves.state_machine import inputs
from omcore.moves.state_machine.participant import Participant
from omcore.moves.state_machine.records import CopyState, Epoch, Record
from omcore.pods.control import limits
from omcore.pods.control.pod import DumpReport, Pod, PodEvent, Scratch
from omcore.pods.control.spawn import PodForkServer, is_alive
from omcore.types import JobId, NodeId, Step


class Part(Protocol):
    """A job that is still a process in the pod of another one, until its first move: see `parts/leaver.py`."""

    pid: int
    worker: bool
    gone: bool  # a deputy has its place, and the images are the job

    def seen(self) -> Seen:
        """Return what it needs elsewhere."""

    async def save(self, images: Path, timeout: float, scratch: Scratch | None) -> DumpReport:
        """As the dump of a pod; raises CheckpointFailed, and then it runs on."""

    async def replace(self) -> None:
        """Put the deputy in its place; raises CheckpointFailed while it is there as it was, stopped."""

    async def let_go(self) -> None:
        """Let it go on where it is, unless it is gone."""


START_TURN_S, MOVE_TURN_S = 8.0, 3.0
"""The longest that a new pod waits for its user's turn: well within what its home allows."""


class CopyPods(ABC):
    """What is here of one job; `LocalCopy` decides with it."""

    def __init__(self, jobs: JobContext, job: JobId) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self.id = job
        self.machine = Participant(job, self._context.me, jobs.incarnation, *jobs.grants.load(job))
        self.pod_options = PodOptions(jobs, job)
        self.network = RunnerNetwork(jobs, job)
        self.pods: dict[Epoch, Pod] = {}
        self._burials: dict[Epoch, asyncio.Task[None]] = {}
        self.starter: NodeId | None = None  # its home, until there is a record
        self.voice = asyncio.Lock()  # one word after the other about who answers for its own address
        self.cgroup: Path | None = None  # in which it was frozen for a lazy move
        self.part: Part | None = None  # it has not left the pod of another job yet
        self.checkpoint: asyncio.Task[Any] | None = None  # it stands still for one until this is done
        self.ending = Ending()
        self.second_look = SecondLook(jobs, job)
        self.farewell = ""  # why it is ended here, where that is not its own doing

    @abstractmethod
    def feed(self, item: inputs.Input) -> None:
        """Give the machine an input and carry out what it says, in order."""

    @abstractmethod
    def event(self, epoch: Epoch, event: PodEvent) -> None:
        """What the pod of that epoch says."""

    @abstractmethod
    async def let_go(self, epoch: Epoch, stopped: str) -> None:
        """Let the tree run: resume it if it is `stopped`; if it runs already that is as good."""

    @abstractmethod
    def drop_stream(self) -> None:
        """End what is on its way; what is whole stays."""

    @property
    def record(self) -> Record | None:
        """What is written down of it."""
        return self.machine.record

    @property
    def pod(self) -> Pod | None:
        """The pod of the copy that counts now."""
        record = self.record
        return self.pods.get(record.pod) if record else None

    def home(self) -> NodeId | None:
        """Who answers for it."""
        return self.record.authority if self.record else None

    # -- pods

    async def create(self, epoch: Epoch, fork_server: PodForkServer | None = None) -> Pod:
        """Make a pod for it, with a `fork_server` from there; raises `OmError`, `OSError`."""
        if burial := self._burials.get(epoch):
            # The one before it in that directory: until it is dead there is no place, and its burial sweeps the place.
            await asyncio.wait({burial})
        home = self.home() or self.starter
        may_refuse = self.record is None or self.record.state is CopyState.INVITED
        spec = await self.pod_options.spec(epoch, home, await self.network.prepare(home, may_refuse))
        within_s = START_TURN_S if self.record is None else MOVE_TURN_S
        async with self._context.cpu.costly(self.pod_options.user() if may_refuse else None, within_s):
            pod = self.pods[epoch] = await Pod.create(spec, self.on_event(epoch), fork_server)
        self.pod_options.tie_to_owner(pod)
        await self.pod_options.confine(epoch, home, pod.shim_pid)
        await self.pod_options.probe(pod, spec.kdat)
        if address := self._jobs.records.ties(self.id).address:
            await self._jobs.addresses.attach(pod.directory, pod.shim_pid, address)
            await pod.configure(address, GATEWAY)
        await self.network.attach(pod, home, may_refuse)
        return pod

    async def address(self, pod: Pod, deed: Callable[[Path, str], Coroutine[Any, Any, None]]) -> None:
        """Do something to the job's own address, if it has one: let this pod answer for it, or no longer."""
        # The caller holds `voice`, or nobody else can know the pod yet.
        if address := self._jobs.records.ties(self.id).address:
            await deed(pod.directory, address)

    def kill(self, epoch: Epoch) -> None:
        """End the pod of that epoch, if there is one, and all that is in it."""
        pod = self.pods.pop(epoch, None)
        if pod is not None:
            pod.kill()
            self._burials[epoch] = self._context.spawn(self._bury(pod, epoch, self._jobs.records.ties(self.id).address))

    def only_images(self, epoch: Epoch) -> None:
        """Tell the machine that a part has no process here any more; it goes on from its images, if it has any."""
        self.part = None
        self.feed(inputs.CopyDied(epoch, untouched=True))

    @property
    def is_being_saved(self) -> bool:
        """Whether it is frozen for a checkpoint or a file, or about to be."""
        return self.checkpoint is not None and not self.checkpoint.done()

    async def checkpointed(self) -> None:
        """Wait while the job stands still for a checkpoint."""
        if self.checkpoint and self.is_being_saved:
            await asyncio.wait({self.checkpoint})

    async def buried(self) -> None:
        """Wait until the copies that were killed are dead: what they hold on to is free only then."""
        if self._burials:
            await asyncio.wait(set(self._burials.values()))

    async def _bury(self, pod: Pod, epoch: Epoch, address: str) -> None:
        await pod.retire()
        if self.cgroup is not None:
            freezer.remove(self.cgroup)  # stays where another pod of this job is in it
        if address:
            await self._jobs.addresses.release(pod.directory, address)
        limits.lift(self.id, epoch)
        self._jobs.records.drop_pod(self.id, epoch)
        self._burials.pop(epoch, None)
        self.feed(inputs.CopyDied(epoch, self.farewell))

    def gone(self, epoch: Epoch) -> None:
        """The pod died, or another engine has it now."""
        pod = self.pods.pop(epoch, None)
        address = self._jobs.records.ties(self.id).address
        if pod is not None and address and not is_alive(pod.directory):
            self._context.spawn(self._jobs.addresses.release(pod.directory, address))
        if pod is not None and self.cgroup is not None:
            freezer.remove(self.cgroup)  # stays where it lives
        limits.lift(self.id, epoch)
        self._jobs.records.drop_dead_pod(self.id, epoch)

    async def forget_pod(self, epoch: Epoch) -> None:
        """Kill the pod of a job that could not be started, and wait for its end."""
        self.kill(epoch)
        if burial := self._burials.get(epoch):
            await asyncio.wait({burial})

    # -- progress, for faces

    def report(self, epoch: Epoch, step: Step, done: int = 0, total: int = 0, frozen_s: float = 0.0) -> None:
        """Tell home how far a move is."""
        home = self.home()
        if home is not None:
            self._context.post(home, Progressed(self.id, epoch[0], epoch[1], step.value, done, total, frozen_s))

    def shipped_bytes(self, done: int, total: int) -> None:
        """Tell home how much of the images has been sent."""
        record = self.record
        if record is not None and record.move is not None:
            self.report(record.move, Step.SHIP, done, total)

    def on_event(self, epoch: Epoch) -> Any:
        return lambda event: self.event(epoch, event)
