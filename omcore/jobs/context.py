"""What each job of a node works with: the engine's context, what is written down of jobs, and their helpers.

A job knows no other job, nor who moves it, adopts it or takes it over: what concerns them it reports to `JobEvents`.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from omcore.common.paths import is_tmpfs
from omcore.engine.runtime.context import Context
from omcore.host.criu import Criu
from omcore.host.sensors.host import HostSensor
from omcore.host.users.permissions import Permissions
from omcore.jobs.addresses import Addresses
from omcore.jobs.criu_logs import CriuLogs
from omcore.jobs.freeze_slots import FreezeSlots
from omcore.jobs.grants import Grants
from omcore.jobs.image_cleanup import ImageCleanup
from omcore.jobs.known_settings import KnownSettings
from omcore.jobs.store import HomeStore, PodFiles, RecordStore, incarnation
from omcore.jobs.usage import UsageMeter
from omcore.moves.preflight.compatibility import this_machine
from omcore.moves.state_machine.messages import Message, Prepare
from omcore.moves.state_machine.outputs import ClaimFailed
from omcore.moves.state_machine.records import Epoch, Journal, Record
from omcore.moves.transfer.ways import Ways
from omcore.moves.transfer.workers import ForkServer
from omcore.pods.control.pod import Scratch
from omcore.pods.control.spawn import PodForkServer
from omcore.pods.home_network.relays import Relays
from omcore.types import Account, Actor, HomeDoor, JobId, Machine, NodeId


class JobEvents(Protocol):
    """What a job reports to the rest of its engine, and asks of it; `engine/job_manager.py` answers."""

    # of a job whose home is here

    def moved(self, job: JobId, by_itself: bool, cpu_s: float) -> None:
        """Note a finished move, and the CPU time that the job has used so far."""
        ...

    def tell_settings(self, job: JobId) -> None:
        """Send the job's settings to its runner."""
        ...

    def ended(self, job: JobId) -> None:
        """Release what was kept for a job that has ended."""
        ...

    # of a copy on this node

    def account_for(self, home: NodeId, actor: Actor | None, job: JobId) -> Account | None:
        """As whom the job of this user runs here; None: as the engine.  Raises `Refused`."""
        ...

    def first_number(self) -> int:
        """Where the processes of a new job begin to count, apart from those of all others here and elsewhere."""
        ...

    def reserve(self, prepare: Prepare) -> None:
        """Keep room for a guest on its way; raises `Refused`."""
        ...

    def home_door(self, job: JobId, token: bytes) -> HomeDoor:
        """The way to its home's files that a move names; raises `Refused`."""
        ...

    async def unpack(self, parcel: bytes, account: Account | None) -> PodFiles:
        """Files that came along, as a move names them; raises `Refused`."""
        ...

    def scratch(self, job: JobId, terms: Scratch | None) -> Scratch | None:
        """How its files in /tmp and its like leave, as home says and this node sees."""
        ...

    async def clear_pod(self, job: JobId) -> None:
        """Prepare the job's pod for a dump: no process may be leaving it, and no deputy be connected."""
        ...

    async def bring_home(self, job: JobId, epoch: Epoch) -> None:
        """Send the scratch files of an ended job home; return when they are there."""
        ...

    def kept_both(self, job: JobId, told: tuple[str, ...]) -> None:
        """Tell people of scratch files of which two versions were kept."""
        ...

    def stream_broke(self, source: NodeId) -> None:
        """The images of a guest did not come: that node may not get through to this one."""
        ...

    def runs(self, job: JobId) -> None:
        """Note that the job runs on this node now."""
        ...

    def left(self, job: JobId) -> None:
        """Note that the job takes no room on this node any more."""
        ...

    def may_hear(self, job: JobId, message: Message) -> bool:
        """Whether the word of the other end may count already; else it comes again."""
        ...

    def dropped(self, job: JobId) -> None:
        """Forget a job of which this node holds nothing any more."""
        ...

    async def going_down(self) -> set[JobId]:
        """Let the jobs that can go on from a checkpoint be lost with the machine, instead of ended; returns them."""
        ...

    # of a guest whose home is gone

    def unfinished_claim(self, record: Record) -> Journal | None:
        """The journal with which an engine before had begun to become its home."""
        ...

    def claim(self, job: JobId, journal: Journal) -> None:
        """Write down that this node is its home now."""
        ...

    def claim_failed(self, job: JobId, action: ClaimFailed) -> None:
        """Report that the takeover could not be written down."""
        ...

    def became_home(self, job: JobId, journal: Journal) -> None:
        """This node is its home now."""
        ...


class JobContext:
    """What the jobs of one node share."""

    def __init__(
        self,
        context: Context,
        permissions: Permissions,
        host: HostSensor,
        images: Path,
        criu: Criu | None,
        events: JobEvents,
        busy: Callable[[], bool],
    ) -> None:
        self.context = context
        self.permissions = permissions
        self.host = host
        self.images = images
        self.events = events
        paths = context.paths
        self.homes_store = HomeStore(paths.state)
        # A record must die with the node, as the pod does that it speaks of: on a disk it would outlive a reboot.
        mortal = paths.runtime if is_tmpfs(paths.runtime) else images
        self.records = RecordStore(mortal, images)
        self.grants = Grants(paths.state)
        self.incarnation = incarnation(mortal).encode()
        self.addresses = Addresses(mortal / "addresses")
        self.relays = Relays(paths.runtime / "net")
        self.settings = KnownSettings()
        self.measuring = UsageMeter(host, self.settings)
        self.freeze_slots: dict[str, FreezeSlots] = defaultdict(FreezeSlots)  # by user
        self.criu_logs = CriuLogs()
        self.fork_server = ForkServer()
        self.ways = Ways(context, self.fork_server)
        self.pod_fork_server = PodForkServer()
        self.image_cleanup = ImageCleanup(busy)
        self.remembered: dict[int | str, int] = {}  # records of moved jobs: by uid at home, by a guest's user name
        self.reserved: dict[JobId, tuple[str, int]] = {}  # guests on their way: user, and promised bytes of memory
        self.probing: dict[Path | None, asyncio.Lock] = defaultdict(asyncio.Lock)  # a user can stop his CRIU
        self.probed: set[Path] = set()  # where it is known what CRIU found out about this kernel
        self.going_down = False  # the machine, with all that still runs here
        self._criu = criu
        self._machine: asyncio.Task[Machine] | None = None

    @property
    def criu(self) -> Criu | None:
        """What saves and restores jobs here; None: there is none yet."""
        return self._criu

    @criu.setter
    def criu(self, criu: Criu) -> None:
        self._criu = criu
        self._machine = None

    async def machine(self) -> Machine:
        """What this machine is, as far as moves depend on it; the first time it takes a tenth of a second."""
        if self._machine is None:
            processor = self.context.info.processor
            self._machine = asyncio.create_task(asyncio.to_thread(this_machine, self._criu, processor))
        return await asyncio.shield(self._machine)

    def room(self) -> int:
        """Bytes of memory that are neither used nor promised here."""
        sample = self.context.sample
        return max(0, sample.mem_total_bytes - sample.mem_used_bytes - sum(size for _, size in self.reserved.values()))

    def store_of(self, account: Account | None) -> Path:
        """Where the files lie that came with jobs of this owner, None: the engine's own."""
        paths = self.context.paths
        return paths.state / "files" if account is None else paths.data / "files" / str(account.uid)

    def masks(self) -> tuple[str, ...]:
        """Directories of the engine that no job may see: keys, sockets, the images of other jobs, the stores."""
        paths = self.context.paths
        more = [paths.data / "files"] if self.permissions.system else []
        if not self.permissions.system and paths.state.parent.name == "omview":
            more.append(paths.state.parent)  # in a shared home it holds the keys of the other nodes
        return tuple(str(path) for path in (paths.state, paths.runtime, self.images, *more))
