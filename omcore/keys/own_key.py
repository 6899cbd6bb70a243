"""Replacing this node's own key, when it leaves its cluster or when somebody rotates the key.

The new key is stored beside the old one before anybody hears of it, so a crash at any point leaves a valid one.  A node
that leaves also gets a new name: the caller rewrites everything that names it before the new key replaces the old.
With a rotation the node keeps its name, and the key is replaced once the roster has the new one.
"""

from __future__ import annotations

from pathlib import Path

from omcore.keys.invites import INVITES
from omcore.keys.key_chain import TURNS
from omcore.keys.keys import CLUSTER_KEY, NEXT_CLUSTER_KEY, NODE_KEY, NodeKey, create_node_key, load_node_key
from omcore.keys.private_files import private_directory, read_private, replace_private
from omcore.keys.roster import ROSTER, VERIFIED, Roster
from omcore.types import NodeId

NEXT = "next"
"""Directory below the state directory that holds the new key until it is installed."""
_ASKED = "asked"
"""File beside the new key: a keyholder was asked to sign for it, and may have done so."""
_GO = "go"
"""Marker file beside the new key: this node is committed to leaving the cluster."""
_NAME = "name.before"
"""File in the state directory with this node's previous name, which stored records still use."""
_KEY_DIGITS = 64


def prepare(directory: Path) -> NodeKey:
    """Return the key that is to replace this node's key, creating and storing it if necessary."""
    place = private_directory(directory / NEXT)
    try:
        return load_node_key(place)
    except FileNotFoundError:
        return create_node_key(place)


def drop(directory: Path) -> None:
    """Delete this node's pending replacement key and its marker files."""
    for name in (NODE_KEY, _ASKED, _GO):
        (directory / NEXT / name).unlink(missing_ok=True)


# -- a rotation


def ask(directory: Path) -> NodeKey:
    """Return this node's replacement key for a keyholder to sign, and mark it to be kept until the answer is known."""
    key = prepare(directory)
    replace_private(directory / NEXT / _ASKED, b"")
    return key


def asked_for(directory: Path) -> NodeKey | None:
    """Return this node's replacement key if a keyholder was asked to sign it, else None.  Raises NotTrusted."""
    try:
        return load_node_key(directory / NEXT) if (directory / NEXT / _ASKED).exists() else None
    except FileNotFoundError:
        return None


def take(directory: Path) -> None:
    """Install the pending replacement key as this node's key.  In a rotation, the saved roster must already have it."""
    (directory / NEXT / NODE_KEY).replace(directory / NODE_KEY)
    drop(directory)


def take_signed(directory: Path) -> None:
    """At startup, install this node's replacement key if a crash came after the roster was saved with it."""
    try:
        new, old, roster = asked_for(directory), load_node_key(directory), Roster.load(directory)
    except FileNotFoundError:
        return
    if new is not None and roster.key(old.id) == new.id:
        take(directory)


# -- another name


def note_name(directory: Path, name: NodeId) -> None:
    """Store `name` as this node's former id after joining a cluster; the next engine start updates its records."""
    replace_private(directory / _NAME, name.encode())


def renamed(directory: Path) -> tuple[NodeId, NodeId] | None:
    """Return this node's (old, new) ids if stored records still use the old one, else None."""
    try:
        old = read_private(directory / _NAME, _KEY_DIGITS).decode("ascii", "replace")
    except FileNotFoundError:
        return None
    return NodeId(old), Roster.load(directory).name(load_node_key(directory).id)


def drop_name(directory: Path) -> None:
    """Delete the note of this node's former id, once all stored records use the new one."""
    (directory / _NAME).unlink()


# -- a leave


def commit(directory: Path) -> None:
    """Record on disk that this node is leaving its cluster; the next start of the engine completes that."""
    replace_private(directory / NEXT / _GO, b"")


def pending(directory: Path) -> tuple[NodeId, NodeId] | None:
    """Return this node's (old, new) ids if it has yet to finish leaving its cluster, else None."""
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
    """Finish leaving a cluster: delete its keys, roster and invitations, and install this node's new key."""
    for name in (CLUSTER_KEY, NEXT_CLUSTER_KEY, INVITES, TURNS, VERIFIED, ROSTER):
        (directory / name).unlink(missing_ok=True)
    take(directory)
