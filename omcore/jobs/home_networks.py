"""The networks of the `--net home` jobs whose home is here: their gateways, their ports, and who may join them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Sequence

from omcore.config import move_ports
from omcore.errors import OmError, Refused, UsageError
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs
from omcore.language.ports import changed_ports
from omcore.pods.home_network import orders, resolver_files
from omcore.pods.home_network.requirements import OLDEST, find_passt, small_buffers
from omcore.protocol.messages import AskNetwork, Network
from omcore.runtime.handlers import Handlers
from omcore.types import Actor, JobId, JobPort, NodeId, replace

log = logging.getLogger(__name__)


class HomeNetworks:
    """Serves jobs' networks.  Runners ask for each new pod and while disconnected, which repairs any loss."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._program: orders.PasstCommands | None = None
        self._settled: set[JobId] = set()  # only their runner has a key
        self._turns: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)  # keeps each relay's orders in order

    def handlers(self) -> Handlers:
        return Handlers(nodes={AskNetwork: self._offer})

    async def open(self, home: HomeJob) -> None:
        """Open the gateway and ports of a job that is about to start, if it uses `--net home`; raises `OmError`."""
        if home.meta.ties.at_home:
            self._program = None  # a better passt may have been installed
            async with self._turns[home.meta.uid]:
                await self._open(home, home.meta.ties.ports)

    async def change_ports(self, job: JobId, words: Sequence[str]) -> str:
        """Add or remove ports of a running job, and return a message for the user.  Raises `OmError`."""
        home = self._jobs.home_of(job)
        name = home.meta.name
        if not home.meta.ties.at_home:
            raise UsageError(
                f"The network of {name} is not routed through its home.", "Start it with: omview run --net home"
            )
        async with self._turns[home.meta.uid]:
            ports = changed_ports(home.meta.ties.ports, words)
            await self._open(home, ports)
            home.write_down(replace(home.meta, ties=replace(home.meta.ties, ports=ports)))
        self._context.changed()
        return f"{name}: " + (", ".join(f"port {port.word}" for port in ports) or "no ports are forwarded")

    def ended(self, home: HomeJob) -> None:
        """Close the network of a job that has ended, or never began."""

        async def close() -> None:
            async with self._turns[home.meta.uid]:
                with contextlib.suppress(OmError):
                    await self._jobs.relays.tell(home.meta.uid, orders.End(home.id))

        if home.meta.ties.at_home:
            self._settled.discard(home.id)
            self._context.spawn(close())

    def tick(self) -> None:
        """Once a second, revoke access to a job's network from the nodes that it has left or did not reach."""
        for job, home in self._jobs.homes.items():
            if home.meta.ties.at_home and job not in self._settled and not (home.end or home.moving or home.launching):
                self._settled.add(job)
                self._context.spawn(self._settle(home))

    async def _settle(self, home: HomeJob) -> None:
        async with self._turns[home.meta.uid]:
            if home.moving or home.end:
                self._settled.discard(home.id)
                return
            try:
                await self._jobs.relays.tell(home.meta.uid, orders.Settle(home.id, home.runner))
                await self._open(home, home.meta.ties.ports)  # a new engine may have another `net_allow`
            except OmError as error:
                log.warning("network not settled job=%s error=%s", home.id[:8], error.text)

    async def _offer(self, sender: NodeId, question: AskNetwork) -> Network:
        home, ticket = self._jobs.home_of(question.job), None
        async with self._turns[home.meta.uid]:
            check_takes_part(home, sender)
            self._settled.discard(home.id)
            await self._open(home, home.meta.ties.ports)
            if sender != self._context.me:
                host, ports = self._context.cluster.host_towards(sender), tuple(move_ports(self._context.config))
                ticket = (await self._jobs.relays.tell(home.meta.uid, orders.Admit(home.id, sender, host, ports))).door
        return Network(ticket, resolver_files.resolv_conf(), resolver_files.hosts(), small_buffers())

    async def _open(self, home: HomeJob, ports: tuple[JobPort, ...]) -> None:
        context, meta = self._context, home.meta
        if home.given_up:
            raise UsageError(f"{meta.name} has ended.")
        self._program = self._program or await asyncio.to_thread(find_passt, context.paths.criu, self._jobs.criu)
        if self._program is None:
            text = f"--net home needs passt of {OLDEST} or later, and {context.info.name} has none."
            fix = "As root: omview doctor --fix" if self._jobs.permissions.system else "omview doctor --fix"
            raise Refused(text, fix)
        account = account_for(self._jobs, context.me, Actor(meta.uid, meta.user), home.id)
        rules = meta.ties.home_ports, context.config.net_allow, resolver_files.name_servers()
        await self._jobs.relays.begin(account, orders.Open(home.id, self._program, ports, *rules))


def check_takes_part(home: HomeJob, node: NodeId) -> None:
    """Raise `Refused` unless this node runs the job, or is an end of its open move."""
    move = home.machine.book.move
    if node not in (home.runner, *((move.source, move.dest) if move else ())):
        raise Refused("That job does not run there.")
