"""The components of checkpoints and saved jobs on nodes in memory.  A job's files are those of a real process."""

import asyncio
import contextlib
import os
import shutil
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from omcore.checkpoints.recovery.orders import Orders
from omcore.checkpoints.recovery.supervisor import Supervisor
from omcore.checkpoints.saved.from_file import SavedJobs
from omcore.checkpoints.saved.restoring import FileRestorer
from omcore.checkpoints.saved.saving import FileSaver
from omcore.checkpoints.saved.suspension import Suspensions
from omcore.errors import OmError, Refused
from omcore.host.linux import procfs
from omcore.jobs.job_settings import JobSettings
from omcore.moves.driver.shared_disks import Placement
from omcore.pods.control.pod import UndoLog
from omcore.preflight.needs import Needs
from omcore.protocol.codec import pack
from omcore.protocol.messages import Examined, NeedsChecked
from omcore.protocol.requests import Checkpoint, Restore
from omcore.shim.undo_log import records
from omcore.types import Actor, CheckpointPolicy, Movable
from tests.checkpoints.idle import idle_process
from tests.support.engines.in_memory import Nodes, Pod, end

NEEDS = Needs("sim", "x86_64", uid=0, gid=0, user="root", rss_bytes=0, criu=(4, 2), files=(), directories=())
MEMORY = b"".join(bytes([number]) * 4096 for number in range(16))
LOG = f"{records.PREFIX}-sim"


class Preflight:
    """Finds what the test says: `of_job` about a job that runs here, `of_node` about one that is to come."""

    def __init__(self):
        self.of_job = self.of_node = ()
        self.rss_bytes = len(MEMORY)

    async def examine(self, question, asker):
        return Examined(Movable.YES, self.of_job, pack(NEEDS), self.rss_bytes, load=0.0)

    async def check(self, question, sender):
        return NeedsChecked(self.of_node, room_bytes=0)


class HomeFiles:
    """All nodes share this machine's disks, so no job needs its home's files."""

    def __init__(self):
        self.disks = self

    def owner(self, home):
        return Actor(home.meta.uid, home.meta.user), None

    async def place(self, node, work, actor, account):
        return Placement(proven=True)


class Migrator:
    """No move succeeds."""

    def __init__(self):
        self.asked, self.home_files = [], HomeFiles()

    def running(self, job):
        return False

    async def migrate(self, request, by):
        self.asked.append(request)
        raise Refused("It cannot move.")


class Transfers:
    """Copies the files of a stream; its address is the receiver's directory."""

    def __init__(self):
        self.waiting = {}

    def receiver(self, source, place, size):
        done = self.waiting[str(place)] = asyncio.get_running_loop().create_future()

        async def listen():
            return str(place)

        async def close():
            if not done.done():
                done.set_exception(Refused("No stream came."))

        return SimpleNamespace(secret=b"", listen=listen, connected=lambda: done, sealed=lambda: done, close=close)

    def sender(self, dest, place, address, key, rate):
        async def send_all(names):
            for name in names:
                shutil.copy(place / name, address)
            self.waiting.pop(address).set_result(None)

        return SimpleNamespace(send_all=send_all)


def _equip(node, transfers):
    jobs, settings = node.jobs, JobSettings(node.jobs)
    jobs.transfers, node.preflight, node.migrator = transfers, Preflight(), Migrator()
    supervisor = node.supervisor = Supervisor(jobs, settings, node.preflight, node.migrator)
    node.keeper = supervisor.keeper
    restorer = FileRestorer(jobs, node.preflight)
    saver = FileSaver(jobs, node.preflight, node.migrator, restorer)
    node.best = node  # for a job that resumes
    node.suspensions = Suspensions(
        jobs,
        saver,
        restorer,
        node.migrator,
        lambda on, *_: node.best.id if on == "best" else jobs.context.cluster.find(on),
        supervisor.protect,
    )
    parts = supervisor.keeper, supervisor.saver, supervisor.restorer, Orders(jobs, supervisor)
    node.handlers.add(*parts, SavedJobs(jobs, settings, saver, restorer))


class Scene:
    """ash is the home of one job, whose process works in `work`."""

    def __init__(self, nodes, work, pid):
        self.nodes, self.work, self.pid = nodes, work, pid
        self.ash, self.birch, self.cedar = nodes.all
        transfers = Transfers()
        for node in nodes.all:
            _equip(node, transfers)

    async def start(self, runner=None, **meta):
        self.runner = runner or self.ash
        self.home = await self.ash.new_job(self.runner, self.pid, **meta)
        self.job, self.pod = self.home.id, self.runner.jobs.copies[self.home.id].pod
        self.pod.memory = MEMORY
        return self.home

    async def protect(self, runner=None, **meta):
        """Start a job with checkpoints, by default on birch."""
        await self.start(runner or self.birch, **{"checkpoints": CheckpointPolicy(600.0)} | meta)
        self.protected = self.ash.supervisor.of(self.home)

    async def checkpoint(self):
        return (await self.ash.request(Checkpoint(self.job))).text

    async def lose(self, **fields):
        """The job's runner reboots, and tells its home."""
        await self.runner.keeper.discard(self.runner.jobs.copies[self.job])
        await end(self.home, **fields)
        await self.protected.tell()

    async def lost_job(self, runner=None, **meta):
        """Start a job, take a checkpoint, and lose it."""
        await self.protect(runner, **meta)
        await self.checkpoint()
        await self.lose()

    def lose_undo_log(self):
        shutil.rmtree(self.nodes.root / LOG)

    async def restore(self, at=None, **options):
        return await (at or self.ash).request(Restore(self.job, **options))

    def running(self, job=None):
        """Return the memory of each running copy of the job, by the name of its node."""
        pods = {node.name: node.jobs.running_pod(job or self.job) for node in self.nodes.all}
        return {name: pod.memory for name, pod in pods.items() if pod}

    def kept(self):
        """Return the numbers of the checkpoints on each node that has some."""
        stores = {node.name: node.keeper.store.of(self.job) for node in self.nodes.all}
        return {name: sorted(number for _, number in entries) for name, entries in stores.items() if entries}


async def _rehearse(jobs, copy, images, epoch):
    await copy.pod.when_rehearsed(images)


def _recorder(root):
    """Return a `Pod.record` that keeps the undo log of a job which changes no file."""

    async def record(pod, serial, room, within=""):
        (directory := Path(within or root) / LOG).mkdir(parents=True, exist_ok=True)
        before = records.segments_in(str(directory))[-1:]
        segment = (*(serial or (0, before[0][1] + 1 if before else 1)), 0)
        (store := directory / records.name_of(segment)).mkdir(exist_ok=True)
        begins = records.Record(records.BEGINS, other=records.name_of(before[0]) if before else "")
        (store / records.RECORDS).write_bytes(begins.encode())
        return UndoLog(os.fsencode(directory), segment, room)

    return record


@contextlib.asynccontextmanager
async def scene_in(root):
    with (
        tempfile.TemporaryDirectory(dir=root.parent) as work,  # in `root`, the nodes' files would count as the job's
        idle_process(work) as process,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(procfs, "pids", lambda: [process.pid])
        patch.setattr("omcore.checkpoints.saved.tmp_files.choose", lambda job: ([], 0))
        patch.setattr("omcore.checkpoints.recovery.archive.SPARE_BYTES", 0)  # a container's /dev/shm is that small
        patch.setattr("omcore.checkpoints.recovery.trial._rehearse", _rehearse)
        patch.setattr(Pod, "record", _recorder(root))
        async with Nodes(root) as nodes:
            yield Scene(nodes, Path(work), process.pid)


async def refusal(work):
    """Return the text and hint of the error that `work` raises."""
    with pytest.raises(OmError) as raised:
        await work
    return f"{raised.value.text} {raised.value.hint}".strip()
