"""Decides whether the balancer may take a process automatically.  Pure logic.

A user may accept that a move loses something.  The balancer takes only processes that will not notice.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from omcore.adoption.adoption_rules import manager_of
from omcore.adoption.part_rules import shares_input
from omcore.adoption.shells import is_shell
from omcore.config import Config
from omcore.preflight.obstacles import first_obstacle
from omcore.preflight.surroundings import ELSEWHERE, Surroundings
from omcore.types import Check

MOST_BYTES_A_SECOND = 4 << 20
"""The limit on traffic through a deputy per CPU second.  More costs the engines what the move would gain."""
CALL_S = 0.0005
"""How long a worker waits for one forwarded call, including the network round trip."""
LEAVES_BELOW, RETURNS_ABOVE = 0.1, 0.25
"""Seconds in forwarded calls per CPU second below which a worker may leave its job, and above which it returns."""
CALLS_FOR_EACH_TRANSFER = 3  # a pool's worker takes and gives a lock for each read and write
PIECE_BYTES, WITH_DATA_BELOW = 64 << 10, 0.2
"""A large task comes in pieces, which need no lock.  With those a worker may wait somewhat more."""
MOST_UNREST = 0.15
TALKS = "its tasks are too short: it would wait for its job more than a tenth of the time"
NO_POOL = "it shares pipes, sockets or semaphores with its job, and is not a worker of a pool"


def why_stays(surroundings: Surroundings, checks: Iterable[Check], cpu_s: float) -> str:
    """Return why the balancer must not move a process, inside or outside a job; "" if it may."""
    if (against := first_obstacle(checks, unasked=True)) is not None:
        return against.text
    if surroundings.stays:
        return "OMVIEW_STAY=1 is in its environment"
    if surroundings.worker and not surroundings.for_files:  # its traffic is for `why_worker_stays`
        return "" if surroundings.like_parent else NO_POOL
    if surroundings.traffic_bytes > MOST_BYTES_A_SECOND * max(1.0, cpu_s):
        return "it reads and writes more than it computes"
    return ""


def why_worker_stays(transfers: int, size: int, cpu_s: float, unrest: float, locks: bool = True) -> str:
    """Return why a worker must stay, comparing its reads and writes (count, bytes) with its CPU time; "" if it may go.

    `unrest`: the activity of its semaphores, as measured by `preflight/workers.py`.  `locks`: it has any.
    """
    pieces = size // PIECE_BYTES
    tasks_s = (CALLS_FOR_EACH_TRANSFER if locks else 1) * max(0, transfers - pieces) * CALL_S
    if tasks_s > LEAVES_BELOW * cpu_s or unrest > MOST_UNREST:
        return TALKS
    too_much = tasks_s + pieces * CALL_S > WITH_DATA_BELOW * max(1.0, cpu_s)
    return "it reads and writes more than it computes" if too_much else ""


def why_excluded(surroundings: Surroundings, config: Config, user: str, ordinary: bool) -> str:
    """Return the setting that excludes a program by its user or name; `ordinary`: `user` is a person, and not root."""
    if not (user in config.adopt_users if config.adopt_users else ordinary):
        return f"programs of {user} are not adopted (adopt_users)"
    names = {surroundings.name, os.path.basename(surroundings.exe)}
    if config.adopt_programs and names.isdisjoint(config.adopt_programs):
        return "it is not among adopt_programs"
    return ""


def why_not_adopted(surroundings: Surroundings, config: Config, user: str, ordinary: bool) -> str:
    """Return why the balancer must not adopt a program, or "".  The rules of `why_stays` apply as well."""
    if why := why_excluded(surroundings, config, user, ordinary):
        return why
    if is_shell(surroundings):
        return "it is the shell of a terminal"
    if whose := manager_of(surroundings):
        return f"it belongs to {whose}"
    if surroundings.nice < 0:
        return "somebody has raised its priority"
    if surroundings.sockets:
        return "it has a socket open"
    takes_keys = 0 in surroundings.tty_fds or ELSEWHERE in surroundings.terminal_at or surroundings.makes_terminal
    in_front = takes_keys and surroundings.tty_group == surroundings.group
    if in_front or (0 not in surroundings.tty_fds and shares_input(surroundings)):
        return "it is in the foreground of a terminal, or shares its input"
    return ""
