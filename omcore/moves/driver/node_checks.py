"""Asks both nodes of a move whether it is possible, and which files must go along."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from omcore.capture.temp_files.home_search import PLACES
from omcore.common.text import mib
from omcore.errors import LOSS, NotMovable, Refused, RemoteProtocolError
from omcore.files import scratch
from omcore.files.places.table import IN_MEMORY, TEMPORARY, TRAPPED_ARCHITECTURE
from omcore.handoff.records import MOST_RSS_BYTES
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.progress import BY_ITSELF, MoveProgress
from omcore.jobs.move_terms import MoveTerms
from omcore.jobs.network_options import NetworkOptions
from omcore.jobs.registry import Jobs
from omcore.jobs.runner import lock_gap
from omcore.moves.driver.destination_places import Mover, ask_with_places
from omcore.moves.driver.files.saved_copies import send_along
from omcore.moves.driver.home_files import HomeFiles
from omcore.moves.driver.reachability import Reachability
from omcore.moves.driver.retry import MOST_TRIES
from omcore.preflight.compatibility import way_back
from omcore.preflight.file_numbers import changed_numbers
from omcore.preflight.meetings import checks_on_leaving
from omcore.preflight.needs import Needs, copied_databases, still
from omcore.preflight.obstacles import first_obstacle
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages import CheckNeeds, Examine, Examined, NeedsChecked
from omcore.protocol.requests import Migrate
from omcore.runtime.context import Context
from omcore.shim.protocol import Scratch
from omcore.types import Actor, Check, Files, HomeDoor, NodeId, PlaceTable, replace
from omcore.types.losses import accepts_kind

ASK_S = 10.0
LOOKS = 3  # checks of files that appear, vanish or grow, before a move is refused
WALK_S, _WALK_LOOK_S = 2.0, 0.05  # how long a move waits, in all its tries, for the end of a walk
PASSING = ("file_missing", "file_size")
_TMP_ERASED = Check.refusal(
    "tmp_erased", "a reboot of its home has erased /tmp, where it may have had files", "Let it finish where it is."
)
_TMPDIR = "Start it with TMPDIR on a disk that both nodes share."


class Taken(NamedTuple):
    """How a job's files in scratch directories such as /tmp are moved, with their size and number."""

    how: Scratch
    size: int = 0
    files: int = 0


class Provided(NamedTuple):
    """What a destination was given of a job's files before its move."""

    table: PlaceTable | None = None  # what the job gets from its home
    token: bytes = b""  # names the offer of that
    copies: bytes = b""  # the digest of its saved copies


class Route(NamedTuple):
    """The two nodes of a move, and how the job finds its files at the destination."""

    source: NodeId | None
    dest: NodeId
    files: Files
    places: dict[str, str]  # scratch directories for the destination to compare with its own
    job: HomeJob | None = None  # or that of the process; None: a process of this node that is in no job


class NodeVerdict(NamedTuple):
    """A destination's answer, its checks together with home's, and the places that would be home's there."""

    answer: NeedsChecked
    checks: tuple[Check, ...]
    table: PlaceTable | None


class NodeChecks:
    """The questions that a job's home puts to other nodes, for a forecast or before a move."""

    def __init__(self, jobs: Jobs, home_files: HomeFiles, reachability: Reachability) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._home_files = home_files
        self._reachability = reachability

    async def prepare(
        self, request: Migrate, home: HomeJob, dest: NodeId, terms: MoveTerms, files: Files, progress: MoveProgress
    ) -> tuple[Examined, NeedsChecked, Provided, Taken]:
        """Run preflight on both nodes, then provide the job's files there while the job still runs."""
        name, unasked = self._context.cluster.name(dest), progress.by in BY_ITSELF
        before: Needs | None = None
        may_lose = not unasked and accepts_kind(terms.accept, changed_numbers.CODE)  # else each try waits a share
        looks, until = 0, self._context.now() + WALK_S / (1 if may_lose else MOST_TRIES)
        while True:
            examined = await self.examine(home, terms.tcp, may_stream=not terms.park)
            examined, before = without_transient_files(examined, before)
            own = first_obstacle(examined.checks, request.allow_unknown, unasked, terms.accept)
            if own is not None and (own.code != LOSS or own.transient):  # else a refusal of `dest` says more
                raise _not_movable(home, own)
            places = await asyncio.to_thread(scratch.places)
            if home.meta.part_of:  # its files stay its own until they return to its job, wherever that is by then
                places |= dict.fromkeys(examined.apart, "")
            route = Route(home.runner, dest, files, places, home)
            answer, checks, table = await self.check_destination(examined, terms, route, ASK_S)
            fatal = first_obstacle(checks, unasked=unasked, accept=terms.accept)
            if is_mid_walk(checks) and not any(check.fatal for check in checks) and self._context.now() < until:
                await asyncio.sleep(_WALK_LOOK_S)
            elif fatal is None or fatal.code not in PASSING or (looks := looks + 1) == LOOKS:
                break  # else the file may have been renamed or deleted between the checks
        if own is not None and (fatal is None or fatal.code == LOSS):
            raise _not_movable(home, own)
        if fatal is not None:
            raise Refused(f"{home.meta.name} cannot move to {name}: {fatal.text}.", fatal.hint, code=fatal.error_code)
        taken = await self._taken(home, terms, examined, answer, name)
        examined = replace(examined, scratch_bytes=taken.size, scratch_files=taken.files)
        copies = await send_along(self._jobs, home, dest, examined.copies, table) if examined.copies else b""
        if table is None:
            return examined, answer, Provided(copies=copies), taken
        token, door = await self._home_files.offer(home, dest, examined, table)
        how = replace(taken.how, returns_for=self._returns_for(home, door))
        return examined, answer, Provided(table, token, copies), taken._replace(how=how)

    def _returns_for(self, home: HomeJob, door: HomeDoor) -> tuple[str, ...]:
        """Return the paths in /dev/shm of which a job needs no copy.  A drained home's will soon be gone."""
        context = self._context
        has_trap = os.uname().machine == TRAPPED_ARCHITECTURE
        if home.runner != context.me or not has_trap or context.settings.drain or self._jobs.going_down:
            return ()
        paths = (os.path.join(IN_MEMORY, os.fsdecode(one.name)) for one in door.in_memory)
        return tuple(path for path in paths if path.isprintable())

    async def examine(
        self,
        home: HomeJob,
        tcp: str = "",
        since: int = 0,
        sample: bool = False,
        may_stream: bool = True,
        forecast: bool = False,
        along: tuple[str, ...] = PLACES,
    ) -> Examined:
        """Ask the node that runs a job whether it can move, and what it needs elsewhere."""
        name = self._context.cluster.name(home.runner)
        question = Examine(home.id, tcp, since, sample, may_stream=may_stream, forecast=forecast, along=along)
        examined = await self._context.ask(home.runner, question, Examined, ASK_S)
        if not (0 <= examined.rss_bytes <= MOST_RSS_BYTES and 0 <= examined.scratch_bytes <= MOST_RSS_BYTES):
            raise RemoteProtocolError(f"{name} reported an impossible size: {examined.rss_bytes} bytes.")
        if home.runner != self._context.me and await self._home_files.servers.has_erased_tmp(home.id):
            examined = replace(examined, checks=(*examined.checks, _TMP_ERASED))
        if examined.copies:  # they go along, so no node's files at their paths matter
            needs, mounted = unpack(examined.needs, Needs), {file.path for file in examined.copies}
            files = tuple(file for file in needs.files if file.path not in mounted)
            examined = replace(examined, needs=pack(replace(needs, files=files)))
        return examined

    async def check_destination(
        self, examined: Examined, terms: MoveTerms, route: Route, within_s: float
    ) -> NodeVerdict:
        """Ask a destination whether it can run the job."""
        network, files = terms.ties, route.files
        question = CheckNeeds(
            examined.needs,
            network.address,
            files,
            source=route.source,
            places=route.places,
            home_net=network.at_home,
            streamed_bytes=examined.streamed_bytes,
        )
        mover = self._mover(examined, route)
        answer, table = await ask_with_places(
            self._home_files.disks,
            route.dest,
            mover,
            question,
            lambda asked: self._context.ask(route.dest, asked, NeedsChecked, within_s),
            within_s=within_s,
        )
        closed: tuple[Check, ...] = ()
        if not any(check.code == "port_closed" for check in answer.checks):
            parks = route.source if terms.park else None
            closed = await self._check_home_reachable(route.dest, bool(table), network, parks)
        if table and route.source in (None, self._context.me):
            closed += lock_gap.foreseen(unpack(examined.needs, Needs), table)
        leaves_home = route.source in (None, self._context.me) and route.dest != self._context.me
        of_meetings = checks_on_leaving(mover.needs.meetings if leaves_home else (), table)
        one_way = no_way_back(self._context, route.source, route.dest)
        answer = replace(answer, checks=(*answer.checks, *of_meetings, *one_way))
        return NodeVerdict(answer, (*closed, *answer.checks, *_left_behind(examined, answer)), table)

    def _mover(self, examined: Examined, route: Route) -> Mover:
        needs = unpack(examined.needs, Needs)
        away, table = route.source not in (None, self._context.me), examined.table
        shared = (place for place in TEMPORARY if place not in examined.apart)
        kept = tuple(place for place in shared if table is None or table.is_at_home(place))
        if route.job is None:
            owner = Actor(needs.uid, needs.user)
            return Mover(needs, owner, self._jobs.permissions.account(owner, needs.gid), kept=kept)
        meta, (owner, account) = route.job.meta, self._home_files.owner(route.job)
        return Mover(
            needs, owner, account, began_in=meta.cwd, away=away, table=table, kept=kept, own_outputs=meta.own_outputs
        )

    async def _check_home_reachable(
        self, dest: NodeId, served: bool, network: NetworkOptions, parks: NodeId | None
    ) -> tuple[Check, ...]:
        """Check that `dest` can reach home's files or network, and that the source can park images here."""
        closed = await self._reachability.why_no_stream(dest) if served or network.at_home else ()
        if parks not in (None, dest) and self._context.me != dest:
            closed += await self._reachability.why_no_stream(parks)
        return closed

    async def _taken(
        self, home: HomeJob, terms: MoveTerms, examined: Examined, answer: NeedsChecked, name: str
    ) -> Taken:
        """Return how the job's scratch files move, and their size; raises `Refused` if they cannot."""
        how = Scratch(answer.apart or (), self._home_files.began_ns(home))
        if not (answer.apart or examined.apart):
            return Taken(how)
        found = await self.examine(home, terms.tcp, how.since, along=answer.apart or ())
        size = found.scratch_bytes
        if 2 * size + examined.rss_bytes > answer.room_bytes:  # once in the image, and once unpacked
            text = f"{mib(size)} of its files in {' or '.join(PLACES)} would go along"
            raise Refused(f"{home.meta.name} cannot move to {name}: {text}, and there is no room.", _TMPDIR)
        return Taken(how, size, found.scratch_files)


def _not_movable(home: HomeJob, check: Check) -> NotMovable:
    return NotMovable(f"{home.meta.name} cannot move: {check.text}.", check.hint, code=check.error_code)


def _left_behind(examined: Examined, answer: NeedsChecked) -> Iterator[Check]:
    """Yield checks for what the job cannot take along.  Only its home has the results of both nodes."""
    needs = unpack(examined.needs, Needs)
    yield from copied_databases(needs, (*examined.apart, *(answer.apart or ())))


def is_mid_walk(checks: Iterable[Check]) -> bool:
    """Return whether a move would lose file numbers that it would probably not lose a moment later."""
    return any(check.code == changed_numbers.CODE and check.transient for check in checks)


def no_way_back(context: Context, source: NodeId | None, dest: NodeId) -> tuple[Check, ...]:
    """Warn if a job of this home could not return from `dest`.  Nothing speaks against coming home."""
    there, here = context.cluster.infos.get(source or context.me), context.cluster.infos.get(dest)
    if there is None or here is None or dest == context.me:
        return ()
    return tuple(way_back(there.criu, here.criu, f"on {there.name}", f"on {here.name}"))


def without_transient_files(examined: Examined, before: Needs | None) -> tuple[Examined, Needs]:
    """Return a preflight result without short-lived and scratch files, and the `before` for the next call."""
    now = scratch.elsewhere(unpack(examined.needs, Needs), examined.apart)
    return replace(examined, needs=pack(still(before, now))), now
