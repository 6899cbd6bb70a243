"""Puts a job's files back to the moment of a checkpoint, by the steps of `file_plan.py`.  Blocking.

Whatever is cut off, replaced or removed is first copied aside and synced.  Nothing here deletes those copies, except
after it has put them back itself.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import tempfile
from pathlib import Path

import msgspec

from omcore.protocol.codec import unpack
from omcore.recovery.file_plan import Planner, Restart, Step
from omcore.recovery.inodes import entries
from omcore.recovery.saved_files import LIST, Node, SavedFiles, Stamp, content_of, copy
from omcore.shim.scratch.files import PLACES, place_of
from omcore.trust.private_files import sync_path

MOST_LOOKED_AT = 5000

Done = list[tuple[Step, str]]
"""Steps, each with the place of its copy aside."""


class Outcome(msgspec.Struct, frozen=True):
    """What a restart did to the files, and what it could not do."""

    done: Done = []
    changed: tuple[str, ...] = ()  # closed files where the job works that somebody has written since the cut


class Foresight(msgspec.Struct, frozen=True):
    """A restart that is only thought of."""

    restart: Restart
    saved: SavedFiles


def foresee(question: Foresight) -> str:
    """Raise as `check` would, without the images; return what there is to say of closed files."""
    planner = Planner(question.restart, question.saved)
    planner.plan()
    return planner.changed


def check(restart: Restart) -> None:
    """Raise if the files cannot be put back; touch nothing."""
    Planner(restart, _list_of(restart)).plan()


def carry_out(restart: Restart) -> Outcome:
    """Put all files back, or none."""
    done: Done = []
    saved = _list_of(restart)
    with contextlib.ExitStack() as undo:
        undo.callback(take_back, done)
        _put_back(restart, saved, done)
        undo.pop_all()
    cut = {step.file.path for step, _ in done if step.closed}
    return Outcome(done, tuple(path for path in _changed_since(restart, saved) if path not in cut))


def take_back(done: Done) -> None:
    """The job did not run: leave the files as they were found."""
    for step, kept in reversed(done):
        path = step.file.path
        if step.deed == "rename":
            os.rename(path, step.source)
        elif step.deed == "chmod":
            os.chmod(path, step.modes[0])
        elif step.deed in ("create", "make"):
            with contextlib.suppress(OSError):  # it was never made, or somebody has put something into it
                (os.rmdir if stat.S_ISDIR(os.lstat(path).st_mode) else os.unlink)(path)
        else:
            _write(path, step.start, Path(kept))
            if step.deed == "remove":
                shutil.copystat(kept, path)
            os.unlink(kept)
            with contextlib.suppress(OSError):  # others lie there still
                os.removedirs(os.path.dirname(kept))


def _list_of(restart: Restart) -> SavedFiles:
    return unpack(Path(restart.images, LIST).read_bytes(), SavedFiles)


def _put_back(restart: Restart, saved: SavedFiles, done: Done) -> None:
    """Each step is noted in `done` as soon as there is something to take back."""
    steps, aside = Planner(restart, saved).plan(), Path(restart.aside)
    for step in steps:
        if step.deed == "rename":
            os.rename(step.source, step.file.path)
        elif step.deed == "chmod":
            os.chmod(step.file.path, step.modes[1])
        elif step.deed == "make":
            _make(step.file.path, saved.nodes[step.file.path])
        else:
            continue
        done.append((step, ""))
    if restart.fence:  # first: then nothing can grow between the copy aside and the cut
        for step in steps:
            # A closed log is opened by its name, and the next restart must know it by its inode.
            if step.deed in ("cut", "replace") and not step.closed:
                _renew(step.file.path)
    fits = Planner(restart, saved).fits  # all has its old name by now
    writing = [step for step in steps if step.deed in ("create", "cut", "replace", "remove") and not fits(step)]
    changing = [(step, aside / step.file.path.lstrip("/")) for step in writing]
    for step, kept in changing:
        if step.deed != "create":
            _set_aside(step, kept, aside)
    for path, mode in sorted(saved.directories.items()):
        if place_of(path) in PLACES and not os.path.isdir(path):
            os.makedirs(path, 0o700)
            os.chmod(path, mode & 0o7777)
    for step, kept in changing:
        done.append((step, str(kept)))
        _do(step, Path(restart.images))
    for step in reversed(steps):  # last: a directory may be read-only
        if step.deed == "make" and step.file.stamp:
            _dress(step.file.path, step.file.stamp)


def _make(path: str, node: Node) -> None:
    if stat.S_ISDIR(node.stamp.mode):
        os.mkdir(path, 0o700)
    elif stat.S_ISFIFO(node.stamp.mode):
        os.mkfifo(path, 0o600)
    else:
        os.symlink(node.target, path)


def _do(step: Step, images: Path) -> None:
    file = step.file
    if step.deed == "remove":
        os.unlink(file.path)
        return
    if step.deed == "create":
        os.makedirs(os.path.dirname(file.path), 0o700, exist_ok=True)
    number = file.spare if file.content is None else file.content
    _write(file.path, step.start, None if step.deed == "cut" or number is None else content_of(images, number))
    if step.deed == "create" and file.stamp:
        _dress(file.path, file.stamp)
    elif step.deed == "create":
        os.chmod(file.path, file.mode & 0o777)


def _dress(path: str, stamp: Stamp) -> None:
    """Give what was made again its owner, mode and time."""
    with contextlib.suppress(OSError, OverflowError):  # only root gives files away
        os.chown(path, stamp.uid, stamp.gid, follow_symlinks=False)
    if not os.path.islink(path):
        os.chmod(path, stamp.mode & 0o7777)
    os.utime(path, ns=(stamp.mtime_ns, stamp.mtime_ns), follow_symlinks=False)


def _changed_since(restart: Restart, saved: SavedFiles) -> tuple[str, ...]:
    """Nobody knows who wrote these files, so they stay; if the job did, it may now do so a second time."""
    known = {file.path for file in (*saved.files, *(saved.inputs or ()))}
    working = [path for path, node in saved.nodes.items() if node.held] or list(saved.directories)
    found = []
    for entry in entries(working, MOST_LOOKED_AT):
        with contextlib.suppress(OSError):
            info = entry.stat(follow_symlinks=False)
            own = entry.path in known or any(entry.path.startswith(path + "/") for path in restart.hidden)
            if stat.S_ISREG(info.st_mode) and info.st_size and info.st_mtime_ns > restart.at_ns and not own:
                found.append(entry.path)
    return tuple(found)


def _write(path: str, start: int, content: Path | None) -> None:
    """Make `content` all that the file has from `start` on."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600), "wb", buffering=0) as file:
        file.seek(start)
        if content is not None:
            with open(content, "rb") as source:
                copy(source.fileno(), file.fileno(), 0, content.stat().st_size)
        file.truncate()
        os.fsync(file.fileno())


def _set_aside(step: Step, kept: Path, aside: Path) -> None:
    kept.parent.mkdir(parents=True, exist_ok=True)
    with open(step.file.path, "rb") as source, open(kept, "xb") as to:
        copy(source.fileno(), to.fileno(), step.start, os.fstat(source.fileno()).st_size)
    shutil.copystat(step.file.path, kept)
    for path in (kept, *kept.parents):
        if path.is_relative_to(aside.parent):
            sync_path(path)


def _renew(path: str) -> None:
    """Replace a file by a copy of itself, unless it would lose another name, or its owner."""
    info = os.stat(path)
    if info.st_nlink > 1:
        return
    with contextlib.suppress(PermissionError), tempfile.TemporaryDirectory(".omview", ".", os.path.dirname(path)) as to:
        new = shutil.copy2(path, to)
        os.chown(new, info.st_uid, info.st_gid)
        sync_path(Path(new))
        os.replace(new, path)
