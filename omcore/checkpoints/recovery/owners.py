"""Determines who owns a checkpoint on a system engine, and which nodes may store it."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from pathlib import Path

from omcore.checkpoints.recovery.files.inodes import bytes_below
from omcore.common.file_server import bounded
from omcore.common.paths import ASIDE, IMAGES_MODE, RUNTIME_MODE, is_tmpfs, make_public
from omcore.errors import Refused
from omcore.host.linux import quota
from omcore.jobs.info import About, checked_about
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs
from omcore.keys.private_files import sync_path
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Manifest, PrepareRestart, TakeCheckpoint
from omcore.types import Actor, Check, NodeId
from omcore.users.rules import ROOT, listed
from omcore.users.run_as import UserRunner

IN_MEMORY = ("no_memory", "no_room")
"""Codes of the checks that apply only if images are kept in memory."""
ON_DISK = "checkpoint-images"
_SPARE_BYTES = 64 << 20


def about_of(told: Manifest | TakeCheckpoint | PrepareRestart) -> About:
    """Return the description of a checkpoint's job; raises `RemoteProtocolError`."""
    return checked_about(unpack(told.about, About))


def owner_of(jobs: Jobs, home: NodeId, manifest: Manifest) -> UserRunner:
    """Return the user that the job would run as here; raises `Refused` if this node rejects it from that home."""
    about = about_of(manifest)
    return jobs.permissions.as_user(account_for(jobs, home, Actor(about.uid, about.user), manifest.job))


def check_whose(jobs: Jobs, told: Manifest | TakeCheckpoint, uid: int) -> None:
    """Raise `Refused` if a checkpoint names a user other than `uid`: the job would resume with their rights."""
    if jobs.permissions.system and about_of(told).uid != uid:
        raise Refused("That checkpoint names another owner than its job has.", "See: omview audit")


def trusted(jobs: Jobs, node: NodeId, uid: int) -> bool:
    """Return whether a node may receive this user's checkpoints, which expose a job's memory, without running it."""
    context, permissions = jobs.context, jobs.permissions
    number = context.cluster.number(node)
    if node == context.me:
        return True
    if uid == ROOT:
        return permissions.takes_root(node, number)
    return permissions.may_pull(node, number) or listed(context.config.homes, node, number)


def needs_disk(jobs: Jobs, owner: UserRunner, size: int) -> bool:
    """Return whether images of this size must go to disk because they do not fit into memory."""
    room = min(jobs.room(), quota.free_bytes(jobs.images))
    return size > 0 and size + size // 10 + _SPARE_BYTES > room and _has_disk(jobs, owner)


def _has_disk(jobs: Jobs, owner: UserRunner) -> bool:
    """Return whether this owner's images can go to disk.  Users cannot access a system engine's state directory."""
    return owner.account is None and not bounded(is_tmpfs)(jobs.context.paths.state)


def stops(jobs: Jobs, check: Check, owner: UserRunner) -> bool:
    """Return whether this preflight result rules out checkpoints for a job of this owner."""
    return check.fatal and not (check.code in IN_MEMORY and _has_disk(jobs, owner))


async def new_images(jobs: Jobs, owner: UserRunner, size: int = 0) -> Path:
    """Create an image directory, in memory unless `needs_disk`; a starting engine deletes it."""
    path = jobs.images / f"checkpoint-{secrets.token_hex(8)}"
    if needs_disk(jobs, owner, size):
        path = await asyncio.to_thread((jobs.context.paths.state / ON_DISK / path.name).resolve)
        await asyncio.to_thread(path.mkdir, 0o700, True)
    elif owner.account is None:
        path.mkdir(mode=0o700)
    else:
        await asyncio.to_thread(jobs.permissions.directory, owner.account, str(path))
    return path


def aside_of(jobs: Jobs, owner: UserRunner) -> Path:
    """Create the directory for data that restarts remove from a user's files.  Blocking; raises OSError, `OmError`."""
    paths = jobs.context.paths
    if owner.account is None:
        (path := paths.state / ASIDE).mkdir(mode=0o700, exist_ok=True)
    else:
        path = make_public(make_public(paths.data, RUNTIME_MODE) / ASIDE, IMAGES_MODE) / str(owner.account.uid)
        with contextlib.suppress(FileExistsError):
            jobs.permissions.directory(owner.account, str(path))
        sync_path(paths.data)
    sync_path(path.parent)
    return path


async def aside_bytes(jobs: Jobs, owner: UserRunner) -> int:
    """Return the size of the data that restarts removed from a user's files and kept, on a system engine."""
    path = jobs.context.paths.data / ASIDE / str(owner.account.uid) if owner.account else None
    return await owner.do(bytes_below, str(path)) if path and path.exists() else 0
