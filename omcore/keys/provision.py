"""Making members without an invitation: many state directories at once for a lab, or one node over ssh."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from omcore.errors import NotTrusted, RemoteProtocolError, UsageError
from omcore.keys.key_handover import TURN_BYTES
from omcore.keys.keys import NodeKey
from omcore.keys.node_directory import State, node_key, open_state
from omcore.keys.passes import ENTRY_BYTES, cluster_id
from omcore.keys.roster import Roster
from omcore.types import NodeId

_BUNDLE_MAGIC = b"OMVBUND1"
_HEADER_BYTES = 8 + 16 + 32 + 2
MAX_SEAT_BYTES = 250_000
MAX_OTHERS = 240  # the rest comes by gossip


def provision(directories: Sequence[Path], now: float) -> tuple[NodeId, ...]:
    """Make the state of `len(directories)` members of one cluster, numbered from 1 in this order.

    Only the first gets the cluster key. `now`: wall-clock seconds.
    Raises UsageError if a directory has a roster already.
    """
    if not directories:
        return ()
    for directory in directories:
        if (directory / "roster").exists():
            raise UsageError(f"{directory} belongs to a cluster already")
    first = open_state(directories[0], now)
    keys: list[NodeKey] = [node_key(directory) for directory in directories[1:]]
    cluster_key = first.cluster_key()
    assert cluster_key is not None  # made a moment ago
    for key in keys:
        first.roster.admit(cluster_key, key.id, first.me, now)
    for directory in directories:
        first.roster.save(directory)
    return (first.me, *(key.id for key in keys))


def pack_seat(roster: Roster, node: NodeId) -> bytes:
    """Return the bundle for a machine that joins over ssh: key rotations, its pass, and as much roster as fits."""
    entry = roster.entry(node)
    own = entry.raw if entry else b""
    turns = roster.rotation.export()
    count = (len(turns) // TURN_BYTES).to_bytes(2, "big")
    others = roster.export().replace(own, b"", 1)[: MAX_OTHERS * ENTRY_BYTES]
    return _BUNDLE_MAGIC + roster.cluster + roster.first_public + count + turns + own + others


def take_seat(state: State, bundle: bytes, now: float, again: bool = False) -> Roster:
    """Verify the roster bundle received over ssh, join its cluster, and return the new roster.

    This is refused if the node shares another cluster with others, or knows two rival cluster keys.  With `again` the
    new cluster replaces the old one.  Raises UsageError, OmError; then nothing has changed.
    """
    if len(bundle) < _HEADER_BYTES or bundle[:8] != _BUNDLE_MAGIC:
        raise RemoteProtocolError("that is not a bundle from omview add")
    roster = Roster(bundle[8:24], bundle[24:56])
    if cluster_id(roster.first_public) != roster.cluster:
        raise NotTrusted("the bundle's cluster key is not that cluster's")
    end = _HEADER_BYTES + int.from_bytes(bundle[56:_HEADER_BYTES], "big") * TURN_BYTES
    roster.merge_turns(bundle[_HEADER_BYTES:end], now)
    roster.merge(bundle[end:])
    if not roster.is_member(state.key.id, now) or roster.key(state.key.id) != state.key.id:
        raise UsageError("the bundle does not admit this node")
    mine = state.roster
    if again or mine.cluster != roster.cluster:
        others = len(mine.members(now)) - 1
        if others > 0 and not again:
            text = f"this node is in a cluster with {others} other node(s)"
            raise UsageError(text, "omview leave first, or: omview add --again")
        state.adopt(roster)
        return roster
    if mine.rotation.rival is not None:
        raise UsageError("two new cluster keys were announced here", "omview key accept, or: omview add --again")
    mine.merge_turns(roster.rotation.export(), now)
    mine.merge(roster.export())
    mine.save(state.directory)
    return mine
