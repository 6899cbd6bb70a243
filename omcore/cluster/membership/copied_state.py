"""Keeps an engine from starting with the state of one that still runs: a cloned disk, or a shared home directory."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import shlex
import socket
from pathlib import Path

from omcore.cluster.transport.join_request import answers_as
from omcore.errors import ConfigError
from omcore.keys.node_directory import State
from omcore.runtime.known_nodes import load_known


def lock_state(directory: Path) -> int:
    """Take the lock of a state directory, and write the host's name into it.  Raises ConfigError if it is held."""
    try:
        lock = os.open(directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError:  # the file system became read-only; an existing lock file can still be locked
        lock = os.open(directory / "lock", os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        holder = os.fsdecode(os.read(lock, 64)).strip()
        os.close(lock)
        if holder in ("", socket.gethostname()):
            hint = "Use it: `omview` connects automatically. Or end it first: omview serve --stop"
            raise ConfigError("Another engine of yours already runs on this machine.", hint) from None
        text = f"Your engine on {holder} uses {directory}: both hosts have one home and the same /etc/machine-id."
        raise ConfigError(text, "Give this host an ID of its own, or set XDG_STATE_HOME to a local disk.") from None
    with contextlib.suppress(OSError):
        os.write(lock, os.fsencode(socket.gethostname()).ljust(64))
        os.fsync(lock)  # NFS shows it to others only then
    return lock


def unlock_state(lock: int) -> None:
    """Unlock the state directory.  Closing is not enough: a newly forked child shares the lock until its exec."""
    fcntl.flock(lock, fcntl.LOCK_UN)
    os.close(lock)


async def refuse_copy(state: State) -> None:
    """Raise ConfigError if an engine with this node's key already answers at one of its previous addresses.

    The members cannot tell the copy: what they send to this node goes to the original.
    """
    before = [address for info in load_known(state.directory) if info.id == state.me for address in info.addresses]
    answers = await asyncio.gather(*(answers_as(address, state.key) for address in before))
    if any(answers):
        folder = shlex.quote(str(state.directory))
        raise ConfigError(
            f"This machine is a copy of the node that runs at {before[answers.index(True)]}: both have one key.",
            f"If this disk is a clone, give it keys of its own, and join again: mv {folder} {folder}.copied",
        )
