"""Nodes for the short tier: the real context, registry and journals, without sockets, gossip, CRIU or pods.

A question goes straight to the handler of the other node, as bytes.  A test sets who is off, and what time it is.
"""

import asyncio
import contextlib
import os
import time
from types import SimpleNamespace

from omcore import FULL_VERSION
from omcore.capture import criu_images
from omcore.capture.outsider import streams_at_rest
from omcore.common.paths import Paths
from omcore.config import Config
from omcore.errors import PeerUnreachable
from omcore.handoff.records import End, How, first_record
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import Meta, new_job_id
from omcore.keys.passes import Role
from omcore.pods.control.connection import Counters
from omcore.pods.control.pod import Criu
from omcore.protocol import records
from omcore.protocol.codec import PROTO, pack, unpack
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, HandlerTable
from omcore.runtime.known_nodes import Cluster
from omcore.types import Actor, LoadSample, NodeId, NodeInfo, NodeState, replace
from omcore.users.permissions import Permissions
from tests.support.waiting import until

TOKEN = b"t" * 16
NAMES = ("ash", "birch", "cedar")
GIB = 1 << 30


async def _nothing(*_, **__):
    return None


class Pod:
    """Stands in for a pod.  Its image is the bytes `memory`, and its files are those of the process `root_pid`."""

    is_worker, awaited, told = False, False, ()
    close = retire = record = staticmethod(_nothing)

    def __init__(self, root_pid=0, phase="running"):
        self.root_pid, self.phase, self.counters = root_pid, phase, Counters()
        self.memory = b""
        self.relay = records.plain(streams_at_rest([], [1, 2, 3], None, shared=False))
        self.when_frozen = self.when_rehearsed = _nothing

    async def quick_images(self):
        raise OSError("this pod has no directory for images")

    async def dump(self, images, *_, **__):
        self.phase = "frozen"
        (images / "pages-1.img").write_bytes(self.memory)
        (images / "length.img").write_text(str(len(self.memory)))
        state = {"version": criu_images.RELAY_VERSION, "relay": self.relay}
        with contextlib.ExitStack() as stack:
            stack.callback(os.close, fd := os.open(images, os.O_DIRECTORY))
            criu_images.write_relay(fd, state)
        await self.when_frozen(images)

    async def restore(self, images, *_, **__):
        length = int((images / "length.img").read_text())  # the pages may be a link to a saved job's whole file
        self.memory = (images / "pages-1.img").read_bytes()[:length]
        self.phase = "restored"

    def kill(self):
        self.phase = "ended"


class Copy(LocalCopy):
    """A copy whose pods are stand-ins."""

    def __init__(self, jobs, job):
        super().__init__(jobs, job)
        self.second_look = SimpleNamespace(check=_nothing)

    async def prepare(self, record, *_):
        self.pods[record.pod] = Pod(phase="empty")

    def take_restored(self, record):
        self._jobs.records.write(record)

    async def run_restored(self, record):
        self.beginning, self.machine.record = False, record
        await self.let_go(record.pod, "restored")

    async def let_go(self, epoch, stopped):
        if epoch in self.pods:
            self.pods[epoch].phase = "running"


class _Queue(dict):
    def named(self, name):
        return []


class _Jobs(Jobs):
    def new_copy(self, job, undo=None):
        super().new_copy(job, undo)
        copy = self.copies[job] = Copy(self, job)
        copy.beginning = True
        return copy


class _Events:
    """The rest of the engine, which only forgets dropped copies."""

    def __init__(self, node):
        self._node = node

    def dropped(self, job):
        self._node.jobs.copies.pop(job, None)

    def ended(self, *_):
        return None

    runs = ended


def _idle_components():
    """Return the components that these tests' jobs call.  None of them has anything to do."""
    return SimpleNamespace(
        file_grants=SimpleNamespace(is_fenced=lambda job, journal: True),
        leases=SimpleNamespace(give=lambda job, runner: None),
        reservations=SimpleNamespace(settled=lambda job: None),
        part_runner=SimpleNamespace(clear=_nothing),
        scratch_home=SimpleNamespace(tell=lambda job, told, conflict="": None),
    )


class _Gossip:
    """What every node knows of the others."""

    def __init__(self, nodes):
        self._nodes = nodes
        self.board = SimpleNamespace(age=lambda number, now: None, stale_after_s=-1.0)

    def state(self, number, now):
        return NodeState.LOST if self._nodes.all[number - 1].is_lost else NodeState.UP

    def lost(self, now):
        return [node.info.number for node in self._nodes.all if node.is_lost]

    def view(self, now):
        return [(node.info.number, self.state(node.info.number, now), LoadSample(), 0.0) for node in self._nodes.all]


class _Context(Context):
    def now(self):
        return self.nodes.now

    def role(self, node):
        return Role.WORK


class Node:
    """One node.  `handlers` takes the components under test."""

    def __init__(self, nodes, number, name):
        self._nodes, self.name, self.id = nodes, name, NodeId(str(number) * 64)
        self.info = NodeInfo(self.id, number, name, version=FULL_VERSION, proto=PROTO, serial=1)
        self.is_lost = False  # by the gossip
        self.cut_off = set()  # the nodes whose questions it does not get
        self.handlers = HandlerTable()

    def start(self):
        top = self._nodes.root / self.name
        paths = Paths(top / "state", top / "run", top / "config.toml", top / "data", top / "images", single_use=True)
        for directory in (paths.state, paths.runtime, paths.images):
            directory.mkdir(0o700, parents=True)
        cluster = Cluster(self.info, paths.state)
        cluster.infos = {node.id: node.info for node in self._nodes.all}
        cluster.numbers = {node.info.number: node.id for node in self._nodes.all}
        context = self.context = _Context(
            kind="user",
            config=Config(name=self.name),
            paths=paths,
            state=SimpleNamespace(me=self.id),
            cluster=cluster,
            gossip=_Gossip(self._nodes),
            audit=SimpleNamespace(note=lambda *_, **__: None),
            post=lambda node, message: None,
            answer=self.handlers.to_node,
        )
        context.nodes, context.calls = self._nodes, SimpleNamespace(ask=self._ask)
        context.sample = LoadSample(mem_total_bytes=8 * GIB)
        host = SimpleNamespace(swap_free=lambda: 0, active_cache=lambda: 0, memory_used=lambda: 0)
        self.jobs = _Jobs(context, Permissions(False), host, paths.images, Criu(("criu",), (4, 2)), _Events(self))
        self.jobs.queued, self.jobs.components = _Queue(), _idle_components()

    async def _ask(self, node, question, answer, within_s, name="", foreign=False):
        (other,) = (one for one in self._nodes.all if one.id == node)
        if other is not self and (other.is_lost or self.id in other.cut_off):
            raise PeerUnreachable(f"{name} does not answer.")
        told = await other.handlers.to_node(self.id, unpack(pack(question), type(question)))
        return unpack(pack(told), answer)

    def configure(self, **settings):
        self.context.config = replace(self.context.config, **settings)

    def serve_all_users(self, **settings):
        """Take the rules of the engine for all users.  It still acts with the rights of the test."""
        self.configure(**settings)
        self.jobs.permissions = Permissions(False, self.context.config)
        self.jobs.permissions.system = True

    async def ask(self, node, question):
        """Ask another node's handler, also what this one would not."""
        return await node.handlers.to_node(self.id, question)

    async def request(self, request, uid=0):
        """Return the answer to a front end."""
        return await self.handlers.front_ends[type(request)](Caller(Actor(uid), None), request)

    async def new_job(self, runner=None, root_pid=0, **meta):
        """Return a job of this home that runs."""
        runner, job = runner or self, new_job_id()
        usual = Meta(job, "sim", ("./sim",), user="root", uid=0, cwd="/", started=time.time(), tty=())
        home = self.jobs.new_home(replace(usual, **meta), runner.id, TOKEN)
        home.launched()
        home.streams.heard = self.context.now()
        runner.run(first_record(job, self.id, TOKEN), root_pid)
        await until(lambda: home.durable)
        return home

    def run(self, record, root_pid=0):
        """Return a copy of a job on this node."""
        copy = self.jobs.new_copy(record.job)
        copy.beginning, copy.machine.record = False, record
        copy.pods[record.pod] = Pod(root_pid)
        return copy

    def events(self):
        return [event.text for event in self.context.cluster.events(time.monotonic())]

    async def close(self):
        await self.context.tasks.end()
        for home in self.jobs.homes.values():
            home.close()
        for copy in self.jobs.copies.values():
            await copy.close()


class Nodes:
    """A cluster, and its clock."""

    def __init__(self, root):
        self.root, self.now = root, 1000.0
        self.all = [Node(self, number, name) for number, name in enumerate(NAMES, 1)]
        for node in self.all:
            node.start()

    async def rest(self):
        """Wait until the nodes have done what they began in the background."""
        while tasks := {task for node in self.all for task in node.context.tasks._tasks}:
            await asyncio.wait(tasks)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        for node in self.all:
            await node.close()


async def end(home, how=How.LOST, **fields):
    """Journal the end of a job."""
    home.reopen(replace(home.machine.book, end=how if isinstance(how, End) else End(how, **fields)))
    await until(lambda: home.durable)
