"""Applies or undoes one step of rolling a job's files back to a checkpoint.  Blocking; all raise OSError.

Another user may have taken a name since the plan was made, so each step walks its path safely, with a `Spot`.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Iterator
from itertools import count
from pathlib import Path

from omcore.capture.temp_files.safe_files import Handle, Spot
from omcore.checkpoints.recovery.files.plan_types import Step
from omcore.checkpoints.recovery.files.saved_files import Node, Stamp, content_of, copy
from omcore.keys.private_files import sync_path


def rename(step: Step, old: str, new: str) -> None:
    """Rename a file or directory for a rollback step."""
    with _spot(step, old) as source, _spot(step, new) as target:
        os.rename(source.name, target.name, src_dir_fd=source.directory, dst_dir_fd=target.directory)


def set_mode(step: Step, mode: int) -> None:
    """Set the mode of a rollback step's file."""
    with _spot(step) as spot, spot.trusted() as handle:
        os.chmod(handle.path, mode)


def make(step: Step, node: Node) -> None:
    """Make a directory, named pipe or link, which is private until `finish`."""
    with _spot(step, make=True) as spot:
        if stat.S_ISDIR(node.stamp.mode):
            os.mkdir(spot.name, 0o700, dir_fd=spot.directory)
        elif stat.S_ISFIFO(node.stamp.mode):
            os.mkfifo(spot.name, 0o600, dir_fd=spot.directory)
        else:
            os.symlink(node.target, spot.name, dir_fd=spot.directory)


def finish(step: Step, stamp: Stamp) -> None:
    """Set the owner, mode and time of an entry that `make` created."""
    with _spot(step) as spot, spot.trusted() as handle:
        handle.insist(stat.S_IFMT(stamp.mode))
        _stamp(handle.path, stamp)


def change(step: Step, images: Path) -> None:
    """Create, truncate, replace or remove a file, as a rollback step demands."""
    file = step.file
    with _spot(step, make=step.action == "create") as spot:
        if step.action in ("remove", "rmdir"):
            with spot.trusted() as handle:
                handle.insist(stat.S_IFREG if step.action == "remove" else stat.S_IFDIR)
            spot.remove()  # NFS keeps a file that is still open
            return
        number = file.spare if file.content is None else file.content
        with _written(
            spot, step, None if step.action == "cut" or number is None else content_of(images, number)
        ) as path:
            if step.action == "create" and file.stamp:
                _stamp(path, file.stamp)
            elif step.action == "create":
                os.chmod(path, file.mode & 0o777)


def undo(step: Step, kept: str) -> None:
    """Undo a rollback step; `kept` is the path of the copy that was set aside."""
    if step.action == "rename":
        rename(step, step.file.path, step.source)
    elif step.action == "chmod":
        set_mode(step, step.modes[0])
    elif step.action == "rmdir":
        if step.file.stamp and not os.path.lexists(step.file.path):
            make(step, Node(step.file.stamp))
            finish(step, step.file.stamp)
    elif step.action in ("create", "make"):
        with contextlib.suppress(OSError), _spot(step) as spot:  # never made, or somebody has put something into it
            spot.trusted().close()
            spot.remove()
    else:
        with _spot(step) as spot, _written(spot, step, Path(kept)) as path:
            if step.action == "remove":
                shutil.copystat(kept, path)
            else:  # by a new time, the next attempt would take this for the change of another program
                before = os.stat(kept)
                with contextlib.suppress(PermissionError):  # only its owner may set the time
                    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        os.unlink(kept)
        with contextlib.suppress(OSError):  # the directory is not empty
            os.removedirs(os.path.dirname(kept))


def unused(aside: Path, path: str) -> Path:
    """Return a free place below `aside` for a version of this file.  Further ones go into aside/2/ and so on."""
    places = ((aside / str(number) if number > 1 else aside) / path.lstrip("/") for number in count(1))
    return next(kept for kept in places if not os.path.lexists(kept) and _has_way(kept, aside))


def _has_way(kept: Path, aside: Path) -> bool:
    """Return False if a file or link that was set aside has the name of a directory above this path."""
    way = (one for one in kept.parents if one.is_relative_to(aside))
    return not any(one.is_symlink() or one.is_file() for one in way)


def make_aside(aside: Path) -> None:
    """Make the directory for what is set aside.  It is private, since the directories above a source may be."""
    aside.mkdir(0o700, parents=True, exist_ok=True)
    if (info := aside.stat()).st_mode & 0o077 and info.st_uid == os.geteuid():
        with contextlib.suppress(PermissionError):  # a disk without modes
            aside.chmod(0o700)


def set_aside(step: Step, kept: Path, aside: Path) -> None:
    """Copy what the step would destroy to `kept`, below `aside`, and sync it."""
    make_aside(aside)
    kept.parent.mkdir(parents=True, exist_ok=True)
    with _spot(step) as spot, _plain(spot) as handle:
        with open(handle.path, "rb") as source, open(kept, "xb") as to:
            copy(source.fileno(), to.fileno(), step.start, os.fstat(source.fileno()).st_size)
        shutil.copystat(handle.path, kept)
    for path in (kept, *kept.parents):
        if path.is_relative_to(aside.parent):
            sync_path(path)


@contextlib.contextmanager
def _spot(step: Step, path: str = "", make: bool = False) -> Iterator[Spot]:
    """Open the directory of a step's path without following links, and put the full path into any OSError."""
    try:
        with Spot(path or step.file.path, make=make, top="/", trusts=step.trusts) as spot:
            yield spot
    except OSError as error:
        if not str(error.filename).startswith("/") or str(error.filename).startswith("/proc/"):
            error.filename = path or step.file.path
        raise


@contextlib.contextmanager
def _plain(spot: Spot) -> Iterator[Handle]:
    with spot.trusted() as handle:
        handle.insist(stat.S_IFREG)
        yield handle


@contextlib.contextmanager
def _written(spot: Spot, step: Step, content: Path | None) -> Iterator[str]:
    """Replace a file's data from the step's start with `content`, and yield a path to the open file."""
    if spot.info() is None:
        fd = spot.create()
    else:
        with _plain(spot) as handle:
            if step.action == "create" and handle.info.st_nlink > 1:
                raise OSError(errno.EEXIST, "somebody has just linked another file there")
            fd = os.open(handle.path, os.O_WRONLY)
    with open(fd, "wb", buffering=0) as file:
        file.truncate(file.seek(step.start))
        if content is not None:
            with open(content, "rb") as source:
                copy(source.fileno(), fd, 0, content.stat().st_size, step.file.sparse)
        os.fsync(fd)
        yield f"/proc/self/fd/{fd}"


def _stamp(path: str, stamp: Stamp) -> None:
    with contextlib.suppress(OSError, OverflowError):  # only root gives files away
        os.chown(path, stamp.uid, stamp.gid)
    if not stat.S_ISLNK(stamp.mode):
        os.chmod(path, stamp.mode & 0o7777)
    os.utime(path, ns=(stamp.mtime_ns, stamp.mtime_ns))
