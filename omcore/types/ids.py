"""Identifiers of nodes, jobs, processes and users."""

from __future__ import annotations

from typing import Literal, NewType, get_args

import msgspec

NodeId = NewType("NodeId", str)
"""A node is its X25519 public key: 64 lower-case hexadecimal digits."""

JobId = NewType("JobId", str)
"""A job's unique id: 32 lower-case hexadecimal digits (16 random bytes)."""

Direction = Literal["in", "out", "err", "tty"]

Files = Literal["auto", "check", "ship", "home"]
"""How a job gets its files on another node.

"auto" uses home's, except on disks that the node shares.  "check" uses the node's, and compares them.  "home" uses
only home's, and "ship" is another name for that.
"""

FILES: tuple[Files, ...] = get_args(Files)


def policy_of(files: Files) -> Files:
    """Return the name by which the engine knows a choice of files."""
    return "home" if files == "ship" else files


class Actor(msgspec.Struct, frozen=True):
    """The user behind a request, as identified by the node on which it was made.

    Over the network this is only that node's claim; the transport authenticates which node sent it.
    """

    uid: int
    name: str = ""  # from that node's user database; "" if it has no entry


class Account(msgspec.Struct, frozen=True):
    """The local credentials with which an action runs, from this machine's user database."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()
    cgroups: tuple[str, ...] = ()  # directories of the cgroups whose limits apply to the user's job


class ProcKey(msgspec.Struct, frozen=True):
    """A process for as long as it lives: node, PID and start time (clock ticks since that node's boot)."""

    node: int
    pid: int
    start: int
