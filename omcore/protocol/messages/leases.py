"""Between a runner, a job's home and its witness: see `omcore.leases`."""

from __future__ import annotations

from typing import Annotated

import msgspec

from omcore.types import JobId, NodeId
from omcore.types.leases import Lease, Number, Wait

MOST_CLAIMS = 256
MOST_FILES, PATH_CHARS = 3, 100


class Claim(msgspec.Struct, frozen=True):
    """A job and the number of the lease under which it runs."""

    job: JobId
    number: Number
    spent: Number = 0  # its witness has revoked or released the numbers up to this one


class RenewLeases(msgspec.Struct, frozen=True):
    """From a runner to a home.  Answered by `LeasesRenewed`; without claims it only asks whether answers arrive."""

    claims: Annotated[tuple[Claim, ...], msgspec.Meta(max_length=MOST_CLAIMS)] = ()


class LeasesRenewed(msgspec.Struct, frozen=True):
    """The newest terms of the jobs that may run on, and the jobs whose copy at the runner is obsolete."""

    granted: dict[JobId, Lease]
    obsolete: tuple[JobId, ...]


class RenewAtWitness(msgspec.Struct, frozen=True):
    """From a runner: grant, or release, a home's leases up to `number`.  Answered by `Promises`; 0 asks for nothing."""

    home: NodeId
    number: Number = 0
    release: bool = False


class RevokeLeases(msgspec.Struct, frozen=True):
    """From a home to a witness: revoke the leases up to `number` of a silent runner.  Answered by `Promises`."""

    runner: NodeId
    number: Number
    wait_s: Wait


class LeasesReleased(msgspec.Struct, frozen=True):
    """From a witness that stops, to a runner: its `Promises` about a home's leases.  Answered by `Nothing`."""

    home: NodeId
    revoked: Number
    released: Number


class LeasesRevoked(msgspec.Struct, frozen=True):
    """From a home to a runner that has returned: each lease up to these is revoked.  Answered by `Nothing`."""

    claims: Annotated[tuple[Claim, ...], msgspec.Meta(max_length=MOST_CLAIMS)]


class OldCopyKilled(msgspec.Struct, frozen=True):
    """From a runner that has returned: what its obsolete copy may have done.  Answered by `Nothing`."""

    job: JobId  # or the list of which it was a task
    name: Annotated[str, msgspec.Meta(max_length=100)]
    files: Annotated[tuple[str, ...], msgspec.Meta(max_length=MOST_FILES + 1)]  # on a network, and open for writing
    copy: JobId = JobId("")
    still_s: Annotated[float, msgspec.Meta(ge=0, le=1e10)] | None = None  # for how long it has not run


class FilesAwaited(msgspec.Struct, frozen=True):
    """From a runner to a home, once a second while its view of that home waits.  Answered by `GrantsEnded`."""

    grants: Annotated[dict[JobId, str], msgspec.Meta(max_length=MOST_CLAIMS)]  # of the jobs that use the view
    stalled: Annotated[tuple[JobId, ...], msgspec.Meta(max_length=MOST_CLAIMS)]  # those that wait themselves


class GrantsEnded(msgspec.Struct, frozen=True):
    """The jobs that wait for their home's files in vain."""

    jobs: Annotated[tuple[JobId, ...], msgspec.Meta(max_length=MOST_CLAIMS)]


class AskHomeUse(msgspec.Struct, frozen=True):
    """From a home that is drained to a runner: what would a reboot do to these jobs?  Answered by `HomeUse`."""

    jobs: Annotated[tuple[JobId, ...], msgspec.Meta(max_length=MOST_CLAIMS)]


class HomeUse(msgspec.Struct, frozen=True):
    """The jobs that hold files of their home just now, each with why it would not outlive a reboot of that, or ""."""

    jobs: Annotated[dict[JobId, str], msgspec.Meta(max_length=MOST_CLAIMS)]
