"""The rule for updates: a node of another release finishes its work, and gets no new work.

`refusal` decides that, for messages at both of their ends, for placement and for what users see.  A column of
`omcore.protocol.messages.TABLE` marks new work.  All other messages pass between releases, so they only gain fields.
"""

from __future__ import annotations

from collections.abc import Iterable

from omcore.common.releases import name_of, rank
from omcore.errors import NEEDS_UPDATE, Refused
from omcore.protocol.codec import PROTO
from omcore.types import NodeInfo


def is_older(one: NodeInfo, other: NodeInfo) -> bool:
    """Return whether a node has an older release than another.  False if either has never introduced itself."""
    if not (one.version and other.version) or (one.version, one.proto) == (other.version, other.proto):
        return False
    return rank(one.version, one.proto or PROTO) < rank(other.version, other.proto or PROTO)


def refusal(ours: NodeInfo, theirs: NodeInfo, system: bool) -> Refused | None:
    """Return why two nodes begin no work together, or None if they may.  `system`: ours is the engine for all users."""
    old, new = (theirs, ours) if is_older(theirs, ours) else (ours, theirs)
    if not is_older(old, new):
        return None
    text = f"{old.name} needs an update from omview {name_of(old.version)} to {name_of(new.version)}."
    return Refused(text, how_to_update(old, new, system), code=NEEDS_UPDATE)


def how_to_update(old: NodeInfo, new: NodeInfo, system: bool) -> str:
    """Return the step that brings the omview of one node to another."""
    if system:
        return f"As root on {old.name}, install it, and run: omview service install"
    return f"Run on {new.name}: omview add {(old.name, *old.settings.aliases)[-1]}"


def newest(nodes: Iterable[NodeInfo], ours: NodeInfo) -> NodeInfo:
    """Return a node with the newest release: ours, if it has that."""
    found = ours
    for node in nodes:
        found = node if is_older(found, node) else found
    return found
