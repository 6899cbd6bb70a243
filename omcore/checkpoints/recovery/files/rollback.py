"""Puts a job's files back to the moment of its image, at a restart or a resume.  Blocking.

Three plans are made in turn, each for what the one before has left: by the undo log (`undo/`), by the list of the job's
files (`file_plan.py`), and by the image of its /tmp (`tmp/`).  One `executor.py` makes the changes of all three.
"""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path

import msgspec

from omcore.capture import criu_images
from omcore.capture.temp_files.home_search import PLACES, place_of
from omcore.checkpoints.recovery.files import executor, image_files
from omcore.checkpoints.recovery.files.executor import Done, Executor
from omcore.checkpoints.recovery.files.file_plan import Planner
from omcore.checkpoints.recovery.files.inodes import entries
from omcore.checkpoints.recovery.files.plan_types import Restart, Step
from omcore.checkpoints.recovery.files.saved_files import LIST, Saved, SavedFiles, content_of, listed, some
from omcore.checkpoints.recovery.files.tmp import steps as tmp_steps
from omcore.checkpoints.recovery.files.tmp.plan import TmpPlanner
from omcore.checkpoints.recovery.files.undo import log as undo_log
from omcore.checkpoints.recovery.files.undo import steps as undo_steps
from omcore.checkpoints.recovery.files.undo.plan import UndoPlan, covers
from omcore.common.text import clean
from omcore.errors import Refused
from omcore.protocol.codec import unpack
from omcore.shim.lifecycle.recording import ENTRY, LogPlace, Recorded
from omcore.types import replace

MOST_LOOKED_AT = 5000


class Outcome(msgspec.Struct, frozen=True):
    """The changes that a file rollback has made, and the changed files that it left alone."""

    done: list[Done] = []
    changed: tuple[str, ...] = ()  # closed files where the job works that somebody has written since the freeze
    notes: tuple[str, ...] = ()  # sentences for the user
    has_kept: bool = False  # something that the job had written is set aside


class Foresight(msgspec.Struct, frozen=True):
    """The input for a dry run of a file rollback."""

    restart: Restart
    saved: SavedFiles


def foresee(question: Foresight) -> str:
    """Check a file rollback without the images, raising like `check`; return a note on changed closed files."""
    undo = UndoPlan(question.restart, question.saved)
    planner = Planner(_with_log(question.restart, undo), _untouched(question.saved, undo))
    try:
        planner.plan()
        _ask_without_log(question.restart, undo)
    except BlockingIOError as error:
        text = f"{clean(str(error.filename), 200)} cannot be checked while a program has a lease on it."
        raise Refused(text, "Try again when it has given up the lease.") from error
    return "; ".join(filter(None, (undo.doubt, planner.changed)))


def check(restart: Restart) -> str:
    """Raise if the job's files cannot be rolled back to the checkpoint; else say what differs.  Change nothing."""
    undo = UndoPlan(restart, saved := _list_of(restart))
    note = check_known(restart, saved, undo)
    _ask_without_log(restart, undo)
    return note


def check_known(restart: Restart, saved: SavedFiles, undo: UndoPlan) -> str:
    """Do `check` for the files that the image or the log names."""
    hidden = (*restart.hidden, *filter(place_of, undo.touched))
    tmp = TmpPlanner(replace(_with_log(restart, undo), hidden=hidden), _untouched(saved, undo))
    planner = Planner(_with_log(restart, undo), tmp.rest)
    planner.plan()
    return " ".join(filter(None, (undo.note, *planner.notes, tmp.plan().note)))


def _ask_without_log(restart: Restart, undo: UndoPlan) -> None:
    """Refuse a job that has run on without a complete log, unless the user has decided."""
    if undo.is_complete or restart.rested or restart.running or restart.as_is or restart.put_back:
        return
    why = clean(undo.contents.gap, 100) if undo.contents else "it has no undo log here"
    text = f"omview cannot tell which files the job has changed since {restart.image}: {why}."
    step = "It will repeat its work since then, so remove what it has added to files that it did not have open"
    raise Refused(text, f"{step}; then: {restart.with_option('--as-is')}")


def carry_out(restart: Restart) -> Outcome:
    """Roll back all of a job's files, or none."""
    undo, changes = UndoPlan(restart, whole := _list_of(restart)), Executor(restart.aside)
    restart = _with_log(restart, undo)
    with contextlib.ExitStack() as on_error:
        on_error.callback(executor.take_back, changes.done)
        failed = undo_steps.carry_out(undo, changes, skips_errors=restart.as_is)
        undone = list(dict.fromkeys(done.name.path for done in changes.done if done.action != "progress"))
        tmp = TmpPlanner(restart, whole)
        planner = Planner(restart, saved := tmp.rest)
        steps = planner.plan()
        image_files.let_grow(Path(restart.images), (*saved.opened, *(restart.older if saved.inputs is None else ())))
        _continue_log(restart, whole, undo)
        steps = _put_back(restart, saved, steps, changes)
        has_kept = any(done.kept for done in changes.done)
        of_tmp = tmp_steps.carry_out(tmp, tmp.plan(), changes)
        changes.sync()
        on_error.pop_all()
    cut = {step.file.path for step in steps if step.closed}
    changed = () if restart.rested or restart.recorded else _changed_since(restart, saved)
    notes = (
        *_describe(undone, steps),
        undo.note,
        f"Could not be put back: {listed(failed)}." if failed else "",
        *planner.notes,
        of_tmp,
    )
    return Outcome(changes.done, tuple(one for one in changed if one not in cut), tuple(filter(None, notes)), has_kept)


def _describe(undone: list[str], steps: list[Step]) -> list[str]:
    back = [step.file.path for step in steps if step.action in ("rename", "make", "create")]
    back += [step.file.path for step in steps if step.closed and step.action == "replace"]
    removed = [step.file.path for step in steps if step.closed and step.action in ("remove", "rmdir")]
    lists = {"Its changes are undone": undone, "Put back": back, "Removed": removed}
    return [f"{what}: {some(paths)}." for what, paths in lists.items() if paths]


def _with_log(restart: Restart, undo: UndoPlan) -> Restart:
    gap = undo.contents.gap if undo.contents else ""
    return replace(restart, recorded=undo.is_complete, gap=clean(gap, 100), undone=undo.touched, spared=undo.spared)


def _untouched(saved: SavedFiles, undo: UndoPlan) -> SavedFiles:
    """Leave out the files that can be judged only when the log has been undone."""

    def stays(path: str) -> bool:
        return not covers(undo.touched, path)

    return replace(
        saved,
        files=tuple(file for file in saved.files if stays(file.path)),
        inputs=saved.inputs and tuple(file for file in saved.inputs if stays(file.path)),
        closed=tuple(file for file in saved.closed if stays(file.path)),
        nodes={path: node for path, node in saved.nodes.items() if stays(path) or os.path.isdir(path)},
        directories={path: mode for path, mode in saved.directories.items() if stays(path)},
        sockets=tuple(filter(stays, saved.sockets)),
        compared={path: numbers for path, numbers in saved.compared.items() if stays(path)},
    )


def _continue_log(restart: Restart, saved: SavedFiles, undo: UndoPlan) -> None:
    """Tell the job's new pod to begin the log of this checkpoint again."""
    if not (restart.records and saved.undo_log):
        return
    log = None
    if undo.contents:
        log = LogPlace(undo.directory, saved.undo_log.segment, undo.contents.after, saved.undo_log.room)
    images = os.open(restart.images, os.O_RDONLY | os.O_DIRECTORY)
    try:
        state = criu_images.read_relay(images)
        ENTRY.write(state, replace(ENTRY.read(state) or Recorded(), log=log))
        criu_images.write_relay(images, state)
    finally:
        os.close(images)


def take_back(outcome: Outcome) -> None:
    """Undo a file rollback after the job has failed to start."""
    executor.take_back(outcome.done)


def end_log(restart: Restart) -> None:
    """Delete the undo log of a job that is about to run without it."""
    with contextlib.suppress(OSError):
        if found := _list_of(restart).undo_log:
            undo_log.prune(undo_log.Pruning(found.directory, None))


def _list_of(restart: Restart) -> SavedFiles:
    return unpack(Path(restart.images, LIST).read_bytes(), SavedFiles)


def _put_back(restart: Restart, saved: SavedFiles, steps: list[Step], changes: Executor) -> list[Step]:
    """Carry out the steps of a `Planner`, and return those that had something to do."""
    naming = [step for step in steps if step.action in ("rename", "chmod", "make")]
    for step in naming:
        if step.action == "rename":
            changes.rename(step.source, step.name)
        elif step.action == "chmod":
            changes.set_mode(step.name, step.modes[1])
        elif stamp := step.file.stamp:
            node = saved.nodes.get(step.file.path)
            changes.make(step.name, stat.S_IFMT(stamp.mode) | 0o700, node.target if node else "")
    planner = Planner(restart, saved)  # a new planner, because the renames are done
    writing = [step for step in steps if step.action not in ("rename", "chmod", "make") and not planner.fits(step)]
    for path, mode in sorted(saved.directories.items()):
        if place_of(path) in PLACES and not os.path.isdir(path):
            changes.make(planner.with_owners(Step("make", Saved(path, "reads"))).name, stat.S_IFDIR | mode & 0o7777)
    for step in writing:
        _write(step, Path(restart.images), changes)
    for step in reversed(naming):  # last: a directory may be read-only
        if step.action == "make" and step.file.stamp:
            changes.stamp(step.name, step.file.stamp)
    return [*naming, *writing]


def _write(step: Step, images: Path, changes: Executor) -> None:
    file = step.file
    number = file.spare if file.content is None else file.content
    content = "" if number is None else str(content_of(images, number))
    if step.action in ("remove", "rmdir"):
        changes.clear([step.name])
    elif step.action == "cut":
        changes.rewrite(step.name, file.size)
    elif step.action == "replace":
        changes.rewrite(step.name, 0, content, file.sparse)
    else:
        changes.create(step.name, content, file.sparse)
        if file.stamp:
            changes.stamp(step.name, file.stamp)
        else:
            changes.set_mode(step.name, stat.S_IFREG | file.mode & 0o777)


def _changed_since(restart: Restart, saved: SavedFiles) -> tuple[str, ...]:
    """Return other files changed since the checkpoint.  They are left alone, since their writer is unknown."""
    known = {file.path for file in saved.opened}
    working = [path for path, node in saved.nodes.items() if node.held] or list(saved.directories)
    found = []
    for entry in entries(working, MOST_LOOKED_AT):
        with contextlib.suppress(OSError):
            info = entry.stat(follow_symlinks=False)
            own = entry.path in known or any((entry.path + "/").startswith(path + "/") for path in restart.hidden)
            if stat.S_ISREG(info.st_mode) and info.st_size and info.st_mtime_ns > restart.at_ns and not own:
                found.append(entry.path)
    return tuple(found)
