"""Replacing this node's own key, when it leaves its cluster or when somebody rotates the key.

The new key is stored beside the old one before anybody hears of it, so a crash at any point leaves a valid one.  A node
that leaves also gets a new name: the caller rewrites everything that names it before the new key replaces the old.
With a rotation the node keeps its name, and the key is replaced once the roster has the new one.
"""

from __future__ import annotations

from pathlib import Path

from omcore.cluster.keys.invites import INVITES
from omcore.cluster.keys.key_chain import TURNS
from omcore.cluster.keys.keys import CLUSTER_KEY, NEXT_CLUSTER_KEY, NODE_KEY, NodeKey, create_node_key, load_node_key
from omcore.cluster.keys.private_files import private_directory, read_private, replace_private
from omcore.cluster.keys.roster import ROSTER, VERIFIED, Roster
from omcore.types import NodeId

NEXT = "next"
"""Directory below the state directory that holds the new key until it counts."""
_ASKED = "asked"
"""File beside the new key: a keyholder was asked to sign for it, and may have done so."""
_GO = "go"
"""Marker file beside the new key: this node is committed to leaving the cluster."""
_NAME = "name.before"
"""File in the state directory with this node's previous name, which stored records still use."""
_KEY_DIGITS = 64


def prepare(directory: Path) -> NodeKey:
    """Create the next key, or return the one that exists already."""
    place = private_directory(directory / NEXT)
    try:
        return load_node_key(place)
    except FileNotFoundError:
        return create_node_key(place)


def drop(directory: Path) -> None:
    """Delete the next key, because the change does not happen."""
    for name in (NODE_KEY, _ASKED, _GO):
        (directory / NEXT / name).unlink(missing_ok=True)


# -- a rotation


def ask(directory: Path) -> NodeKey:
    """Return the next key, to be signed by a keyholder.  It is kept from now on until the answer is known."""
    key = prepare(directory)
    replace_private(directory / NEXT / _ASKED, b"")
    return key


def asked_for(directory: Path) -> NodeKey | None:
    """Return the key that a keyholder was asked to sign.  Raises NotTrusted."""
    try:
        return load_node_key(directory / NEXT) if (directory / NEXT / _ASKED).exists() else None
    except FileNotFoundError:
        return None


def take(directory: Path) -> None:
    """Replace the old key, because the saved roster has the new one."""
    (directory / NEXT / NODE_KEY).replace(directory / NODE_KEY)
    drop(directory)


def take_signed(directory: Path) -> None:
    """Finish a replacement at the start, if a crash came just before `take`."""
    try:
        new, old, roster = asked_for(directory), load_node_key(directory), Roster.load(directory)
    except FileNotFoundError:
        return
    if new is not None and roster.key(old.id) == new.id:
        take(directory)


# -- another name


def note_name(directory: Path, name: NodeId) -> None:
    """Note that this node has another name than `name` in its new cluster; the next start of the engine applies it."""
    replace_private(directory / _NAME, name.encode())


def renamed(directory: Path) -> tuple[NodeId, NodeId] | None:
    """Return (old, new) if files still use the old name, else None."""
    try:
        old = read_private(directory / _NAME, _KEY_DIGITS).decode("ascii", "replace")
    except FileNotFoundError:
        return None
    return NodeId(old), Roster.load(directory).name(load_node_key(directory).id)


def drop_name(directory: Path) -> None:
    """Note that all files use the new name."""
    (directory / _NAME).unlink()


# -- a leave


def commit(directory: Path) -> None:
    """Note that this node leaves; the next start of the engine finishes it."""
    replace_private(directory / NEXT / _GO, b"")


def pending(directory: Path) -> tuple[NodeId, NodeId] | None:
    """Return (old, new) if leaving must be finished, else None."""
    if not (directory / NEXT / _GO).exists():
        return None
    try:
        old, new = load_node_key(directory).id, load_node_key(directory / NEXT).id
    except FileNotFoundError:  # finished but for the marker
        drop(directory)
        return None
    try:
        return Roster.load(directory).name(old), new
    except FileNotFoundError:
        return old, new


def finish(directory: Path) -> None:
    """Forget the cluster, and replace the old key."""
    for name in (CLUSTER_KEY, NEXT_CLUSTER_KEY, INVITES, TURNS, VERIFIED, ROSTER):
        (directory / name).unlink(missing_ok=True)
    take(directory)
