"""What one balancer asks another before a job is frozen, and the answer."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from omcore.types import JobId


class Refusal(StrEnum):
    """Why a node does not take a guest."""

    BLOCKED = "it takes no guests"
    FULL = "enough guests are already arriving"
    LOAD = "its load is too high"
    MEMORY = "it has too little memory"
    LIMIT = "it has reached its guest limit"
    USER = "it takes no jobs of that user from there"
    SILENT = "it did not answer"


class Offer(msgspec.Struct, frozen=True):
    """A request to accept a job.  `usher`: the source is short of memory, so load does not matter."""

    job: JobId
    source: int
    dest: int
    load: float  # runnable tasks of the job
    rss_bytes: int
    left_load: float  # load of the source, the job counted in
    usher: bool = False
    expected_s: float = 0.0  # how long the move will take


class OfferReply(msgspec.Struct, frozen=True):
    """The reply to an offer: room is reserved unless `refusal` is set.  `load` includes the node's reservations."""

    job: JobId
    dest: int
    load: float
    refusal: Refusal | None = None
