"""Connects a `--net home` job's pods to its home, each by a carrier: a tunnel for the frames of its tap device.

For any other job the methods here do nothing.
"""

from __future__ import annotations

import contextlib
import ipaddress
import logging
import os
from collections.abc import Sequence
from functools import partial

from omcore.errors import OmError, PeerUnreachable, PodError, Refused, RemoteProtocolError
from omcore.jobs.context import JobContext
from omcore.pods.control.pod import Pod
from omcore.pods.home_network import orders, resolver_files
from omcore.pods.home_network.relays import uid_of
from omcore.pods.home_network.requirements import tun_checks
from omcore.protocol.messages import AskNetwork, Network
from omcore.shim.protocol import TapSpec
from omcore.transfer.dial_direction import Way
from omcore.types import HomeDoor, JobId, NodeId

log = logging.getLogger(__name__)

ASK_S = 10.0
CHECK_S = 5.0
"""How often a running job's carrier is asked whether it is connected."""


class RunnerNetwork:
    """The runner's side of one job's network."""

    def __init__(self, jobs: JobContext, job: JobId) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._id = job
        self._offered: Network | None = None
        self._checked: float | None = None
        self._mending = False

    @property
    def _at_home(self) -> bool:
        return self._jobs.records.network(self._id).at_home

    async def prepare(self, home: NodeId | None, needed: bool) -> TapSpec | None:
        """Return the settings for a new pod's tap device, with the resolv.conf and hosts files of the job's home.

        A failure raises `OmError` if the network is `needed`.  A job with no other copy had better run without it.
        """
        if not self._at_home:
            return None
        for check in tun_checks(self._jobs.records.owner(self._id)):
            raise Refused(f"On {self._context.info.name}, {check.text}.", check.hint, code=check.error_code)
        if home is not None and (needed or self._offered is None):
            with contextlib.suppress(*(() if needed else (OmError,))):
                await self._ask(home)
        offered = self._offered or Network(None, resolver_files.resolv_conf(), resolver_files.hosts())
        files = {"resolv.conf": offered.resolv_conf, "hosts": resolver_files.with_own_name(offered.hosts)}
        return TapSpec(self._jobs.records.network(self._id).home_ports, offered.small_windows, files)

    async def attach(self, pod: Pod, home: NodeId | None, needed: bool) -> None:
        """Give a new pod its tunnel to home, idle until `join`; a failure raises `OmError` if that is `needed`."""
        if not self._at_home:
            return
        try:
            await self._connect(pod, home)
        except OmError as error:
            if needed and home is not None:
                cluster = self._context.cluster
                text = f"{self._context.info.name} does not reach the job's network at {cluster.name(home)}"
                raise PodError(f"{text}: {error.text}", error.hint or cluster.opening(home), code=error.code) from error

    async def join(self, pod: Pod, home: NodeId) -> None:
        """Start this pod's network traffic.  Idempotent.  A broken connection is repaired in the background."""
        if not self._at_home:
            return
        self._checked = self._context.now()
        reply = await self._tell(orders.Join(_name(pod)))
        if not (reply.connected or self._mending or self._context.is_lost(home)):
            self._mending = True
            self._context.spawn(self._mend(pod, home))

    def due(self, now: float) -> bool:
        """Return True if it is time to `join` again, which tests whether the tunnel to the job's home still works."""
        return self._checked is not None and now - self._checked > CHECK_S

    async def cut(self, pod: Pod, patience: float) -> None:
        """Stop all traffic to the job before its dump; raises `OmError`."""
        if self._at_home:
            await self._tell(orders.Cut(_name(pod), patience))

    async def leave(self, pod: Pod) -> None:
        """Deliver the last network frames that the job sent, after its dump; raises `OmError`."""
        if self._at_home:
            await self._tell(orders.Leave(_name(pod)))

    async def _mend(self, pod: Pod, home: NodeId) -> None:
        """Reconnect to the home: a relay may have died, or the job may have a new home."""
        try:
            await self._ask(home)
            await self._connect(pod, home)
            self._checked = 0.0
        except (OmError, OSError) as error:
            log.warning("no network job=%s error=%s", self._id[:8], error)
        finally:
            self._mending = False

    async def _ask(self, home: NodeId) -> None:
        offered = await self._context.ask(home, AskNetwork(self._id), Network, ASK_S)
        if home != self._context.me and not _is_valid(offered.door):
            raise RemoteProtocolError("The job's home sent no valid address for its network.")
        self._offered = offered

    async def _connect(self, pod: Pod, home: NodeId | None) -> None:
        """Connect the pod's tunnel to the home in either direction, starting with the one that last worked."""
        endpoint = self._offered.door if self._offered else None
        if endpoint is None or home is None:
            await self._carry(pod, endpoint)
            return
        way = self._jobs.ways.to(home)
        dial, be_called = partial(self._carry, pod, endpoint), partial(self._be_called, pod, endpoint, way)
        first, second = (be_called, dial) if way.closed else (dial, be_called)
        try:
            await first()
        except Refused, PeerUnreachable:
            await second()

    async def _be_called(self, pod: Pod, endpoint: HomeDoor, way: Way) -> None:
        await self._carry(pod, endpoint, dials=False)
        with await way.called(self._id) as connection:
            await self._tell(orders.Knock(_name(pod), endpoint), [connection.fileno()])

    async def _carry(self, pod: Pod, endpoint: HomeDoor | None, dials: bool = True) -> None:
        order = orders.Carry(_name(pod), self._id, endpoint, dials)
        if (await self._tell(order)).known:
            return
        descriptors = await pod.tap()
        try:
            await self._jobs.relays.begin(self._jobs.records.owner(self._id), order, descriptors)
        finally:
            for fd in descriptors:
                os.close(fd)

    async def _tell(self, order: orders.Order, descriptors: Sequence[int] = ()) -> orders.Reply:
        return await self._jobs.relays.tell(uid_of(self._jobs.records.owner(self._id)), order, descriptors)


def _name(pod: Pod) -> str:
    """Return a pod's name in the network relay.  It has the shim's PID, since a dead pod's directory is reused."""
    return f"{pod.directory.parent.name}/{pod.directory.name}/{pod.shim_pid}"


def _is_valid(endpoint: HomeDoor | None) -> bool:
    if endpoint is None:
        return False
    try:
        ipaddress.ip_address(endpoint.host)
    except ValueError:
        return False
    return 0 < endpoint.port < 65536 and (len(endpoint.door), len(endpoint.key)) == (16, 32)
