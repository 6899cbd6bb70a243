"""Checks whether a job could resume on this node from a checkpoint; used for storing, listing and restarting."""

from __future__ import annotations

import asyncio
import shlex
import shutil
import time
from typing import NamedTuple

from omcore.checkpoints.recovery import archive, node_fit
from omcore.checkpoints.recovery.files import open_files, rollback
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import Saved, SavedFiles, Stamp
from omcore.checkpoints.recovery.files.spares import SYSTEM
from omcore.checkpoints.recovery.owners import about_of, new_images, stops
from omcore.checkpoints.recovery.slow_requests import refusing_os_errors
from omcore.checkpoints.recovery.store import Store, StoredCheckpoint, open_archives
from omcore.common.text import clean
from omcore.errors import OTHER_FILES, OmError, Refused
from omcore.jobs.registry import Jobs
from omcore.moves.driver.preflight import Preflight
from omcore.preflight.needs import Needs
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Look, Manifest, Serial
from omcore.transfer import compression
from omcore.types import JobId, NodeId, replace
from omcore.users.run_as import UserRunner

PASSING = ("port_taken", "no_memory", "no_room")
"""Codes of checks for temporary conditions, which may have passed by the time the job is lost."""
IF_LOST = "if it is lost, its restart may need --put-back or --as-is: "
"""Begins a reason that is only a warning."""
UNPACKED_BYTES = 256 << 20
"""A lost job's images are unpacked for a listing up to this size; larger ones would take too long."""
_ELSEWHERE = "Choose another node with --on."


class Prospect(NamedTuple):
    """Whether a checkpoint can be restored here: `Kept.prospect` and `Kept.why_not`."""

    kind: str = "good"
    why_not: str = ""


class Prospects:
    """Checks whether checkpoints can be restored on this node."""

    def __init__(self, jobs: Jobs, preflight: Preflight, store: Store) -> None:
        self._store = store
        self._jobs = jobs
        self._context = jobs.context
        self._preflight = preflight
        self.failed: dict[tuple[JobId, Serial], Prospect] = {}  # why the last restart failed although all checks passed

    async def ever(self, entry: StoredCheckpoint, home: NodeId, owner: UserRunner) -> str:
        """Return why this node could not restore a checkpoint even with --as-is and --put-back, or ""."""
        look = Look(running=True, as_is=True, put_back=True)
        try:
            await self.check_node(entry.manifest, home, owner, look)
            await self._check_files(entry, owner, look, replace(list_of(entry.manifest), files=()))
        except Refused as no:
            return no.text.rstrip(".")
        return ""

    async def now(self, entry: StoredCheckpoint, home: NodeId, owner: UserRunner, look: Look) -> Prospect:
        """Return whether a restart would be refused now, and why, with a hint."""
        node_fits = False
        try:
            await self.check_node(entry.manifest, home, owner, look)
            node_fits = True  # from here on, an option or a file that is put back helps
            if not (look.running or look.as_is) and entry.manifest.image_bytes <= UNPACKED_BYTES:
                await self._check_with_images(entry, home, owner, look)  # first, because its refusal is the restart's
            changed = await self._check_files(entry, owner, look, list_of(entry.manifest))
        except OmError as no:
            kind = "remediable" if node_fits or no.code == OTHER_FILES else "refused"
            return Prospect(kind, f"{no.text} {no.hint}".rstrip(". "))
        if not look.trying and (failed := self.failed.get((entry.manifest.job, entry.manifest.serial))):
            return failed
        if entry.manifest.trial == "failed" and not look.trying:
            return Prospect("refused", trial_failure(entry.manifest))
        warnings = [IF_LOST + changed] if changed and look.running else []
        warnings += [not_shown(entry.manifest)] if entry.manifest.trial != "passed" and not look.trying else []
        return Prospect("warning", "; ".join(warnings)) if warnings else Prospect()

    async def check_node(
        self, manifest: Manifest, home: NodeId, owner: UserRunner, look: Look, unasked: bool = False
    ) -> None:
        """Raise `Refused` if this node lacks something that the job needs and that a restart does not restore."""
        if manifest.zstd and not compression.known():
            raise Refused("its Python was built without zstd.", "Install omview there with another Python.")
        saved = list_of(manifest)
        volumes = open_files.Volumes(manifest.volumes | (manifest.working if unasked else {}), saved.nodes)
        if manifest.disk != self._context.me and (path := await owner.do(open_files.elsewhere, volumes)):
            disk = self._context.cluster.name(manifest.disk)
            raise Refused(f"its files in {clean(path, 200)} are on a disk of {disk}.", f"It can be restored on {disk}.")
        needs = node_fit.unplanned(unpack(manifest.needs, Needs), saved, look.as_is and not look.running)
        if owner.account is not None:  # the home decides which user is checked, not the runner
            needs = replace(needs, uid=owner.account.uid, user=about_of(manifest).user)
        await node_fit.check(
            self._preflight,
            needs,
            home,
            stops=lambda check: stops(self._jobs, check, owner) and not (look.running and check.code in PASSING),
            command=_command(manifest),
            elsewhere=_ELSEWHERE,
        )
        if not look.running and manifest.image_bytes > self._jobs.room():
            raise Refused("too little memory.", _ELSEWHERE)

    def files_of(self, entry: StoredCheckpoint, look: Look, images: str = "", home: NodeId | None = None) -> Restart:
        """Return the options for planning the rollback of a checkpoint's files."""
        manifest, at_ns = entry.manifest, int(entry.at * 1e9)
        # Of a checkpoint that has no list of its inputs, the times must do.
        changed_ns = 0 if "/" in manifest.volumes else at_ns  # a guest does not see those of home's files
        older = tuple(
            Saved(file.path, "reads", file.size, stamp=Stamp(file.mode, file.mtime_ns, changed_ns))
            for file in unpack(manifest.needs, Needs).files
            if file.size >= 0 and not (file.build_id or file.path.startswith(SYSTEM))
        )
        restart = Restart(images, self._jobs.masks(), manifest.disk == self._context.me, look.as_is, older=older)
        began_ns = at_ns - int(about_of(manifest).age_s * 1e9)
        private = () if home == self._context.me else manifest.apart
        restart = replace(restart, began_ns=began_ns, private=private, same_places=manifest.apart)
        if look.lost_s:
            restart = replace(restart, lost_ns=time.time_ns() - int(look.lost_s * 1e9))
        return replace(restart, put_back=look.put_back, command=_command(manifest), running=look.running, at_ns=at_ns)

    async def _check_files(self, entry: StoredCheckpoint, owner: UserRunner, look: Look, saved: SavedFiles) -> str:
        with refusing_os_errors(self._context):
            return await owner.do(rollback.foresee, rollback.Foresight(self.files_of(entry, look), saved))

    async def _check_with_images(self, entry: StoredCheckpoint, home: NodeId, owner: UserRunner, look: Look) -> None:
        """Check the files using the images: only they have the names of all files near the job."""
        manifest = entry.manifest
        with refusing_os_errors(self._context):
            images = await new_images(self._jobs, owner)
            try:
                archives = open_archives(self._store.place(manifest.job, manifest.serial), manifest)
                if not await owner.do(archive.read, archive.Unpacking(str(images), manifest), *archives):
                    await owner.do(rollback.check, self.files_of(entry, look, str(images), home))
            finally:
                await asyncio.to_thread(shutil.rmtree, images, True)


def trial_failure(manifest: Manifest) -> str:
    """Say why the rehearsal of a checkpoint has failed."""
    return f"a trial restore has failed: {clean(manifest.trial_note, 300)}"


def not_shown(manifest: Manifest) -> str:
    """Say that a checkpoint was not rehearsed, and why."""
    why = clean(manifest.trial_note, 300) or "an earlier release has taken it"
    return f"it was not shown that the checkpoint can be restored: {why}"


def list_of(manifest: Manifest) -> SavedFiles:
    """Return the summary of a checkpoint's files; raises `RemoteProtocolError`."""
    return unpack(manifest.files, SavedFiles) if manifest.files else SavedFiles((), {})


def _command(manifest: Manifest) -> str:
    return f"omview restore {shlex.quote(about_of(manifest).name or manifest.job[:8])} --at {manifest.serial[1]}"
