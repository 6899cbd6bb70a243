"""Connections between nodes, and what they know of each other."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from omcore.types.moves import Check
from omcore.types.nodes import NodeState


class Drop(StrEnum):
    """Why a message was not delivered; a closed list, so that counters stay few."""

    STRANGER = "stranger"  # received: not from an authenticated member
    MALFORMED = "malformed"  # received: invalid for its kind
    NOT_ALLOWED = "not_allowed"  # received: the sender may not send it, or not yet
    TOO_MANY = "too_many"  # received: over the sender's rate limit
    VERSION = "version"  # received: of a kind that only a newer omview knows
    NO_ADDRESS = "no_address"  # not sent: nobody knows where that node is
    WAITING = "waiting"  # not sent: its addresses did not answer, and the pause before the next dial runs
    QUEUE_FULL = "queue_full"  # not sent: the connection takes no more just now
    CUT = "cut"  # sent, but the connection was never made


class LinkState(StrEnum):
    """The connection that a node made to another one (the other's to it is another connection)."""

    UP = "up"
    DIALLING = "dialling"
    WAITING = "waiting"  # it failed; dialled again after a pause
    IDLE = "idle"  # none is needed just now
    NOWHERE = "nowhere"  # no address known


class Link(msgspec.Struct, frozen=True):
    """Traffic between this node and one member since the start; byte counts exclude encryption overhead."""

    state: LinkState = LinkState.IDLE
    address: str = ""  # dialled now, or next
    retry_s: float | None = None  # until it may be dialled again
    heard_s: float | None = None  # since its last message; None: never
    sent: int = 0
    sent_bytes: int = 0
    received: int = 0
    received_bytes: int = 0
    dials: int = 0
    failures: int = 0
    error: str = ""  # the last failure, in words
    dropped: tuple[tuple[Drop, int], ...] = ()
    one_way: bool = False  # it cannot be dialled, and is reached by its own connection


class PeerNet(msgspec.Struct, frozen=True):
    """One member in `NetView`."""

    node: int
    name: str
    link: Link


class NetView(msgspec.Struct, frozen=True):
    """What a node sees of its network."""

    node: int
    name: str
    listening: tuple[str, ...]
    discovery: str  # what it does, in words
    up_s: float  # since the counters began
    peers: tuple[PeerNet, ...]
    dials: int  # connections this node has made, open now
    dials_most: int
    inbound: int  # connections that members made to this node, open now
    inbound_most: int
    refused: int  # handshakes with a key that nobody admitted
    dropped: tuple[tuple[Drop, int], ...] = ()  # from non-members
    ways: tuple[Check, ...] = ()  # how others get through to this node, where that was asked for


class BoardRow(msgspec.Struct, frozen=True):
    """One entry of a node's load board: its latest knowledge of another node."""

    node: int
    state: NodeState
    age_s: float | None  # of the figures; None: never heard
    load: float | None


class BoardView(msgspec.Struct, frozen=True):
    """One node's load board with the age of each entry; `error` is set if the node did not answer."""

    node: int
    name: str
    rows: tuple[BoardRow, ...] = ()
    window: int = 0  # entries in a message
    stale_after_s: float = 0.0
    expected_age_s: float | None = None  # average that theory promises; None: alone
    error: str = ""
