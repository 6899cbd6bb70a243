"""Carries out a plan for the temporary files, and undoes it if the job does not start.  All raise OSError."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
from pathlib import Path

import msgspec

from omcore.capture.temp_files import image
from omcore.capture.temp_files.file_state import State
from omcore.capture.temp_files.home_search import place_of
from omcore.capture.temp_files.merge import Merge
from omcore.capture.temp_files.safe_files import Spot
from omcore.checkpoints.recovery.files.file_steps import make_aside
from omcore.checkpoints.recovery.files.saved_files import copy
from omcore.checkpoints.recovery.files.tmp.plan import Plan, TmpPlanner, some_paths
from omcore.common.libc import checked, libc
from omcore.common.text import clean
from omcore.protocol import frames
from omcore.types import replace

_MOST_STATES, _MOST_DELETED = 16, 50_000  # that a job remembers of each file, and of files that it no longer has


class Changes(msgspec.Struct, frozen=True):
    """What was done to this node's temporary files.  Paths are bytes, because a name need not be UTF-8."""

    aside: str = ""
    removed: list[bytes] = []  # each has a copy below `aside`
    made: list[bytes] = []
    metadata: list[tuple[bytes, bytes]] = []  # the packed former state of what was removed or adjusted
    note: str = ""


def carry_out(planner: TmpPlanner) -> Changes:
    """Give the job's temporary files their saved state, all or none, and leave only the private ones to its pod."""
    plan, done = planner.plan(), Changes(os.path.realpath(planner.restart.aside))
    with contextlib.ExitStack() as undo:
        undo.callback(take_back, done)
        _set_aside(plan.aside, done)
        told = _put(planner, plan, done) if plan.put else []
        if planner.shared:
            _hand_over(planner, plan)
        undo.pop_all()
    if gone := sorted(map(os.fsdecode, done.removed)):
        told.insert(0, f"What this node had as {some_paths(gone)} is set aside in {done.aside}")
    return replace(done, note=" ".join([*(f"{clean(one, 700)}." for one in told[:3]), plan.warning]).strip())


def take_back(done: Changes) -> None:
    """Return the temporary files to the state in which they were found."""
    for path in sorted(map(os.fsdecode, done.made), reverse=True):
        with contextlib.suppress(OSError), Spot(path, write=True) as spot:  # never made, or others have filled it
            spot.remove()
    removed = sorted(map(os.fsdecode, done.removed))
    for path in removed:
        with _kept(done, path) as kept, Spot(path, write=True) as spot:
            _duplicate(kept, spot)
    for name, state in sorted(done.metadata, reverse=True):
        with contextlib.suppress(OSError), Spot(os.fsdecode(name)) as spot, spot.open() as handle:
            handle.insist((was := State.unpack(frames.unpack(state))).kind)
            handle.apply(was)
    for path in reversed(removed):
        with contextlib.suppress(OSError):  # a directory is not empty
            (os.rmdir if stat.S_ISDIR(os.lstat(done.aside + path).st_mode) else os.unlink)(done.aside + path)
            os.removedirs(os.path.dirname(done.aside + path))


def _kept(done: Changes, path: str) -> Spot:
    return Spot(done.aside + path, make=True, top=done.aside)


def _set_aside(paths: list[str], done: Changes) -> None:
    if not paths:
        return
    make_aside(Path(done.aside))
    for path in paths:
        with Spot(path) as spot, _kept(done, path) as kept:
            _note_state(spot, done)
            _duplicate(spot, kept)
    fd = os.open(done.aside, os.O_DIRECTORY)
    try:
        checked(libc.syncfs(fd))
    finally:
        os.close(fd)
    for path in reversed(paths):
        try:
            with Spot(path, write=True) as spot:
                spot.remove()
            done.removed.append(os.fsencode(path))
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:  # other programs' files keep their directory
                raise OSError(error.errno, error.strerror, path) from error


def _note_state(spot: Spot, done: Changes) -> State:
    with spot.open() as handle:
        state = handle.state(read=False)
    done.metadata.append((os.fsencode(spot.path), frames.pack(state.pack())))
    return state


def _duplicate(source: Spot, target: Spot) -> None:
    """Copy a file of any kind to a free name; a directory is copied without its contents."""
    with source.open() as handle:
        info, kind = handle.info, stat.S_IFMT(handle.info.st_mode)
        if kind == stat.S_IFDIR:
            with contextlib.suppress(FileExistsError):
                os.mkdir(target.name, 0o700, dir_fd=target.directory)
        elif kind == stat.S_IFLNK:
            os.symlink(os.readlink("", dir_fd=handle.fd), target.name, dir_fd=target.directory)
        elif kind != stat.S_IFREG:
            os.mknod(target.name, kind | 0o600, dir_fd=target.directory)
        else:
            handle.unlock(stat.S_IRUSR)
            with open(handle.path, "rb") as old, open(target.create(), "wb") as new:
                copy(old.fileno(), new.fileno(), 0, info.st_size)
                shutil.copystat(handle.path, f"/proc/self/fd/{new.fileno()}")


def _put(planner: TmpPlanner, plan: Plan, done: Changes) -> list[str]:
    """Place the planned files, and return notices for the user."""
    put, same = set(plan.put), set(plan.same)
    entries = [entry for path, entry in planner.entries.items() if path in put or path in same]
    # A merge applies what differs from its base.  So the base is the local state where the image is to win.
    bases: image.History = {}
    for entry in entries:
        if entry.path in same:
            bases[entry.path] = [entry.state()]
        elif os.path.lexists(entry.path):
            with Spot(entry.path) as spot:
                bases[entry.path] = [_note_state(spot, done)]
        else:
            done.made.append(os.fsencode(entry.path))
    with open(planner.image, "rb") as file:
        merge = Merge(file.fileno(), entries, bases)
        try:
            merge.run()
        except ValueError as error:
            raise OSError(errno.EIO, str(error)) from error
    for _, problem in merge.failed:
        raise problem
    return merge.told


def _hand_over(planner: TmpPlanner, plan: Plan) -> None:
    """Take the shared places out of the pod's image, and give the pod the states that other nodes may still have."""
    earlier = {path: seen for path, seen in planner.earlier.items() if path not in planner.entries}
    earlier = dict(list(earlier.items())[-_MOST_DELETED:])
    # A file that stays as another program has written it is forgotten, or it would count as the job's next time.
    for path in (*plan.put, *plan.same, *(path for path, entry in planner.entries.items() if entry.used)):
        state = planner.entries[path].state()
        earlier[path] = [*(one for one in planner.earlier.get(path, ()) if not state.same(one)), state][-_MOST_STATES:]
    with open(planner.image, "r+b", buffering=0) as file:
        entries, history = image.read(file.fileno())
        entries = [entry for entry in entries if place_of(entry.path) not in planner.shared]
        history = {path: seen for path, seen in history.items() if place_of(path) not in planner.shared}
        image.write_list(file.fileno(), entries, history, {path: seen for path, seen in earlier.items() if seen})
