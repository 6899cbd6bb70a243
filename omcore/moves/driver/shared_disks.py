"""Proves which disks a home shares with other nodes, and so finds the places that a job would have on each."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections import defaultdict
from collections.abc import AsyncIterator

import msgspec

from omcore.common.text import clean
from omcore.errors import RemoteProtocolError
from omcore.files.home_mount import mount_checks
from omcore.files.places import kernel_mark, passages, proof, survey, witnesses
from omcore.files.places.proof import Proof
from omcore.files.places.table import TEMPORARY, Work, is_proven, table_for
from omcore.jobs.ownership import account_for, lends_unasked, why_none_leaves
from omcore.jobs.registry import Jobs
from omcore.language.task_lines import as_typed, programs_of
from omcore.protocol.messages import AskDisks, AskMarks, Disks, DisksTold, Mark, Marks
from omcore.runtime.handlers import Handlers
from omcore.types import Account, Actor, Check, NodeId, PlaceTable, RunSpec, replace
from omcore.users.run_as import UserRunner

ASK_S = 10.0
_RETRY_S = 30.0  # how long a proof holds in which a file system has not answered
_PASSAGES_S = 10.0  # how long those of a table hold; no stamp tells of a new link or a changed mode
_MOST_TRIED = 1000
_LONGEST_LIST = 4 << 20  # bytes, for the paths of all witnesses
_SYSTEM_CRIU = "criu_system"
_OWN_FILES = "To use that node's own files instead: --files check"
_OWN_TMP = 'To use that node\'s own instead, put into its config.toml: own_paths = ["/tmp", "/var/tmp"]'


class Placement(msgspec.Struct, frozen=True):
    """Where a job would get its files on a node."""

    table: PlaceTable | None = None  # None: nothing comes from home, and the node needs no view
    proven: bool = True  # its directory is on a shared disk, or is meant to be the node's own
    refusal: Check | None = None  # why the node cannot take it


class _Known(msgspec.Struct):
    proof: Proof
    at: float
    tried: set[str]  # the jobs' directories that were offered for a witness


class SharedDisks:
    """Both ends of the proof.  It is kept for each node and user until a mount table changes."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs, self._context = jobs, jobs.context
        self._disks: dict[NodeId, Disks] = {}
        self._known: dict[tuple[NodeId, int], _Known] = {}
        self._turns: dict[tuple[NodeId, int], asyncio.Lock] = defaultdict(asyncio.Lock)
        self._passages: dict[tuple[PlaceTable, str, int], tuple[float, PlaceTable]] = {}

    def handlers(self) -> Handlers:
        return Handlers(nodes={AskDisks: self._tell, AskMarks: self._look_up})

    async def work_of(self, spec: RunSpec, account: Account | None = None) -> Work:
        """Return what decides the places of a job that starts."""
        paths = (word.removeprefix("PATH=") for word in spec.env if word.startswith("PATH="))
        called = programs_of(as_typed(spec.command)[-1]) if spec.batch and spec.command[-2:-1] == ("-c",) else ()
        programs = (spec.command[0], *spec.programs, *called)
        command = survey.Command(spec.cwd, programs, next(paths, os.defpath))
        work = await self._jobs.permissions.as_user(account).do(survey.work_of, command)
        return replace(work, gpus=bool(spec.queue and spec.queue.gpus))

    async def place(
        self,
        node: NodeId,
        work: Work,
        actor: Actor | None = None,
        account: Account | None = None,
        within_s: float = ASK_S,
    ) -> Placement:
        """Return the places that a job of this home would have on a node.  Raises `OmError`."""
        if node == self._context.me:
            return Placement()
        if no := self.why_closed(node):
            return Placement(None, False, no)
        found, told = await self._prove(node, work, actor, account, within_s)
        if told.lacks_program:
            work = replace(work, home_system=True)
        table, proven = table_for(found, work), is_proven(found, work.directory)
        if table is None:
            return Placement(None, proven)
        no_view = [one for one in told.no_view if one.code != _SYSTEM_CRIU or table.is_at_home("/usr")]
        if not (obstacle := self._why_not_served(node, actor) or next(iter(no_view), None)):
            return Placement(await self._with_passages(table, found, work, account), proven)
        if not proven:
            text = f"{clean(work.directory, 200)} is not on a disk that it shares with {self._context.info.name}"
            own = _OWN_FILES
        elif any(map(table.is_at_home, TEMPORARY)):
            text = f"a job may use the /tmp of {self._context.info.name}"
            own = _OWN_TMP
        elif log := next(filter(table.appends_through_home, work.appended), ""):
            text = f"it appends to {clean(log, 200)}, which {self._context.info.name} would have to serve"
            own = _OWN_FILES
        else:
            return Placement()
        hint = f"{clean(obstacle.hint, 200).rstrip('.')}. {own}"
        why = clean(obstacle.text, 300).replace("This node", "it", 1).replace("The CRIU of this node", "its CRIU", 1)
        return Placement(table, False, Check.refusal(obstacle.code, f"{text}, and {why}", hint))

    async def shared_with(self, node: NodeId) -> tuple[tuple[str, bool], ...]:
        """Return the mount points of this machine's disks, and whether each is proven on a node.  Raises `OmError`."""
        found, _ = await self._prove(node, Work(survey.home_directory(_uid(None))), None, None)
        ours = {one.point for one in found.home.mounts if one.point not in TEMPORARY}
        return tuple((top, same) for top, same in sorted(found.regions.items()) if same or top in ours)

    async def why_unserved(self, node: NodeId) -> Check | None:
        """Return why a node gets none of this home's files by default, if so.  Raises `OmError`."""
        told = await self._context.ask(node, AskDisks(), DisksTold, ASK_S)
        return self.why_closed(node) or next((one for one in told.no_view if one.code != _SYSTEM_CRIU), None)

    def why_closed(self, node: NodeId) -> Check | None:
        """Return why a node can have no job of this home, with whatever files, if so."""
        return why_none_leaves(self._context, node)

    def _why_not_served(self, node: NodeId, owner: Actor | None) -> Check | None:
        if owner is None or lends_unasked(self._jobs, owner, node):
            return None
        text = f"{self._context.info.name} takes no jobs from it, and so serves its files only on request"
        return Check.refusal("not_served", text, "To serve them: --files home")

    async def _with_passages(self, table: PlaceTable, found: Proof, work: Work, account: Account | None) -> PlaceTable:
        """Only a job that can do without its home gains by them."""
        if not table.independent:
            return table
        now, key = self._context.now(), (table, found.node.stamp, _uid(account))
        self._passages = {one: kept for one, kept in self._passages.items() if now < kept[0] + _PASSAGES_S}
        if (kept := self._passages.get(key)) is None:
            opened = await self._jobs.permissions.as_user(account).do(passages.find, passages.Ways(table, found))
            kept = self._passages[key] = now, opened
        if any(map(kept[1].leads_through_home, (work.directory, *work.named))):
            return replace(table, independent=False)
        return kept[1]

    # -- the proof, at home

    async def _prove(
        self, node: NodeId, work: Work, actor: Actor | None, account: Account | None, within_s: float = ASK_S
    ) -> tuple[Proof, DisksTold]:
        before = self._disks.get(node)
        question = AskDisks(before.stamp if before else "", work.programs)
        told, ours = await asyncio.gather(self._context.ask(node, question, DisksTold, within_s), self._own_disks())
        if (theirs := _apart_from_clone(told.disks, ours) if told.disks else before) is None:
            raise RemoteProtocolError(f"{self._context.cluster.name(node)} has not described its disks.")
        self._disks[node], key = theirs, (node, _uid(account))
        async with self._turns[key]:
            known, now = self._known.get(key), self._context.now()
            if (
                known is None
                or (known.proof.home.stamp, known.proof.node.stamp) != (ours.stamp, theirs.stamp)
                or (known.proof.late and now > known.at + _RETRY_S)
            ):
                marks = await self._marks(node, proof.tops_of(ours, theirs), actor, account)
                known = self._known[key] = _Known(proof.begin(ours, theirs, *marks), now, set())
            is_open = known.proof.region_of(work.directory) in known.proof.open
            if known.proof.open and (not known.tried or (is_open and work.directory not in known.tried)):
                known.proof = await self._witness(node, known.proof, work.directory, actor, account)
                known.tried = {work.directory, *(known.tried if len(known.tried) < _MOST_TRIED else ())}
            found = proof.with_automounts(known.proof, work.directory)
            return proof.with_automounts(found, survey.home_directory(_uid(account))), told

    async def _marks(
        self, node: NodeId, paths: tuple[str, ...], actor: Actor | None, account: Account | None
    ) -> tuple[dict[str, Mark], dict[str, Mark]]:
        question = AskMarks(paths, actor)
        ours, theirs = await asyncio.gather(
            self._jobs.permissions.as_user(account).do(survey.marks, question),
            self._context.ask(node, question, Marks, ASK_S),
        )
        return ours.found, theirs.found

    async def _witness(
        self, node: NodeId, found: Proof, directory: str, actor: Actor | None, account: Account | None
    ) -> Proof:
        places = witnesses.Places(proof.witness_places(found, (survey.home_directory(_uid(account)), directory)))
        async with _keeping_witnesses(self._jobs.permissions.as_user(account), places) as files:
            if not files:
                return found
            return proof.witnessed(found, files, *await self._marks(node, tuple(files.values()), actor, account))

    async def _own_disks(self) -> Disks:
        for_root = os.geteuid() == 0 and not self._jobs.permissions.system
        return await asyncio.to_thread(survey.disks, self._context.config.own_paths, for_root)

    # -- the node's answers

    async def _tell(self, _: NodeId, question: AskDisks) -> DisksTold:
        disks = await self._own_disks()
        lacks = bool(question.programs) and await asyncio.to_thread(survey.lacks, question.programs)
        return DisksTold(None if disks.stamp == question.known else disks, lacks, mount_checks(self._jobs.criu))

    async def _look_up(self, sender: NodeId, question: AskMarks) -> Marks:
        if self._jobs.permissions.system and question.actor is None:  # for no user: only the mount points
            points = {one.point for one in (await self._own_disks()).mounts}
            return await asyncio.to_thread(survey.marks, AskMarks(tuple(points.intersection(question.paths))))
        account = account_for(self._jobs, sender, question.actor) if self._jobs.permissions.system else None
        return await self._jobs.permissions.as_user(account).do(survey.marks, question)


def _apart_from_clone(theirs: Disks, ours: Disks) -> Disks:
    """Return a node's disks with a boot ID that equals home's only if they have one kernel."""
    if theirs.boot != ours.boot or kernel_mark.is_here(theirs.kernel_mark):
        return theirs
    return replace(theirs, boot=f"clone of {ours.boot}")


@contextlib.asynccontextmanager
async def _keeping_witnesses(owner: UserRunner, places: witnesses.Places) -> AsyncIterator[dict[str, str]]:
    """Have the owner create and lock witnesses, and yield their paths by region."""
    our_end, their_end = socket.socketpair()
    with their_end:
        reader, writer = await asyncio.open_unix_connection(sock=our_end, limit=_LONGEST_LIST)
        keeping = asyncio.create_task(owner.do(witnesses.keep, places, their_end.detach()))
    try:
        line = await reader.readline()
        yield msgspec.json.decode(line, type=dict[str, str]) if line else {}
    finally:
        writer.close()
        await asyncio.shield(keeping)  # raises why there was no line


def _uid(account: Account | None) -> int:
    return account.uid if account else os.geteuid()
