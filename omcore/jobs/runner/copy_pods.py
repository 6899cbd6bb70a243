"""Creates, watches, kills and reaps a job's pods on this node.  At most one of them runs."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any

from omcore.errors import PodError
from omcore.handoff.participant import Participant
from omcore.handoff.records import CopyState, Epoch
from omcore.jobs.addresses import GATEWAY
from omcore.jobs.context import JobContext
from omcore.jobs.runner import daemons
from omcore.jobs.runner.network import RunnerNetwork
from omcore.jobs.runner.pod_options import PodOptions
from omcore.pods.control.events import PodEvent
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import is_alive
from omcore.types import NodeId

log = logging.getLogger(__name__)


START_TURN_S, MOVE_TURN_S = 8.0, 3.0
"""The longest that a new pod waits for its user's turn: well within what its home allows."""


class CopyPods(dict[Epoch, Pod]):
    """The live pods of one job on this node, by epoch.  `on_reaped` is called when a killed pod is gone."""

    def __init__(
        self,
        jobs: JobContext,
        machine: Participant,
        options: PodOptions,
        network: RunnerNetwork,
        on_event: Callable[[Epoch, PodEvent], None],
        on_reaped: Callable[[Epoch], None],
    ) -> None:
        super().__init__()
        self._jobs = jobs
        self._context = jobs.context
        self._job = machine.job
        self._machine = machine
        self._options = options
        self._network = network
        self._on_event = on_event
        self._on_reaped = on_reaped
        self._reapers: dict[Epoch, asyncio.Task[None]] = {}
        self.trial: Pod | None = None  # of a move's rehearsal in progress
        self.starter: NodeId | None = None  # the job's home, until there is a record
        self.address_lock = asyncio.Lock()  # serializes changes to who answers for the job's own address

    async def create(self, epoch: Epoch) -> Pod:
        """Create a pod for the job; raises `OmError` or `OSError`."""
        if reaper := self._reapers.get(epoch):
            # Wait for the previous pod in this directory: its cleanup would remove the new pod's files.
            await asyncio.wait({reaper})
        record = self._machine.record
        home = record.authority if record else self.starter
        may_refuse = record is None or record.state is CopyState.INVITED
        spec = await self._options.spec(epoch, home, await self._network.prepare(home, may_refuse))
        within_s = START_TURN_S if self._machine.record is None else MOVE_TURN_S
        async with self._context.cpu.costly(self._options.user() if may_refuse else None, within_s):
            try:
                pod = self[epoch] = await Pod.create(spec, partial(self._on_event, epoch), self._jobs.pod_fork_server)
            except PodError:
                self._jobs.records.drop_dead_pod(self._job, epoch)
                raise
        self._options.tie_to_owner(pod)
        try:
            await self._options.confine(epoch, home, pod.shim_pid)
        finally:
            if epoch not in self:  # killed meanwhile, and perhaps reaped before its cgroups were made
                self._options.remove_cgroups(epoch)
        if home is not None:
            await self._jobs.events.cover(self._job, home, pod.directory)
        await self._options.probe(pod, spec.kdat)
        if address := self._jobs.records.network(self._job).address:
            await self._jobs.addresses.attach(pod.directory, pod.shim_pid, address)
            await pod.configure(address, GATEWAY)
        await self._network.attach(pod, home, may_refuse)
        return pod

    async def address(self, pod: Pod, action: Callable[[Path, str], Coroutine[Any, Any, None]]) -> None:
        """Call `action` with the pod's directory and the job's own IP address, if it has one (`--net own`)."""
        # The caller holds `address_lock`, or nobody else can know the pod yet.
        if address := self._jobs.records.network(self._job).address:
            await action(pod.directory, address)

    def kill(self, epoch: Epoch) -> None:
        """Kill the pod of this epoch, if any, with all its processes."""
        pod = self.pop(epoch, None)
        if pod is not None:
            if pod.phase == "ended" and pod.state.has_daemons:
                daemons.remember(self._context.paths.runtime, pod.shim_pid)
                pod.link.let_go()
            pod.kill()
            self._reapers[epoch] = self._context.spawn(
                self._reap(pod, epoch, self._jobs.records.network(self._job).address)
            )

    def kill_strays(self, kept: Epoch) -> None:
        """Kill the pods in which a previous engine was restoring or rehearsing.  Only the recorded one can have run."""
        for directory in self._jobs.records.directory(self._job, kept).parent.glob("*.*"):
            generation, _, number = directory.name.partition(".")
            if generation.isdigit() and number.isdigit():
                epoch = Epoch(int(generation), int(number))
                if epoch != kept and epoch not in self._reapers:
                    self._reapers[epoch] = self._context.spawn(self._reap_stray(directory, epoch))

    async def _reap_stray(self, directory: Path, epoch: Epoch) -> None:
        try:
            pod = await Pod.find(directory, lambda _: None)
        except PodError as error:
            log.warning("stray pod does not answer job=%s error=%s", self._job[:8], error.text)
            pod = None
        if pod is None:
            del self._reapers[epoch]
        else:
            self._options.tie_to_owner(pod)
            await self._reap(pod, epoch, self._jobs.records.network(self._job).address)

    async def buried(self) -> None:
        """Wait until killed copies have exited and so released their resources."""
        if self._reapers:
            await asyncio.wait(set(self._reapers.values()))

    async def _reap(self, pod: Pod, epoch: Epoch, address: str) -> None:
        await pod.retire()
        self._context.spawn(self._options.sweep_disk())
        if address:
            await self._jobs.addresses.release(pod.directory, address)
        self._options.remove_cgroups(epoch)
        self._jobs.records.drop_pod(self._job, epoch)
        self._reapers.pop(epoch, None)
        self._on_reaped(epoch)

    def gone(self, epoch: Epoch) -> None:
        """Release the address, cgroups and directory of a pod whose shim has died."""
        pod = self.pop(epoch, None)
        address = self._jobs.records.network(self._job).address
        if pod is not None and address and not is_alive(pod.directory):
            self._context.spawn(self._jobs.addresses.release(pod.directory, address))
        self._options.remove_cgroups(epoch)
        self._context.spawn(self._options.sweep_disk())
        self._jobs.records.drop_dead_pod(self._job, epoch)

    async def forget(self, epoch: Epoch) -> None:
        """Kill the pod of a job that could not be started, and wait for its end."""
        self.kill(epoch)
        if reaper := self._reapers.get(epoch):
            await asyncio.wait({reaper})
