"""Between nodes: who belongs to the cluster, its roster and keys, and where nodes are."""

from __future__ import annotations

import msgspec

from omcore.types import NodeId, NodeInfo


class Hello(msgspec.Struct, frozen=True):
    """Announces the sender's info and some members that it knows; `want` requests a Hello in reply."""

    info: NodeInfo
    known: tuple[NodeInfo, ...] = ()
    want: bool = False
    roster: bytes = b""  # digest of the sender's roster
    head: bytes = b""  # the newest signed roster head that the sender has


class AskRoster(msgspec.Struct, frozen=True):
    """Requests one page of a node's roster."""

    page: int


class RosterPage(msgspec.Struct, frozen=True):
    """Signed roster entries and key rotations (`turns`), in reply to `AskRoster` or a request to sign."""

    entries: bytes
    pages: int
    turns: bytes = b""


class AskAdmit(msgspec.Struct, frozen=True):
    """To a keyholder: sign a pass for this node, which used an invitation of mine; answered by a `RosterPage`."""

    node: NodeId
    role: int


class AskForget(msgspec.Struct, frozen=True):
    """Asks a keyholder to sign a node's removal, optionally with those it invited; answered by a `RosterPage`."""

    node: NodeId
    with_invited: bool = False


class AskLeave(msgspec.Struct, frozen=True):
    """To a keyholder: sign my own removal; answered by a `RosterPage`."""


class AskRekey(msgspec.Struct, frozen=True):
    """Asks a keyholder to sign the sender's new node key; answered by a `RosterPage`."""

    node: NodeId


class TakeEntries(msgspec.Struct, frozen=True):
    """Pushes newly signed roster entries and key rotations to a member."""

    entries: bytes
    turns: bytes = b""


class TakeKey(msgspec.Struct, frozen=True):
    """Shares the cluster key, making the receiver a keyholder."""

    public: bytes
    secret: bytes
    turns: bytes = b""

    def __repr__(self) -> str:
        return "TakeKey(...)"


class AskInfos(msgspec.Struct, frozen=True):
    """Requests the names and addresses of the nodes with these numbers."""

    numbers: tuple[int, ...]


class Infos(msgspec.Struct, frozen=True):
    """Answer to `AskInfos`: the self-reported info of each requested node that the sender knows."""

    infos: tuple[NodeInfo, ...]
