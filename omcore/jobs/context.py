"""The state that all jobs of a node share: the engine's context, the job stores and the helpers.

A job does not know other jobs, or the code that moves, adopts or takes it over.  It reaches that code
through `components.py`.
"""

from __future__ import annotations

import asyncio
import errno
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from omcore.common.paths import claim_images, is_taken, make_images
from omcore.decisions.admission import Admission
from omcore.errors import OmError
from omcore.host.criu import Criu
from omcore.host.sensors.host import HostSensor
from omcore.host.sensors.memory_kills import MemoryKills
from omcore.jobs.addresses import Addresses
from omcore.jobs.components import Components, JobEvents
from omcore.jobs.criu_logs import CriuLogs
from omcore.jobs.freeze_slots import FreezeSlots
from omcore.jobs.grants import Grants
from omcore.jobs.image_cleanup import ImageCleanup
from omcore.jobs.known_settings import KnownSettings
from omcore.jobs.store import HomeStore, RecordStore, incarnation, volatile_directory
from omcore.jobs.usage import UsageMeter
from omcore.pods.control.spawn import PodForkServer
from omcore.pods.home_network.relays import Relays
from omcore.preflight.compatibility import this_machine
from omcore.runtime.context import Context
from omcore.transfer.dial_direction import Ways
from omcore.transfer.transfers import Transfers
from omcore.transfer.workers import ForkServer
from omcore.types import Account, Machine
from omcore.users.permissions import Permissions


class JobContext:
    """What the jobs of one node share."""

    components: Components  # set once they exist, since each of them is made with this context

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
        self.events = events
        paths = context.paths
        self.homes_store = HomeStore(paths.state)
        volatile = volatile_directory(paths)
        self.records = RecordStore(volatile, images)
        self.grants = Grants(paths.state)
        self.incarnation = incarnation(volatile).encode()
        self.addresses = Addresses(volatile / "addresses")
        self.relays = Relays(paths.runtime / "net")
        self.settings = KnownSettings()
        self.usage = UsageMeter(host, self.settings)
        self.freeze_slots: dict[str, FreezeSlots] = defaultdict(FreezeSlots)  # by user
        self.criu_logs = CriuLogs(paths.state)
        self.memory_kills = MemoryKills()
        self.fork_server = ForkServer()
        self.ways = Ways(context, self.fork_server)
        self.transfers = Transfers(context, self.fork_server, self.ways)
        self.pod_fork_server = PodForkServer()
        self.image_cleanup = ImageCleanup(busy)
        self.remembered: dict[int | str, int] = {}  # records of moved jobs: by uid at home, by a guest's user name
        self.admission = Admission()
        self.probing: dict[Path | None, asyncio.Lock] = defaultdict(asyncio.Lock)  # users can stop their CRIU
        self.probed: set[Path] = set()  # caches of CRIU's kernel probe that a pod was told to fill
        self.going_down = False  # the machine is shutting down
        self.signalled = False  # the engine was told to stop by a signal, which its jobs may have got too
        self.closing = False  # the engine stops, and promises nothing more
        self._criu = criu
        self._machine: asyncio.Task[Machine] | None = None

    @property
    def images(self) -> Path:
        """The directory for images; raises OSError if it is gone and cannot be made again."""
        self.ensure_images()
        return self.records.image_root

    def ensure_images(self) -> None:
        """Make the directory for images again if it is gone: logind empties /dev/shm at a user's last logout."""
        records = self.records
        if is_taken(records.image_root) or not records.image_root.is_dir():
            try:
                records.image_root = make_images(claim_images(self.context.paths), self.permissions.system)
            except OmError as error:
                raise OSError(errno.ENOENT, error.text) from error

    @property
    def criu(self) -> Criu | None:
        """The CRIU installation of this node; None if there is none yet."""
        return self._criu

    @criu.setter
    def criu(self, criu: Criu) -> None:
        self._criu = criu
        self._machine = None

    async def machine(self) -> Machine:
        """Return the properties of this machine that affect moves.  The first call takes 0.1 s."""
        if self._machine is None:
            processor = self.context.info.processor
            self._machine = asyncio.create_task(asyncio.to_thread(this_machine, self._criu, processor))
        return await asyncio.shield(self._machine)

    def room(self) -> int:
        """Return the bytes of memory for images: unused at the last sample, and not promised to a move.

        Images are gone within moments, so they may borrow what is promised to the queue or a balancer.
        """
        sample, promised = self.context.sample, sum(one.peak_bytes for one in self.admission.moving().values())
        return max(0, sample.mem_total_bytes - sample.mem_used_bytes - promised)

    def free_now(self) -> int:
        """Measure the unused memory.  A sample may be older than the images that a move has just written."""
        return max(0, self.context.sample.mem_total_bytes - self.host.memory_used())

    def store_of(self, account: Account | None) -> Path:
        """Return the store of the copies that this account's jobs have mounted; None is the engine's account."""
        paths = self.context.paths
        return paths.state / "files" if account is None else paths.data / "files" / str(account.uid)

    def masks(self) -> tuple[str, ...]:
        """Return the directories hidden from jobs: keys, sockets, other jobs' images and the file stores."""
        paths = self.context.paths
        more = [paths.data / "files"] if self.permissions.system else []
        if not self.permissions.system and paths.state.parent.name == "omview":
            more.append(paths.state.parent)  # in a shared home it holds the keys of the other nodes
        return tuple(str(path) for path in (paths.state, paths.runtime, self.images, *more))
