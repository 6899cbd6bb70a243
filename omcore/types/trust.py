"""Views of the cluster's keys and of refused connections and messages."""

from __future__ import annotations

import msgspec

from omcore.types.ids import NodeId


class Keyholder(msgspec.Struct, frozen=True):
    """A node that holds the cluster key; `up`: it is responding."""

    name: str
    fingerprint: str
    up: bool
    me: bool = False


class KeysView(msgspec.Struct, frozen=True):
    """The fingerprints of the node and cluster keys, the keyholders, and roster counts; none of it is secret.

    `roster_age_s`: since a keyholder last confirmed the roster; None: not since the start.
    """

    node: str  # fingerprints
    cluster: str
    epoch: int
    keyholders: tuple[Keyholder, ...]
    members: int
    removals: int
    invitations: int
    backup: bool  # this key was exported here
    roster_age_s: float | None = None
    turns: tuple[str, ...] = ()  # fingerprints of rival new keys: the membership is frozen
    pass_days: int = 0  # life of passes that this node signs; 0: for good
    pass_left_s: float | None = None  # until this node's own pass runs out, negative: it has; None: never
    member: str = ""  # fingerprint of the node that was asked about


class Dropped(msgspec.Struct, frozen=True):
    """The number of a member's messages that were dropped for one reason."""

    node: str
    why: str
    count: int


class SecurityView(msgspec.Struct, frozen=True):
    """What an engine lets others do, where it listens, and what it refused since its start."""

    me: NodeId
    kind: str
    listening: tuple[str, ...]
    share: str
    invites: str
    discover: bool
    refused: int  # connections with a key that nobody admitted
    dropped: tuple[Dropped, ...]
