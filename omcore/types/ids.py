"""What nodes, jobs, processes and users are called."""

from __future__ import annotations

from typing import Literal, NewType, get_args

import msgspec

NodeId = NewType("NodeId", str)
"""A node is its X25519 public key: 64 lower-case hexadecimal digits."""

JobId = NewType("JobId", str)
"""A job's name for machines: 32 lower-case hexadecimal digits (16 random bytes)."""

Direction = Literal["in", "out", "err", "tty"]

Files = Literal["check", "ship", "home"]
"""Where a job finds its files on another node: there, compared; there, and what differs is taken along; at home."""

FILES: tuple[Files, ...] = get_args(Files)


class Actor(msgspec.Struct, frozen=True):
    """Who wants something done: a user as the node knows him where he asked.

    It crosses the network as that node's word; by whose word it came only the transport says.
    """

    uid: int
    name: str = ""  # in that node's user database; "": it has none for him


class Account(msgspec.Struct, frozen=True):
    """As whom something is done here: what the kernel compares, from this machine's own user database."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()
    cgroups: tuple[str, ...] = ()  # directories of the control groups whose limits hold for his job


class ProcKey(msgspec.Struct, frozen=True):
    """A process for as long as it lives: node, PID and start time (clock ticks since that node's boot)."""

    node: int
    pid: int
    start: int
