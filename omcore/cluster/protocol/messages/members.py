"""Between nodes: who belongs to the cluster, its roster and keys, and where nodes are."""

from __future__ import annotations

import msgspec

from omcore.types import NodeId, NodeInfo


class Hello(msgspec.Struct, frozen=True):
    """Who I am and whom I know; `want`: please answer with yours."""

    info: NodeInfo
    known: tuple[NodeInfo, ...] = ()
    want: bool = False
    roster: bytes = b""  # digest of the sender's roster
    head: bytes = b""  # the newest word of a keyholder about the roster that the sender has


class AskRoster(msgspec.Struct, frozen=True):
    """Send me one page of your roster."""

    page: int


class RosterPage(msgspec.Struct, frozen=True):
    """Answer to `AskRoster`: entries, which verify themselves."""

    entries: bytes
    pages: int
    turns: bytes = b""


class AskAdmit(msgspec.Struct, frozen=True):
    """To a keyholder: sign a pass for this node, which used an invitation of mine; answered by a `RosterPage`."""

    node: NodeId
    role: int


class AskForget(msgspec.Struct, frozen=True):
    """To a keyholder: sign the removal of this node, or of all that it brought as well; answered by a `RosterPage`."""

    node: NodeId
    with_invited: bool = False


class AskLeave(msgspec.Struct, frozen=True):
    """To a keyholder: sign my own removal; answered by a `RosterPage`."""


class AskRekey(msgspec.Struct, frozen=True):
    """To a keyholder: from now on this is my key; answered by a `RosterPage`."""

    node: NodeId


class TakeEntries(msgspec.Struct, frozen=True):
    """News of the roster, at once; they verify themselves."""

    entries: bytes
    turns: bytes = b""


class TakeKey(msgspec.Struct, frozen=True):
    """From a keyholder: be one too."""

    public: bytes
    secret: bytes
    turns: bytes = b""

    def __repr__(self) -> str:
        return "TakeKey(...)"


class AskInfos(msgspec.Struct, frozen=True):
    """What have you heard of these node numbers? (name, addresses)"""

    numbers: tuple[int, ...]


class Infos(msgspec.Struct, frozen=True):
    """Answer to `AskInfos`: of those it has heard of, in their own words."""

    infos: tuple[NodeInfo, ...]
