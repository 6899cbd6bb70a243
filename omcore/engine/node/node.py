"""The engine as a node of the cluster.  Connects the pure state machines to I/O.

One asyncio loop runs tasks that receive packets, tick once a second and gossip.  The components are created
in dependency order, and each gets the context and only the others that it needs.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import platform
import random
import secrets
import socket
import time
from pathlib import Path
from typing import Any

from omcore import FULL_VERSION
from omcore.cluster.discovery.finder import Finder
from omcore.cluster.discovery.map_file import find_map
from omcore.cluster.membership.address_lookup import AddressLookup
from omcore.cluster.membership.cluster_key import ClusterKeyRotation
from omcore.cluster.membership.copied_state import lock_state, refuse_copy, unlock_state
from omcore.cluster.membership.duplicate_key import DuplicateDetector, Twin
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
from omcore.cluster.transport.base import Failure
from omcore.cluster.transport.listen_addresses import Listening
from omcore.cluster.transport.zmq_transport import ZmqTransport
from omcore.common import file_server
from omcore.common.audit import Audit
from omcore.common.paths import RUNTIME_MODE, Paths, claim_images, make_images, make_private, make_public
from omcore.common.text import clean
from omcore.config import Config, open_ports
from omcore.engine.node import stalls
from omcore.engine.node.control_requests import FrontEnds
from omcore.engine.node.deputy_server import DeputyServer
from omcore.engine.node.gossip_loop import GossipLoop
from omcore.engine.node.gossip_settings import gossip_config
from omcore.engine.node.job_manager import JobManager
from omcore.engine.node.job_sockets import JobSockets
from omcore.engine.node.packets import Packets
from omcore.engine.node.pod_rights import PodRights
from omcore.forwarding import fuse, holdings
from omcore.gossip.gossip import Gossip
from omcore.host.criu import Criu, find_criu, stamp
from omcore.host.linux.net.firewall import firewall_here
from omcore.host.processor.cpuid import this_kind
from omcore.host.sensors.gpus import cuda_devices, kinds_of
from omcore.host.sensors.host import HostSensor
from omcore.host.sensors.process_scan import ProcessSensor
from omcore.host.sensors.speed import known_speed
from omcore.jobs.attach import Attach
from omcore.jobs.rename_node import rename_node
from omcore.keys import own_key
from omcore.keys.guard import Guard, MessageVerdict
from omcore.keys.keys import NODE_KEY
from omcore.keys.node_directory import State, open_state
from omcore.keys.passes import Role
from omcore.language.alert_rules import Rule
from omcore.language.node_names import usable_name
from omcore.monitor.alerts import Alerting, configured_rules
from omcore.monitor.busiest import BusiestPrograms
from omcore.monitor.cluster_journal import ClusterJournal
from omcore.monitor.decisions import Decisions
from omcore.monitor.diagnostics import Diagnostics
from omcore.monitor.ends import Ends
from omcore.monitor.follow import Follow
from omcore.monitor.gauges import Gauging
from omcore.monitor.hardware import Hardware
from omcore.monitor.history import Figures, HistoryFile, MinuteRecorder
from omcore.monitor.kept_output import JobOutputs
from omcore.monitor.local import LocalView
from omcore.monitor.metrics import MetricsServer
from omcore.monitor.move_counts import MoveCounts
from omcore.monitor.named_jobs import NamedJobs
from omcore.monitor.news import NewsPoller
from omcore.monitor.one_process import OneProcess
from omcore.monitor.overview import Overview
from omcore.monitor.process_lists import ProcessLists
from omcore.monitor.sessions import Sessions
from omcore.moves.adopting.process_requests import ProcessRequests
from omcore.moves.driver.reachability import Reachability
from omcore.moves.driver.to_home import ToHome
from omcore.pods.control import crowd_group
from omcore.protocol import messages, requests
from omcore.protocol.codec import PROTO
from omcore.protocol.messages import PEER
from omcore.runtime.audit_trail import AuditTrail
from omcore.runtime.context import Context
from omcore.runtime.control_socket import ControlServer
from omcore.runtime.handlers import Handlers, HandlerTable
from omcore.runtime.known_nodes import MAX_ADDRESSES, Cluster
from omcore.runtime.receipts import Receipts
from omcore.runtime.rpc import Calls
from omcore.runtime.tasks import logging_errors, tick_each
from omcore.scheduling.driver.balancer import Balancing
from omcore.scheduling.driver.crowding import Crowding
from omcore.scheduling.driver.drain import Draining
from omcore.scheduling.driver.matrix import Matrix
from omcore.scheduling.driver.node_settings import NodeSettingsStore
from omcore.scheduling.driver.placement import Placement
from omcore.scheduling.driver.rebalance import Rebalancing
from omcore.scheduling.queue.lending import Lending
from omcore.types import (
    Drop,
    LoadSample,
    NodeId,
    NodeInfo,
    NodeSettings,
    NodeState,
    replace,
)
from omcore.users.permissions import Permissions

log = logging.getLogger(__name__)

RESTART_S = 0.1  # lets pending answers go out
NO_CRIU = "no CRIU here: jobs start but cannot move. omview doctor --fix gets it"
NO_SETTINGS = NodeSettings()
CRIU_S = 5.0  # interval of looking for a new or updated CRIU
TWIN = "another engine uses this node's key: on a copied disk, remove the state directory before the first start"
DROPS = {
    MessageVerdict.UNKNOWN: Drop.MALFORMED,
    MessageVerdict.MALFORMED: Drop.MALFORMED,
    MessageVerdict.RATE: Drop.TOO_MANY,
}
"""How `omview net` counts the guard's verdicts; all others count as "not allowed"."""
IDLE_TASKS = 0.5
IDLE_PERIOD_S = 4
"""A node with many sleeping jobs and fewer runnable tasks than this measures and tends them only this often."""


class Node:
    """One engine.  `start`, then wait for `stopping`, then `close`."""

    context: Context
    transport: ZmqTransport
    host: HostSensor
    images: Path  # the directory for images of moving jobs

    def __init__(self, places: Paths, config: Config, kind: str) -> None:
        self.places = places
        self.config = config
        self.kind = kind
        self.criu: Criu | None = None
        self._pod_rights = PodRights()
        self.rng = random.Random(secrets.randbits(64))
        self.recorder = MinuteRecorder()
        self.past = HistoryFile(places.state)
        self.guard = Guard(lambda node: self.context.role(node), Role.LOOK if config.share == "look" else Role.WORK)
        self.permissions = Permissions(kind == "system", config)
        self.answers = HandlerTable()
        self.stopping = asyncio.Event()
        self.restarting = False
        self.duplicate_key = DuplicateDetector()
        self.guard.on_drop = lambda node, why: self.transport.dropped(node, DROPS.get(why, Drop.NOT_ALLOWED))
        self.guard.on_cut = self._cut_off
        self.speed = 1.0  # of a core, as measured
        self._skipped = 0  # seconds since an idle node last measured
        self._watching = contextlib.ExitStack()

    # -- creating the components

    def _make_components(self, rules: tuple[Rule, ...]) -> None:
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
        context = self.context
        transport = self.transport
        guard = self.guard
        listening = self.listening = Listening(context, transport, lambda: self.membership.changed())
        signers = self.signers = Signers(context)
        news = self.roster_news = RosterNews(context, signers, heed=lambda: self.membership.changed())
        greeting = self.greeting = Greeting(context, head=lambda: self.roster_freshness.head)
        folder = self.places.config.parent
        finder = self.finder = Finder(context.me, context.config, folder, lambda: self.peers.set(), greeting.met)
        self.peers = Peers(context, transport, guard, finder, listening)
        self.roster_freshness = RosterFreshness(context, guard, news, greeting)
        self.cluster_key = ClusterKeyRotation(context, signers, news)
        self.node_key = NodeKeyRenewal(
            context, transport, listening, signers, news=news, greeting=greeting, numbered=self.numbered
        )
        self.membership = Membership(
            context,
            listening,
            self.peers,
            greeting,
            news=news,
            freshness=self.roster_freshness,
            node_key=self.node_key,
            numbered=self.numbered,
            heard_of_me=self.heard_of_me,
        )
        self.keyholder = ClusterSigner(
            context,
            guard,
            signers,
            news,
            freshness=self.roster_freshness,
            node_key=self.node_key,
            cluster_key=self.cluster_key,
            counts=lambda: self.jobs.jobs.counts(),
            restart=self.restart,
        )
        self.node_settings = NodeSettingsStore(context, greeting, self.numbered)
        joined = self.node_settings.joined
        self.joining = Joining(
            context,
            transport,
            listening,
            finder,
            signers=signers,
            news=news,
            greeting=greeting,
            keyholder=self.keyholder,
            restart=self.restart,
            joined=joined,
        )
        self.ssh_join = SshJoin(
            context,
            listening,
            signers,
            news,
            greeting=greeting,
            keyholder=self.keyholder,
            restart=self.restart,
            joined=joined,
        )
        self.pass_renewal = PassRenewal(context, signers, news)
        self.address_lookup = AddressLookup(context)

    def _make_monitoring(self, rules: tuple[Rule, ...]) -> None:
        context = self.context
        jobs = self.jobs
        self.overview = Overview(context, jobs.jobs, jobs.preflight, jobs.migrator, jobs.takeovers)
        self.rebalance = Rebalancing(context, self.overview, jobs.job_settings)
        self.matrix = Matrix(context, jobs.jobs, self.reachability, jobs.home_files.disks)
        self.drain = Draining(
            context,
            jobs.jobs,
            jobs.home_files,
            jobs.takeovers,
            at_home=jobs.at_home,
            overview=self.overview,
            settings=self.node_settings,
            recovery=jobs.recovery,
        )
        self.sessions = Sessions(context, self.permissions, self.overview, jobs.deputies, jobs.adopting)
        self.ends = Ends(jobs.jobs)
        self.move_counts = MoveCounts(jobs.jobs, jobs.migrator)
        self.hardware = Hardware(context, self.host)
        self.journal = ClusterJournal(context, self.past, self.recorder, jobs.migrator.moves)
        self.gauging = Gauging(context, jobs.jobs.roots, self.node_settings.tell)
        self.news = NewsPoller(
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
        context = self.context
        permissions = self.permissions
        jobs = self.jobs
        to_home = ToHome(
            jobs.jobs,
            jobs.at_home,
            jobs.takeovers,
            self.overview,
            recall=jobs.queue.old.recall,
            kept_elsewhere=jobs.queue.results.elsewhere,
        )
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
            NamedJobs(jobs.jobs, self.overview, jobs.queue.results.view_of),
            self.news,
            JobOutputs(jobs.jobs, self.overview, jobs.queue.results),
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
        context = self.context
        jobs = self.jobs
        self.placement = Placement(context, random.Random(self.rng.getrandbits(64)), jobs.job_settings)
        rng = random.Random(self.rng.getrandbits(64))
        self.balancer = Balancing(
            context,
            rng,
            jobs=jobs.jobs,
            migrator=jobs.migrator,
            parts=jobs.parting,
            runner=jobs.part_runner,
            adoptions=jobs.adopting,
            overview=self.overview,
            settings=self.node_settings,
            settled=self.decisions.keep,
            promised_bytes=jobs.reservations.promised_bytes,
            reach=jobs.queue.reach,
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

    # -- lifecycle

    async def start(self) -> None:
        """Open state, sockets and sensors; find the jobs that kept running.  Raises `OmError`."""
        # Validate the configuration before starting anything.
        find_map(self.config, self.places.config.parent)
        rules = configured_rules(self.config)
        self._lock()
        self.places = claim_images(self.places)
        await asyncio.to_thread(self._renew)
        self.context = await self._make_context()
        self.speed = await asyncio.to_thread(known_speed, self.places.state)
        self.images = make_images(self.places, self.permissions.system)
        self.transport = ZmqTransport(self.state.key)
        self.transport.on_failed = self._unreachable
        await self.transport.start()
        self.host = HostSensor()
        self._make_components(rules)
        crowd_group.remove()
        self._crowding = Crowding(self.jobs.jobs)
        self.packets = Packets(
            self.context,
            self.transport,
            self.guard,
            gossip=self.gossip_loop,
            jobs=self.jobs.jobs,
            joins=self.joining.joins,
            dispatch=self._dispatch,
        )
        self.cluster.on_address = self.membership.addressed
        self.journal.start()
        self.cluster.on_event = self.journal.note
        self.gauging.tick(self.now())
        self.pass_renewal.start()
        self.roster_freshness.start()
        self.roster_news.warn()
        await self.membership.changed()
        self._sense()
        await self.jobs.start()
        await self.ends.start()
        front_ends = FrontEnds(self.context, self.permissions, self.answers)
        self.control = ControlServer(
            self.places.socket, front_ends.handle, self.permissions.system, self.context.audit.hung_up, self.context.cpu
        )
        await self.control.start()
        self.job_sockets = JobSockets(self.jobs.jobs, self.control)
        self.jobs.on_runs = self.job_sockets.follow
        self.job_sockets.tick(self.now())
        self.deputies = DeputyServer(self.jobs.jobs, self.jobs.deputies, self.jobs.parting.watch, self.attach)
        await self.deputies.start()
        self.gossip_loop.perform(self.gossip.arrive(self.now()))  # before any answer: a node that answers is not lost
        for work in (
            self.packets.receive(),
            self._tick(),
            self.gossip_loop.run(),
            self.listening.follow(),
            self.drain.take_up(),
            *self.finder.work(),
        ):
            self.context.spawn(work)
        self.context.spawn(self._follow_criu())
        self.context.spawn(self._pod_rights.follow(self._rights_changed))
        if self.config.metrics:
            self.context.spawn(MetricsServer(self.context, self.news).run())
        self._watching.enter_context(file_server.watching(stalls.places_on_servers(self.places)))
        log.info("started name=%s number=%d kind=%s", self.info.name, self.info.number, self.kind)

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.Stop: lambda _, __: self.stopping.set()})

    async def _make_context(self) -> Context:
        """Load the stored state, and create the context that all components share."""
        places = self.places
        config = self.config
        first = not (places.state / NODE_KEY).exists()
        state = await asyncio.to_thread(open_state, places.state, time.time())
        await refuse_copy(state)
        self.criu = await asyncio.to_thread(self._find_criu)
        self._criu_stamp = await asyncio.to_thread(stamp, self.criu, places.criu)
        info = own_info(state, config, self.criu, int(time.time()), system=self.permissions.system)
        await asyncio.to_thread(self._pod_rights.look)
        info = replace(info, forbids_pods=self._pod_rights.forbidden)
        self.duplicate_key.said(info.serial)
        cluster = Cluster(info, places.state)
        audit = AuditTrail(state, cluster, Audit(places.state))
        if first:
            audit.note("key made", key=audit.key(state.me))
        await asyncio.to_thread(audit.rights, config)
        gossip = self._new_gossip(info.number)
        receipts = await asyncio.to_thread(Receipts, places.runtime / "receipts", self._answer)
        context = Context(
            self.kind,
            config,
            paths=places,
            state=state,
            cluster=cluster,
            gossip=gossip,
            audit=audit,
            post=self._post,
            answer=receipts.answer,
        )
        if self.criu is None:
            context.warnings = (NO_CRIU,)
        if config.name not in ("", info.name):
            context.warnings += (f"{config.name} cannot be a node's name, so this one is called {info.name}",)
        context.warnings = self._pod_rights.warnings(context.warnings)
        return context

    def _rights_changed(self) -> None:
        self.context.warnings = self._pod_rights.warnings(self.context.warnings)
        self.node_settings.tell()
        self.context.changed()

    def _find_criu(self) -> Criu | None:
        return find_criu(None, self.places.criu if self.permissions.system else None)

    async def _follow_criu(self) -> None:
        """Take up a CRIU that is installed or updated, also for running jobs: images must carry their true version."""
        known = self._criu_stamp
        while True:
            await asyncio.sleep(CRIU_S)
            with contextlib.suppress(file_server.Stalled):
                now = file_server.bounded(stamp)(self.criu, self.places.criu)
                if (self.criu is None or now != known) and (found := await asyncio.to_thread(self._find_criu)):
                    self.criu = found
                    known = now
                    log.info("criu found version=%s", found.version)
                    self.context.warnings = tuple(text for text in self.context.warnings if text != NO_CRIU)
                    self.jobs.equip(found)
                    self.node_settings.tell()
                    self.context.changed()

    def _lock(self) -> None:
        """Lock the state directory, because two engines must never load the same key."""
        make_private(self.places.state)
        if self.permissions.system:
            make_public(self.places.runtime, RUNTIME_MODE)
        else:
            make_private(self.places.runtime)
        self._lock_fd = lock_state(self.places.state)

    def _renew(self) -> None:
        """Complete a pending leave, join or key rotation, which may change this node's name or key."""
        state = self.places.state
        own_key.take_signed(state)
        for pending, finish in ((own_key.pending, own_key.finish), (own_key.renamed, own_key.drop_name)):
            names = pending(state)
            if names is not None:
                make_images(self.places, self.permissions.system)  # it may hold the records, so check it first
                rename_node(self.places, *names)
                finish(state)

    def restart(self) -> None:
        """Schedule a restart: set `restarting` now, and `stopping` once pending answers have gone out."""
        self.restarting = True
        asyncio.get_running_loop().call_later(RESTART_S, self.stopping.set)

    async def close(self) -> None:
        """Stop the engine and announce that to its peers; shims and jobs keep running."""
        await file_server.answers(math.inf)  # closing writes files; keep gossiping until that is possible
        self._watching.close()
        self.jobs.queue.stop()
        await self.jobs.starting.settle()
        await self.jobs.witness.step_down()
        self.jobs.on_runs = None
        self.job_sockets.close()
        await self.control.close()
        await self.deputies.close()
        await self.ends.close()
        await self.context.tasks.end()
        self.calls.close()
        await self.jobs.close()
        self.permissions.close()
        await self.gossip_loop.say_goodbye()
        await asyncio.to_thread(self.past.write, *self.recorder.rest())
        self.past.close()
        await self.journal.close()
        if self.guard.sure:
            self.roster_freshness.mark()
        await self.transport.close()
        self.jobs.records.tidy()
        self.host.close()
        crowd_group.remove()
        unlock_state(self._lock_fd)
        log.info("stopped")

    # -- shortcuts for code that inspects an engine

    @property
    def me(self) -> NodeId:
        return self.context.me

    @property
    def info(self) -> NodeInfo:
        return self.context.info

    @property
    def state(self) -> State:
        return self.context.state

    @property
    def cluster(self) -> Cluster:
        return self.context.cluster

    @property
    def gossip(self) -> Gossip:
        return self.context.gossip

    @property
    def calls(self) -> Calls:
        return self.context.calls

    @property
    def sample(self) -> LoadSample:
        return self.context.sample

    def now(self) -> float:
        return self.context.now()

    def post(self, node: NodeId, message: object) -> None:
        self.context.post(node, message)

    # -- who we are and who the others are

    def numbered(self) -> None:
        """Update this node's number, info and dependent components after a roster change."""
        context = self.context
        old = self.context.info
        serial = max(old.serial + 1, int(time.time()))
        settings = self.node_settings.told
        addresses = self.listening.addresses
        info = own_info(
            context.state,
            context.config,
            self.criu,
            serial=serial,
            settings=settings,
            addresses=addresses,
            system=self.permissions.system,
        )
        cards = cuda_devices(context.config.queue_gpus, context.gpu_users)
        info = replace(info, queue_gpus=len(cards), gpu_kinds=kinds_of(cards, context.gpu_names))
        info = replace(info, forbids_pods=self._pod_rights.forbidden)
        self.duplicate_key.said(serial)
        context.cluster.update_me(info)
        if info.number != old.number:
            context.gossip = self._new_gossip(info.number)
            self.build_on_number()

    def _new_gossip(self, number: int) -> Gossip:
        return Gossip(number, gossip_config(self.config.gossip), self.rng, int(time.time()))

    # -- packets

    def _post(self, node: NodeId, message: object) -> None:
        """Send a message to a node, possibly this one, without a guarantee of delivery."""
        if node == self.me:
            asyncio.get_running_loop().call_soon(self._dispatch, node, message)
        else:
            self.transport.send(node, PEER.encode(message))

    def heard_of_me(self, teller: NodeId, info: NodeInfo) -> None:
        """Check a report about this node for a second engine with our key.  Both warn, and the later one stops."""
        twin = self.duplicate_key.judge(teller, info)
        if twin is Twin.NONE or self.stopping.is_set():
            return
        where = clean(", ".join(info.addresses[:4]), 200)
        text = f"another engine uses this node's key, at {where}: was its disk copied?"
        if TWIN not in self.context.warnings:
            self.context.warnings += (TWIN,)
            self.cluster.event("error", self.info.name, text)
            self.context.audit.note(
                "key twice", key=self.context.audit.key(self.me), address=where, stops=twin is Twin.EARLIER
            )
            log.error("key twice address=%s", where)
        if twin is Twin.EARLIER:
            self.stopping.set()

    def _cut_off(self, node: NodeId) -> None:
        self.cluster.event("error", self.cluster.name(node), "sent too many invalid messages: cut off for a minute")
        self.context.audit.note(
            "limit", node=self.cluster.name(node), key=self.context.audit.key(node), what="cut off for a minute"
        )
        self.peers.set()

    def _dispatch(self, sender: NodeId, message: Any) -> None:
        match message:
            case messages.Call() | messages.Answer():
                self.calls.received(sender, message)
            case messages.Hello():
                self.membership.hello(sender, message)
            case messages.WatchProcesses():
                if self.lists.watched_by(sender, message, self.now()):
                    self.context.spawn(self.lists.begin(sender, self.now()))
            case messages.Processes():
                self.lists.page(sender, message)
            case messages.DeputyBytes(front_end=True):
                self.job_sockets.received(sender, message)
            case messages.DeputyBytes(to_home=True):
                self.deputies.tunnelled(sender, message)
            case messages.DeputyBytes():
                self.jobs.part_runner.listeners.tunnels.received(sender, message)
            case _:
                with contextlib.suppress(file_server.Stalled):  # its sender repeats it
                    self.jobs.received(sender, message)

    def _unreachable(self, failure: Failure) -> None:
        self.signers.refusing[failure.node] = failure.refused
        if failure.refused:
            self.node_key.refused()
        self.gossip_loop.failed(failure.node)

    # -- once a second

    async def _tick(self) -> None:
        loop = asyncio.get_running_loop()
        due = loop.time()
        while True:
            due = max(due + 1.0, loop.time())
            await asyncio.sleep(due - loop.time())
            with logging_errors("tick"):
                await self._second(loop.time())

    async def _second(self, now: float) -> None:
        """Do the engine's once-a-second work."""
        tick_each(
            lambda: self.context.cpu.tick(now),
            self._sense_if_due,
            lambda: self._note_loads(now),
            lambda: self._record(now),
            lambda: self.deputies.tunnels.tick(now),
            lambda: self.job_sockets.tick(now),
            lambda: self.peers.tick(now),
            lambda: self.greeting.tick(now),
            self.roster_news.tick,
            lambda: self.address_lookup.tick(now),
            lambda: stalls.tick(self.context),
            self._audit_refusals,
            self.node_settings.tick,
        )
        if not (file_server.stalled() or file_server.expired()):  # these read the cluster key
            tick_each(lambda: self.roster_freshness.tick(now), lambda: self.pass_renewal.tick(now))
        with logging_errors("tick"):
            await self._crowding.tick(self.node_settings.balances, now)
        tick_each(
            self.lending.tick,
            lambda: self.balancer.tick(now),
            lambda: self.alerts.tick(now),
            lambda: self.sessions.tick(now),
            lambda: self.hardware.tick(now),
            lambda: self.news.tick(now),
            lambda: self.move_counts.tick(now),
            self.ends.tick,
        )
        if not self._skipped:
            tick_each(lambda: self.jobs.tick(now), lambda: self.processes.mark(self.jobs.jobs.roots()))
        await self.lists.tick(now)

    def _sense_if_due(self) -> None:
        idle = self.jobs.asleep and self.host.raw_load * self.host.limits.cores < IDLE_TASKS
        self._skipped = (self._skipped + 1) % IDLE_PERIOD_S if idle else 0
        if self._skipped:
            self.gossip.refresh(self.sample, self.now())
        else:
            self._sense()

    def _note_loads(self, now: float) -> None:
        heard = [
            (number, None if state is NodeState.LOST else sample) for number, state, sample, _ in self.gossip.view(now)
        ]
        self.cluster.record((number, sample.load if sample else None) for number, sample in heard)
        numbers = self.cluster.numbers
        self.context.speeds = {
            numbers[number]: sample.speed for number, sample in heard if sample and number in numbers
        }

    def _audit_refusals(self) -> None:
        for refusal in self.transport.refusals():
            self.context.audit.refused(refusal.key, refusal.address)
        self.context.audit.dropped(self.guard.dropped)

    def _record(self, now: float) -> None:
        """Record metrics for the long-term charts; each full minute is written in the background."""
        gpus = {self.cluster.number(node): gauges.gpu_percent for node, gauges in self.context.gauges.items()}
        board = self.gossip.view(now)
        gpus |= {number: sample.gpu.busy_percent for number, _, sample, _ in board if sample and sample.gpu}
        figures = [
            Figures(
                node=number,
                load=sample.load if sample and state is not NodeState.LOST else None,
                cpu_percent=sample.cpu_percent if sample else 0.0,
                mem_percent=100.0 * sample.mem_used_bytes / sample.mem_total_bytes
                if sample and sample.mem_total_bytes
                else 0.0,
                jobs=sample.jobs_here if sample else 0,
                guests=sample.jobs_guest if sample else 0,
                gpu_percent=gpus.get(number) if state is not NodeState.LOST else None,
            )
            for number, state, sample, _ in board
        ]
        over = self.recorder.add(time.time(), figures)
        if over is not None:
            self.context.spawn(self.busiest.keep(*over))

    def _sense(self) -> None:
        now = self.now()
        own, guests = self.jobs.jobs.held_roots()
        here = len(own)
        guest = len(guests)
        away = self.jobs.jobs.away()
        sample = self.host.sample(now, own, guests)
        speed = self.context.settings.speed or self.speed
        gpu = gauges.gpu if (gauges := self.gauging.latest) else None
        self.context.sample = replace(sample, speed=speed, gpu=gpu, jobs_here=here, jobs_guest=guest, jobs_away=away)
        self.gossip.refresh(self.sample, now)

    # -- answers to other nodes

    async def _answer(self, sender: NodeId, question: Any) -> object:
        with self.context.audit.order(sender, question):
            async with stalls.answering(self.context, question):
                return await self.answers.to_node(sender, question)


def own_info(
    state: State,
    config: Config,
    criu: Criu | None,
    serial: int,
    settings: NodeSettings = NO_SETTINGS,
    addresses: tuple[str, ...] = (),
    system: bool = False,
) -> NodeInfo:
    """Return the info that this node announces.  A `system` engine cannot tell if each user may open /dev/fuse."""
    entry = state.roster.entry(state.me)
    return NodeInfo(
        id=state.me,
        number=entry.number if entry else 1,
        name=usable_name(config.name or socket.gethostname().split(".")[0] or "node"),
        addresses=addresses[:MAX_ADDRESSES],
        version=FULL_VERSION,
        proto=PROTO,
        criu=criu.version if criu else (),
        kernel=platform.release(),
        arch=platform.machine(),
        serial=serial,
        settings=settings,
        ports=open_ports(config, addresses),
        firewall=firewall_here(),
        queue_gpus=len(cards := cuda_devices(config.queue_gpus)),
        gpu_kinds=kinds_of(cards, ()),
        live_tmp=not system and platform.machine() == holdings.MACHINE and fuse.may_mount(),
        processor=str(this_kind() or ""),
    )
