"""Shows that a checkpoint can be restored: unpacks it, and rehearses a restore while the job runs on.

A checkpoint is kept whatever comes of that, since the rehearsal has only stand-ins for the job's files.
"""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

from omcore.checkpoints.recovery import archive
from omcore.checkpoints.recovery.owners import new_images
from omcore.checkpoints.recovery.store import open_archives
from omcore.common.text import clean
from omcore.errors import TRANSIENT, CheckpointFailed, CopyDiffers, OmError, WrongProcessor
from omcore.handoff.records import Epoch
from omcore.host.criu import failed_at_network
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.runner.rehearsal import REHEARSAL_S
from omcore.pods.control.pod import Pod
from omcore.preflight.room import POD_BYTES
from omcore.protocol.messages import Manifest
from omcore.types import replace
from omcore.users.run_as import UserRunner

_POD = (1 << 30) + 1  # names the rehearsal's pod, beyond all moves and beside that of a save


async def tried(jobs: Jobs, owner: UserRunner, manifest: Manifest, place: Path, rss_bytes: int) -> Manifest:
    """Return the manifest of the archive in `place`, with the result of a rehearsal or the reason for none."""
    copy = jobs.copies.get(manifest.job)
    if copy is None or jobs.going_down:
        return replace(manifest, trial_note="the job or its node was ending")
    if manifest.image_bytes + max(manifest.image_bytes, rss_bytes) > min(jobs.room(), jobs.free_now() - POD_BYTES):
        return replace(manifest, trial_note="its node had too little free memory for a trial restore")
    try:
        await _unpack_and_rehearse(jobs, copy, owner, manifest, place)
    except OmError as error:
        if isinstance(error, CheckpointFailed):
            jobs.criu_logs.note(copy.id, copy.home(), error)
        trial = "failed" if _would_recur(error) else ""
        return replace(manifest, trial=trial, trial_note=clean(error.text.rstrip("."), 300))
    except OSError as error:
        return replace(manifest, trial_note=f"a trial restore could not be set up ({error.strerror})")
    return replace(manifest, trial="passed")


def _would_recur(error: OmError) -> bool:
    """Return whether a real restore would fail too.  It would have the node's addresses."""
    if isinstance(error, CopyDiffers | WrongProcessor):
        return error.code != TRANSIENT
    return isinstance(error, CheckpointFailed) and error.in_criu and not failed_at_network(error.log_tail)


async def _unpack_and_rehearse(jobs: Jobs, copy: LocalCopy, owner: UserRunner, manifest: Manifest, place: Path) -> None:
    images = await new_images(jobs, owner)
    try:
        if await owner.do(archive.read, archive.Unpacking(str(images), manifest), *open_archives(place, manifest)):
            raise CheckpointFailed("its archive cannot be read again")
        if jobs.running_pod(copy.id) is None:
            raise CheckpointFailed("the job has moved or ended meanwhile")
        await _rehearse(jobs, copy, images, Epoch(manifest.serial[0], _POD))
    finally:
        await asyncio.to_thread(shutil.rmtree, images, True)


async def _rehearse(jobs: Jobs, copy: LocalCopy, images: Path, epoch: Epoch) -> None:
    context, pod = jobs.context, None
    try:
        spec = await copy.pod_options.spec(epoch, context.me, None)
        # In a network of its own the copy finds its ports free, and nobody can reach it.
        pod = await Pod.create(replace(spec, own_net=True), lambda _: None, jobs.pod_fork_server)
        copy.pod_options.tie_to_owner(pod)
        await pod.rehearse(images, REHEARSAL_S * context.patience(), stand_ins=True)
    finally:
        if pod is not None:
            await pod.retire()
        jobs.records.drop_pod(copy.id, epoch)
