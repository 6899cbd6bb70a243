"""Creates the engine's components in dependency order.  Each gets the context and only the others that it needs."""

from __future__ import annotations

import random
import secrets
from abc import ABC, abstractmethod
from pathlib import Path

from omcore.cluster.discovery.finder import Finder
from omcore.cluster.membership.address_lookup import AddressLookup
from omcore.cluster.membership.cluster_key import ClusterKeyRotation
from omcore.cluster.membership.greeting import Greeting
from omcore.cluster.membership.joining import Joining
from omcore.cluster.membership.keyholder import ClusterSigner
from omcore.cluster.membership.members import Membership
from omcore.cluster.membership.node_key import NodeKeyRenewal
from omcore.cluster.membership.pass_renewal import PassRenewal
from omcore.cluster.membership.peers import Peers
from omcore.cluster.membership.roster_freshness import RosterFreshness
from omcore.cluster.membership.roster_news import RosterNews
from omcore.cluster.membership.signers import Signers
from omcore.cluster.membership.ssh_join import SshJoin
from omcore.cluster.transport.listen_addresses import Listening
from omcore.cluster.transport.zmq_transport import ZmqTransport
from omcore.common.paths import Paths
from omcore.config import Config
from omcore.engine.node.gossip_loop import GossipLoop
from omcore.engine.node.job_manager import JobManager
from omcore.host.criu import Criu
from omcore.host.sensors.host import HostSensor
from omcore.host.sensors.processes import ProcessSensor
from omcore.jobs.attach import Attach
from omcore.keys.guard import Guard
from omcore.keys.passes import Role
from omcore.language.alert_rules import Rule
from omcore.monitor.alerts import Alerting
from omcore.monitor.busiest import BusiestPrograms
from omcore.monitor.decisions import Decisions
from omcore.monitor.diagnostics import Diagnostics
from omcore.monitor.follow import Follow
from omcore.monitor.gauges import Gauging
from omcore.monitor.hardware import Hardware
from omcore.monitor.history import HistoryFile, Recorder
from omcore.monitor.journal import Journal
from omcore.monitor.local import LocalView
from omcore.monitor.move_counts import MoveCounts
from omcore.monitor.news import News
from omcore.monitor.one_process import OneProcess
from omcore.monitor.output import JobOutputs
from omcore.monitor.overview import Overview
from omcore.monitor.processes import ProcessLists
from omcore.monitor.sessions import Sessions
from omcore.moves.adopting.process_requests import ProcessRequests
from omcore.moves.driver.reachability import Reachability
from omcore.moves.driver.to_home import ToHome
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers, HandlerTable
from omcore.scheduling.driver.balancer import Balancing
from omcore.scheduling.driver.drain import Draining
from omcore.scheduling.driver.matrix import Matrix
from omcore.scheduling.driver.node_settings import NodeSettingsStore
from omcore.scheduling.driver.placement import Placement
from omcore.scheduling.driver.rebalance import Rebalancing
from omcore.scheduling.queue.lending import Lending
from omcore.types import (
    NodeId,
    NodeInfo,
)
from omcore.users.permissions import Permissions


class Components(ABC):
    """Creates and connects the engine's components; the subclass `Node` runs them."""

    context: Context
    transport: ZmqTransport
    host: HostSensor
    images: Path  # the directory for images of moving jobs

    def __init__(self, places: Paths, config: Config, kind: str) -> None:
        self.places = places
        self.config = config
        self.kind = kind
        self.criu: Criu | None = None
        self.rng = random.Random(secrets.randbits(64))
        self.recorder, self.past = Recorder(), HistoryFile(places.state)
        self.guard = Guard(lambda node: self.context.role(node), Role.LOOK if config.share == "look" else Role.WORK)
        self.permissions = Permissions(kind == "system", config)
        self.answers = HandlerTable()

    @abstractmethod
    def numbered(self) -> None:
        """Update this node's number, info and dependent components after a roster change."""

    @abstractmethod
    def restart(self) -> None:
        """Schedule a restart of the node."""

    @abstractmethod
    def heard_of_me(self, teller: NodeId, info: NodeInfo) -> None:
        """Handle another node's report about this node."""

    @abstractmethod
    def handlers(self) -> Handlers:
        """Return the node's own request handlers."""

    def make(self, rules: tuple[Rule, ...]) -> None:
        """Create all components; `rules` are the alert rules of config.toml."""
        self._make_membership()
        self.gossip_loop = GossipLoop(self.context, self.transport, self.greeting.greet)
        self.reachability = Reachability(self.context, self.transport)
        self.jobs = JobManager(
            self.context,
            self.permissions,
            self.host,
            self.images,
            self.criu,
            self.reachability,
            place=lambda *wished: self.placement.find(*wished),  # replaced when the node is renumbered
        )
        self.lending = Lending(self.jobs.jobs, self.node_settings, self.jobs.evictions)
        self._make_monitoring(rules)
        self.build_on_number()
        self._register_handlers()

    def _make_membership(self) -> None:
        """Create the components for membership and keys, in dependency order."""
        context, transport, guard = self.context, self.transport, self.guard
        listening = self.listening = Listening(context, transport, lambda: self.membership.changed())
        signers = self.signers = Signers(context)
        news = self.roster_news = RosterNews(context, signers, heed=lambda: self.membership.changed())
        greeting = self.greeting = Greeting(context, head=lambda: self.roster_freshness.head)
        folder = self.places.config.parent
        finder = self.finder = Finder(context.me, context.config, folder, lambda: self.peers.set(), greeting.met)
        self.peers = Peers(context, transport, guard, finder, listening)
        self.roster_freshness = RosterFreshness(context, guard, news, greeting)
        self.cluster_key = ClusterKeyRotation(context, signers, news)
        self.node_key = NodeKeyRenewal(context, transport, listening, signers, news, greeting, self.numbered)
        self.membership = Membership(
            context,
            listening,
            self.peers,
            greeting,
            news,
            self.roster_freshness,
            self.node_key,
            self.numbered,
            self.heard_of_me,
        )
        self.keyholder = ClusterSigner(
            context,
            guard,
            signers,
            news,
            self.roster_freshness,
            self.node_key,
            self.cluster_key,
            counts=lambda: self.jobs.jobs.counts(),
            restart=self.restart,
        )
        self.joining = Joining(
            context, transport, listening, finder, signers, news, greeting, self.keyholder, self.restart
        )
        self.ssh_join = SshJoin(context, listening, signers, news, greeting, self.keyholder, self.restart)
        self.pass_renewal = PassRenewal(context, signers, news)
        self.address_lookup = AddressLookup(context)
        self.node_settings = NodeSettingsStore(context, greeting, self.numbered)

    def _make_monitoring(self, rules: tuple[Rule, ...]) -> None:
        context, jobs = self.context, self.jobs
        self.overview = Overview(context, jobs.jobs, jobs.preflight, jobs.migrator, jobs.takeovers)
        self.rebalance = Rebalancing(context, self.overview, jobs.job_settings)
        self.matrix = Matrix(context, jobs.jobs, self.reachability)
        self.drain = Draining(
            context, jobs.jobs, jobs.home_files, jobs.takeovers, jobs.at_home, self.overview, self.node_settings
        )
        self.sessions = Sessions(context, self.permissions, self.overview, jobs.deputies, jobs.adopting)
        self.move_counts = MoveCounts(jobs.jobs, jobs.migrator)
        self.hardware = Hardware(context, self.host)
        self.journal = Journal(context, self.past, self.recorder, jobs.migrator.moves)
        self.gauging = Gauging(context, jobs.jobs.roots, self.node_settings.tell)
        self.news = News(
            context,
            self.permissions,
            self.journal,
            self.gauging,
            self.sessions.users,
            queue=lambda: (jobs.reservations.reserved(), jobs.queue.waiting()),
        )
        self.busiest = BusiestPrograms(context, self.permissions, self.past, self.recorder, jobs.jobs, self.journal)
        self.diagnostics = Diagnostics(
            context,
            self.transport,
            self.listening,
            self.finder,
            self.guard,
            self.reachability,
        )
        self.decisions = Decisions(context, self.journal, lambda: self.balancer.decisions())
        self.alerts = Alerting(
            context,
            rules,
            jobs.jobs,
            jobs.migrator,
            self.overview,
            self.past,
            follow=lambda *wished: self.lists.follow(*wished),
            best_of=self.rebalance.best_of,
        )

    def _register_handlers(self) -> None:
        """Register the components' handlers; `build_on_number` registers those that it recreates."""
        context, permissions, jobs = self.context, self.permissions, self.jobs
        to_home = ToHome(jobs.jobs, jobs.at_home, jobs.takeovers, self.overview)
        self.attach = Attach(
            jobs.jobs, jobs.queue.run, self.sessions, to_home.home_name, jobs.queue.results.send_output
        )
        self.answers.add(
            self,
            self.membership,
            self.joining,
            self.ssh_join,
            self.keyholder,
            self.address_lookup,
            self.node_settings,
            self.drain,
            self.matrix,
            jobs.jobs.ways,
            self.rebalance,
            self.overview,
            Follow(context, self.overview, self.alerts, self.news, self.journal, self.rebalance.best),
            self.news,
            JobOutputs(jobs.jobs, self.overview),
            LocalView(jobs.jobs, self.overview, self.sessions.stand_ins),
            self.move_counts,
            self.finder,
            OneProcess(context, permissions),
            self.sessions,
            self.hardware,
            self.busiest,
            self.diagnostics,
            self.decisions,
            self.alerts,
            to_home,
            self.attach,
            ProcessRequests(jobs.jobs, jobs.deputies, jobs.adopting, to_home),
            *jobs.parts(),
        )

    def build_on_number(self) -> None:
        """Create, or recreate, the components that depend on this node's number."""
        number = self.context.info.number
        context, jobs = self.context, self.jobs
        self.placement = Placement(context, random.Random(self.rng.getrandbits(64)), jobs.job_settings)
        rng = random.Random(self.rng.getrandbits(64))
        self.balancer = Balancing(
            context,
            rng,
            jobs.jobs,
            jobs.migrator,
            jobs.parting,
            jobs.part_runner,
            jobs.adopting,
            self.overview,
            self.node_settings,
            self.decisions.keep,
        )
        self.processes = ProcessSensor(number, self.gauging.gpus)
        self.lists = ProcessLists(number, self.processes, self.context.post, secrets.randbits(30), self._listed)
        self.lists.everybody = lambda: self.permissions.sight(None).eye
        self.answers.add(self.placement, self.balancer, self.lists)

    def _listed(self) -> dict[int, NodeId]:
        """Return the other nodes whose processes may be listed; none if this node is a read-only member."""
        if self.context.role(self.context.me) is not Role.WORK:
            return {}
        return {number: node for number, node in self.context.cluster.numbers.items() if node != self.context.me}
