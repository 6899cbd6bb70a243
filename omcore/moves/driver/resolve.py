"""The user's decisions at a job's home: cancel a move, resolve a doubt, or confirm that a node is off."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import NoReturn

from omcore.errors import MigrationError, Refused, UsageError
from omcore.handoff import inputs
from omcore.handoff.home_end import GIVEN_UP
from omcore.handoff.records import End, How
from omcore.jobs.home.doubts import TWICE
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.waiting import until
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.parked_images import ParkedImages
from omcore.types import JobId, NodeId

CONFIRM_S = 8.0
"""How long to wait for the node that carries out a decision, which takes effect when that node confirms."""


def _waits_for(home: HomeJob, node: NodeId) -> bool:
    move = home.machine.book.move
    return home.end is None and node in ({home.runner} if move is None else {move.source, move.dest})


class Resolver:
    """Decisions about the jobs whose home is here."""

    def __init__(self, jobs: Jobs, migrator: Migrator, parking: ParkedImages) -> None:
        self._jobs = jobs
        self._migrator = migrator
        self._parking = parking
        self._context = jobs.context

    # -- cancel a move

    async def cancel(self, job: JobId) -> str:
        """Roll back a job's open move and return a message.  Raises `UsageError`, or `Refused` if too late."""
        home = self._jobs.home_of(job)
        progress = self._migrator.running(job)
        name = home.meta.name
        if progress is None:
            raise UsageError(f"{name} is not moving.", "See: omview jobs")
        dest = self._context.cluster.name(progress.dest)
        if not home.cancel_move(progress):
            raise Refused(
                f"Too late: {name} has been handed to {dest}, or is on its way back.",
                f"When it runs there, move it back: "
                f"omview migrate {name} {self._context.cluster.name(progress.source)}",
            )
        with contextlib.suppress(MigrationError, TimeoutError):
            async with asyncio.timeout(CONFIRM_S):
                await asyncio.shield(progress.done)
            return f"{name} had already moved to {dest}."
        where = self._context.cluster.name(home.runner)
        if home.end is not None:
            return f"{name} has ended meanwhile."
        if progress.running:
            return f"The move of {name} is being rolled back; it resumes on {where} as soon as {where} answers."
        return f"{name} stays on {where}."

    # -- settle a doubt

    async def resolve(self, job: JobId, choice: str, node: str = "") -> str:
        """Carry out the user's choice and return a message.  Raises `UsageError` for an invalid choice."""
        home = self._jobs.home_of(job)
        if choice == "off":
            return await self._off(home, self._context.cluster.find(node))
        if choice == "drop" and (home.hopeful or home.hearing.silent_s is not None):
            return await self._give_up(home)
        if choice == "drop" and home.checkpoints and home.checkpoints.lost:
            home.checkpoints.close(End(How.DROPPED, text=GIVEN_UP))
            await self._until(home.ended.is_set)
            if home.checkpoints.lost or not home.durable:
                self._not_written(home)
            return f"{home.meta.name} is given up, and its checkpoints are deleted."
        if choice == "drop" and home.checkpoints and home.checkpoints.restorable:
            try:
                home.checkpoints.discard()
            except OSError:
                self._not_written(home)
            return f"The checkpoints of {home.meta.name} are deleted."
        if home.lost_and_parked:
            return await self._parking.settle(home, choice)
        doubt = home.doubt
        if doubt is None or choice not in doubt.choices:
            self._no_choice(home, choice)
        holder = self._context.cluster.name(doubt.holder)
        errors = home.disk_errors
        home.feed(inputs.Decision(choice))
        await self._until(lambda: home.settled or home.disk_errors != errors)
        if home.disk_errors != errors:
            self._not_written(home)
        name = home.meta.name
        if not home.settled:
            return f"The decision stands; it is carried out as soon as {holder} answers."
        if home.end is not None:
            return f"{name} is given up." if choice == "drop" else f"{name} could not be saved: {home.end.text}."
        return f"{name} has resumed on {self._context.cluster.name(home.runner)}."

    async def off_for_list(self, job: JobId, word: str) -> str:
        """Confirm for all tasks of a list that a node is off, which queues them again.  Raises `OmError`."""
        node, name = self._context.cluster.find(word), self._jobs.queued[job].name
        where = self._context.cluster.name(node)
        there = {one: self._jobs.ancestry(one)[-1] for one in self._jobs.homes.values() if _waits_for(one, node)}
        tasks = {task for task in there.values() if task.meta.task_of == job}
        if not tasks:
            raise UsageError(f"{name} does not wait for {where}.", f"See: omview tasks {name}")
        await asyncio.gather(*(self._off(one, node) for one, task in there.items() if task in tasks))
        count = f"{len(tasks)} task{'s' * (len(tasks) > 1)}"
        return f"{name} no longer waits for {count} on {where}. See: omview tasks {name}"

    async def _give_up(self, home: HomeJob) -> str:
        """Give up a job whose runner is silent.  If that node turns up, it ends its copy."""
        where, errors = self._context.cluster.name(home.runner), home.disk_errors
        home.feed(inputs.Decision("drop"))
        await self._until(lambda: home.given_up or home.disk_errors != errors)
        if not home.given_up:
            self._not_written(home)
        return f"{home.meta.name} is given up. If {where} comes back with it, it is killed."

    def _not_written(self, home: HomeJob) -> NoReturn:
        why = f": {home.note}" if home.note else ""
        raise Refused(f"{self._context.info.name} could not record the decision{why}.", "Try again.")

    def _no_choice(self, home: HomeJob, choice: str) -> NoReturn:
        name, doubt = home.meta.name, home.doubt_view()
        if doubt is None or not doubt.choices:
            raise UsageError(f"{name} is not in doubt: there is nothing to decide.", "See: omview jobs")
        words = " or ".join(one.word for one in doubt.choices)
        raise UsageError(f"{choice} is not a valid choice for {name}.", f"omview resolve {name} {words}")

    async def _off(self, home: HomeJob, node: NodeId) -> str:
        """Handle the user's confirmation that a node is off or was rebooted since the freeze."""
        name, word = home.meta.name, self._context.cluster.name(node)
        if node == self._context.me:
            raise UsageError(f"{word} is this node, and it is not off.")
        if not _waits_for(home, node):
            raise UsageError(f"{name} does not wait for {word}.", "See: omview jobs")
        if self._context.is_up(node):
            raise Refused(
                f"{word} is responding: it is not off.",
                "If it was rebooted, it will report that; otherwise shut it down or disconnect it.",
            )
        home.feed(inputs.Attested(node))
        await self._until(lambda: home.settled or home.doubt is not None)
        if home.end is not None:
            lost = home.with_remark(f"{name} is lost: no other copy exists")
            return f"{lost}. If {word} comes back with it, it keeps running."
        if home.doubt is not None:
            return f"{name} is in doubt now: omview resolve {name} {' or '.join(home.doubt.choices)}"
        if home.settled:
            return f"{name} has resumed on {self._context.cluster.name(home.runner)}."
        return f"{word} counts as rebooted; {TWICE}. The other node of the move is asked what it holds."

    async def _until(self, condition: Callable[[], bool]) -> None:
        await until(self._context, condition, CONFIRM_S)
