"""Sends home the scratch files, such as those in /tmp, of a job that has ended on this node.

Sending is retried for as long as the home does not answer.  If the home refuses the files, if transfers fail
repeatedly, or if the user kills the job, they are kept on this node's disk, and the user is told where.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

from omcore.capture.nfs import image as network_paths
from omcore.capture.temp_files.image import FILE
from omcore.capture.temp_files.places import KEEPING, UNPLACED
from omcore.common.text import clean
from omcore.errors import CheckpointFailed, NotMovable, OmError, PeerUnreachable, Refused
from omcore.files import scratch
from omcore.handoff.records import Epoch
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.protocol.messages import BringFiles, ParkDoor
from omcore.runtime.receipts import new_receipt
from omcore.types import NodeId

log = logging.getLogger(__name__)

ASK_S = 20.0
AGAIN_S, LONGEST_S = 2.0, 60.0
"""Pause after a failure.  It doubles each time that the files were sent in vain, or could not be kept."""
MOST_SENDS = 3
GRACE_S = 3.0
"""How long files that are on their way may still take after SIGKILL."""
MOVING = "its job is moving"
"""The only refusal that is temporary."""


class ScratchSender:
    """Sends one ended job's scratch files home."""

    def __init__(self, jobs: Jobs, copy: LocalCopy, epoch: Epoch, name: str) -> None:
        self._jobs, self._context = jobs, jobs.context
        self._copy, self._epoch, self._name = copy, epoch, name
        self._ending = copy.ending
        self._image: tuple[Path, int] | None = None  # its directory and its bytes
        self._sends = 0
        self._receipt = new_receipt()  # a second merge would bring back files that were deleted since the first
        self._pause_s = AGAIN_S
        self._why = ""  # the last failure

    async def run(self) -> None:
        """Return when the files are home or kept here, or when the job is no longer this node's."""
        self._say("has ended; its files in /tmp are on their way home")
        while self._copy.home() is not None and self._epoch in self._copy.pods:
            if await self._attempt():
                break
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._pause_s):
                    await self._ending.hurry.wait()
        self._drop_image()

    async def _attempt(self) -> bool:
        """Try once to send the files.  Return True if there is nothing more to wait for."""
        sends = self._sends
        try:
            if self._why and self._ending.hurry.is_set():
                return await self._keep()
            await self._send_unless_killed()
            return True
        except TimeoutError:
            self._why, final = "it was killed before they arrived", True
        except (OmError, OSError) as error:
            self._why = _reason(error)
            if self._sends == sends and not isinstance(error, (PeerUnreachable, NotMovable)):
                self._sends += 1  # home has answered, with an error
            final = isinstance(error, (Refused, CheckpointFailed)) and self._why != MOVING
        if self._sends > sends or final:
            self._pause_s = min(2 * self._pause_s, LONGEST_S)
        if self._why == MOVING:
            self._sends = sends
        if final or self._ending.killed or self._sends >= MOST_SENDS:
            return await self._keep()
        self._wait(self._why)
        return False

    async def _send_unless_killed(self) -> None:
        async def cut_short(grace_s: float) -> None:
            """Set a deadline after SIGKILL.  A job killed while still running may finish a transfer in progress."""
            if self._ending.killed and not self._ending.hurry.is_set():
                await asyncio.sleep(grace_s)
            if self._sends or not self._ending.killed:
                await self._ending.hurry.wait()
            limit.reschedule(asyncio.get_running_loop().time() + grace_s)

        if (home := self._copy.home()) is None:
            return
        image = await self._pack()
        async with asyncio.timeout(None) as limit:
            watch = asyncio.create_task(cut_short(GRACE_S * self._context.patience(home)))
            try:
                told = await self._send(home, *image) if image[1] and not self._can_do_without(home) else ()
            finally:
                watch.cancel()
        self._ending.note = self._ending.notice = ""
        if told and told[0].startswith(UNPLACED) and not self._copy.farewell:
            self._copy.farewell, self._ending.in_farewell = clean(told[0], 300), True

    def _can_do_without(self, home: NodeId) -> bool:
        """Return whether a task should end without telling a lost home which files on NFS it has changed.

        The home's cache expires anyway, and a task that has not ended runs again if this node reboots.
        """
        pod = self._copy.pods.get(self._epoch)
        if pod is None or pod.brings_files or not self._context.is_lost(home):
            return False
        return self._jobs.records.about(self._copy.id).request is not None

    async def _pack(self) -> tuple[Path, int]:
        """Have the pod pack the job's scratch files into an image, unless it has; return its directory and size."""
        if self._image is None:
            pod = self._copy.pods[self._epoch]
            images = await self._copy.pod_options.images(self._epoch)
            try:
                self._image = images, await pod.bring(images)
            except OmError:
                self._drop_image()
                raise
        return self._image

    def _drop_image(self) -> None:
        if (gone := self._jobs.records.put_away_images(self._copy.id, self._epoch)) is not None:
            self._jobs.image_cleanup.remove(gone)

    async def _send(self, home: NodeId, images: Path, size: int) -> tuple[str, ...]:
        """Send the scratch files, and return home's messages to the user."""
        jobs, job = self._jobs, self._copy.id
        if home == self._context.me and job in jobs.homes and not jobs.homes[job].meta.part_of:  # `RunSpec.own_tmp`
            settled = await jobs.permissions.as_user(jobs.records.owner(job)).do(scratch.settle, str(images))
            jobs.components.scratch_home.tell(job, settled.told[:10], settled.conflict)
            return settled.told
        order = BringFiles(job, size, receipt=self._receipt)
        while not (reply := await self._context.ask(home, order, ParkDoor, ASK_S)).done:
            if not reply.address:
                continue
            self._sends += 1
            stream = jobs.transfers.sender(home, images, reply.address, reply.key, account=jobs.records.owner(job))
            await stream.send_all([FILE, *[network_paths.FILE] * (images / network_paths.FILE).exists()])
        return reply.told

    async def _keep(self) -> bool:
        """Store undeliverable scratch files on this node.  Return False if that fails and the job was not killed."""
        here, killed = self._context.info.name, self._ending.killed or self._ending.hurry.is_set()
        try:
            kept = await self._unpack(anywhere=killed)
        except (OmError, OSError) as error:
            why = f"{self._why}; {here} cannot keep them either: {_reason(error)}"
            if not killed:
                self._wait(why, "Make room in /var/tmp there, or give them up")
                return False
            outcome = "its files in /tmp are lost"
            self._ending.files_lost = True
        else:
            if not kept:
                return True
            why, outcome = self._why, f"its files in /tmp did not come home, and are kept on {here} in {kept}"
            self._ending.files_lost = str(Path(kept).parent) in KEEPING[1:]
        log.warning("files of an ended job stay job=%s outcome=%s", self._copy.id[:8], outcome)
        self._copy.farewell = outcome  # visible to all users, so it omits the reason, which may name files
        self._ending.in_farewell = True
        self._say(outcome, f"{outcome} ({why})")
        return True

    async def _unpack(self, anywhere: bool) -> str:
        owner = self._jobs.permissions.as_user(self._jobs.records.owner(self._copy.id))
        if self._image is not None:
            order = scratch.Keeping(str(self._image[0]), anywhere)
        elif (pod := self._copy.pods.get(self._epoch)) is None:
            return ""
        else:  # memory has no room for the image
            spool = await owner.do(scratch.spool, anywhere)
            order = scratch.Keeping(spool, anywhere, spooled=True)
            try:
                await pod.bring(Path(spool))
            except OmError:
                await owner.do(scratch.unspool, spool)
                raise
        return await owner.do(scratch.keep, order)

    def _wait(self, why: str, advice: str = "") -> None:
        here = self._context.info.name
        note = f"has ended; its files in /tmp wait on {here}: {why}"
        if note != self._ending.note:
            log.warning("files of an ended job wait job=%s error=%s", self._copy.id[:8], why)
            self._context.cluster.event("kept", self._name, note)  # home may be out of reach
            advice = advice or f"To keep them on {here} instead"
            self._say(note, f"{self._name} {note}. {advice}: omview kill -s KILL {self._name}")

    def _say(self, note: str, notice: str = "") -> None:
        self._ending.note, self._ending.notice = note, notice
        self._copy.streams.say_runner()


def _reason(error: OmError | OSError) -> str:
    return clean(error.text if isinstance(error, OmError) else str(error.strerror), 300).rstrip(".")
