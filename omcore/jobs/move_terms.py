"""The terms of one move, which a job's home sends to the source and the destination."""

from __future__ import annotations

from typing import Annotated

import msgspec

from omcore.capture.temp_files.home_search import PLACES
from omcore.config import COMPRESS
from omcore.errors import UsageError
from omcore.jobs.info import About, checked_about
from omcore.jobs.network_options import NetworkOptions, checked, checked_tcp
from omcore.protocol.codec import unpack
from omcore.shim.protocol import Scratch
from omcore.types import PACE, Pace, PlaceTable, replace
from omcore.types.losses import Accepted

MOST_AHEAD_S = 86400.0
LEAST_RATE, MOST_RATE = 64 * 1024, 1 << 50  # bytes a second
PREFETCH_S = 4.0
"""How long a move waits for the job's files.  The rest keeps arriving while it goes on."""


class AheadTerms(msgspec.Struct, frozen=True):
    """Limits of the copy-ahead rounds.  `left_s` is the time allowed for sending the remaining memory."""

    within_s: Annotated[float, msgspec.Meta(ge=0, le=MOST_AHEAD_S)]
    left_s: Annotated[float, msgspec.Meta(ge=0, le=MOST_AHEAD_S)]
    rss_bytes: int


class MoveTerms(msgspec.Struct, frozen=True):
    """The options of one move, sent by the home to source and destination.  Opaque to the state machine."""

    ties: NetworkOptions = msgspec.field(default_factory=NetworkOptions)
    tcp: str = "refuse"
    parcel: bytes = b""  # digest of its saved copies of files; b"" if there are none
    home: bytes = b""  # token of the endpoint for home's files, if they become the job's root
    table: PlaceTable | None = None  # what it gets through that endpoint
    pace: Pace = PACE
    park: bool = False  # home's disk has its images before its copy at the source is killed
    user: str = ""  # the job's owner, according to home's user database
    about: About = msgspec.field(default_factory=About)
    scratch: Scratch | None = None  # of its temporary files; None until both nodes have been asked
    ahead: AheadTerms | None = None  # None: a plain move
    may_crowd: bool = False  # it may arrive although all cores are reserved
    unasked: bool = False  # no person has asked for it, so it must lose nothing
    accept: Accepted = ()  # the losses that its user has accepted
    patient: bool = False  # it is tried again if the freeze meets a loss that passes
    allow_unknown: bool = False  # it may hold what preflight does not know
    streamed_bytes: int = 0  # of its memory that no image holds, in a streamed move: see `preflight/room.py`


def checked_pace(pace: Pace) -> Pace:
    """Validate a move's rate, freeze and compression options; raises `UsageError`."""
    if pace.rate and not LEAST_RATE <= pace.rate <= MOST_RATE:
        raise UsageError(f"A move cannot be limited to {pace.rate} bytes a second.", "64K or more, for example 50M.")
    if not 0 <= pace.freeze_s <= MOST_AHEAD_S:
        raise UsageError(f"A freeze cannot last {pace.freeze_s:g} seconds.", "For example: --freeze 0.5")
    if pace.compress not in ("", *COMPRESS):
        raise UsageError(f"There is no --compress {pace.compress[:40]!r}.", f"It is one of: {', '.join(COMPRESS)}")
    return pace


def terms_of(spec: bytes) -> MoveTerms:
    """Decode and validate a move's terms, which may come from another node; raises `RemoteProtocolError`."""
    terms = unpack(spec, MoveTerms) if spec else MoveTerms()
    pace = checked_pace(terms.pace)
    about = checked_about(terms.about)
    scratch = terms.scratch
    if scratch is not None:
        scratch = replace(scratch, elsewhere=tuple(place for place in PLACES if place in scratch.elsewhere), others=())
    return replace(terms, ties=checked(terms.ties), tcp=checked_tcp(terms.tcp), pace=pace, about=about, scratch=scratch)
