"""What a job needs of the layers above it: the components that it calls, and the events that several of them follow.

Those components import this package, so it cannot import them.  Each protocol here names the methods that jobs use of
the class in its docstring, which documents them.  `omcore/engine/node/job_manager.py` passes the real objects.
"""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

import msgspec

from omcore.handoff.messages import Message, Prepare
from omcore.handoff.outputs import ClaimFailed
from omcore.handoff.records import Epoch, Journal, Record
from omcore.jobs.move_terms import MoveTerms
from omcore.jobs.store import Meta, PodFiles
from omcore.protocol.messages import OfferHome
from omcore.shim.protocol import Scratch
from omcore.types import Account, Check, HomeDoor, JobId, NodeId, RunSpec


class JobEvents(Protocol):
    """The changes in a job's life that concern several components."""

    def moved(self, job: JobId, by_itself: bool, cpu_s: float) -> None:
        """Note a finished move of a job of this home, and the CPU time that it has used so far."""
        ...

    def ended(self, job: JobId) -> None:
        """Release what was kept for a job of this home that has ended."""
        ...

    async def cover(self, job: JobId, home: NodeId, directory: Path) -> None:
        """Put the new pod in this directory under its job's lease, if it has one; raises OSError."""
        ...

    def runs(self, job: JobId) -> None:
        """Note that the job runs on this node now."""
        ...

    def dropped(self, job: JobId) -> None:
        """Forget a job of which this node holds nothing any more."""
        ...

    def became_home(self, job: JobId, journal: Journal) -> None:
        """Start acting as the job's home after a takeover."""
        ...


class _JobSettings(Protocol):
    """`omcore.jobs.job_settings.JobSettings`"""

    def tell_runner(self, job: JobId) -> None: ...


class _HomeFiles(Protocol):
    """`omcore.moves.driver.home_files.HomeFiles`"""

    async def serve_start(self, job: JobId, runner: NodeId, spec: RunSpec) -> HomeDoor | None: ...


class _FileGrants(Protocol):
    """`omcore.leases.file_grants.FileGrants`"""

    def is_fenced(self, job: JobId, journal: Journal) -> bool: ...


class _HomeLeases(Protocol):
    """`omcore.leases.home.HomeLeases`"""

    def with_lease(self, meta: Meta, runner: NodeId) -> Meta: ...
    def give(self, job: JobId, runner: NodeId) -> None: ...


class _Holder(Protocol):
    """`omcore.leases.holder.GuestLeases`"""

    def is_frozen(self, job: JobId) -> bool: ...
    async def release(self, job: JobId, confirmed: bool) -> None: ...


class _Reservations(Protocol):
    """`omcore.jobs.reservations.Reservations`"""

    def admit_move(self, home: NodeId, prepare: Prepare, terms: MoveTerms) -> Account | None: ...
    def settled(self, job: JobId) -> None: ...


class _HomeOffers(Protocol):
    """`omcore.moves.driver.files.offers.HomeOffers`"""

    def offered(self, job: JobId, token: bytes) -> OfferHome: ...


class _SavedCopies(Protocol):
    """`omcore.moves.driver.files.saved_copies.SavedCopies`"""

    async def unpack(self, digest: bytes) -> PodFiles: ...


class _ReverseConnections(Protocol):
    """`omcore.moves.driver.reverse_connections.ReverseConnections`"""

    def listen(self) -> None: ...


class _Reachability(Protocol):
    """`omcore.moves.driver.reachability.Reachability`"""

    async def why_no_stream(self, caller: NodeId) -> tuple[Check, ...]: ...

    def forget(self, caller: NodeId) -> None: ...


class _Preflight(Protocol):
    """`omcore.moves.driver.preflight.Preflight`"""

    def leaving(self, job: JobId, terms: Scratch | None) -> Scratch | None: ...


class _PartRunner(Protocol):
    """`omcore.moves.parts.runner.PartRunner`"""

    async def clear(self, job: JobId) -> None: ...


class _ParkedImages(Protocol):
    """`omcore.moves.driver.parked_images.ParkedImages`"""

    def may_hear(self, job: JobId, message: Message) -> bool: ...


class _ScratchHome(Protocol):
    """`omcore.moves.driver.scratch_home.ScratchHome`"""

    async def bring(self, job: JobId, epoch: Epoch) -> None: ...
    def tell(self, job: JobId, told: tuple[str, ...], conflict: str = "") -> None: ...


class _Takeovers(Protocol):
    """`omcore.moves.driver.takeover.Takeovers`"""

    def unfinished(self, record: Record) -> Journal | None: ...
    def claim(self, job: JobId, journal: Journal) -> None: ...
    def failed(self, job: JobId, action: ClaimFailed) -> None: ...


class Components(msgspec.Struct, frozen=True, kw_only=True):
    """The components that a job calls."""

    # for a job whose home is here
    job_settings: _JobSettings
    home_files: _HomeFiles
    file_grants: _FileGrants
    leases: _HomeLeases
    # for a copy on this node
    holder: _Holder
    reservations: _Reservations
    offers: _HomeOffers
    saved_copies: _SavedCopies
    reverse_connections: _ReverseConnections
    reachability: _Reachability
    preflight: _Preflight
    part_runner: _PartRunner
    parking: _ParkedImages
    scratch_home: _ScratchHome
    takeovers: _Takeovers
