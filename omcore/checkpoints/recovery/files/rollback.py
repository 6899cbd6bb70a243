"""Puts a job's files back to the moment of a checkpoint, by its undo log and then by `file_plan.py`.  Blocking.

Whatever is cut off, replaced or removed is first copied aside and synced.  Nothing here deletes those copies, except
after it has put them back itself.
"""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path

import msgspec

from omcore.capture import criu_images
from omcore.capture.temp_files.home_search import PLACES, place_of
from omcore.checkpoints.recovery.files import file_steps, image_files
from omcore.checkpoints.recovery.files.file_plan import Planner
from omcore.checkpoints.recovery.files.inodes import entries
from omcore.checkpoints.recovery.files.plan_types import Restart, Step
from omcore.checkpoints.recovery.files.saved_files import LIST, Node, Saved, SavedFiles, Stamp, listed
from omcore.checkpoints.recovery.files.tmp import steps as tmp_steps
from omcore.checkpoints.recovery.files.tmp.plan import TmpPlanner
from omcore.checkpoints.recovery.files.undo import log as undo_log
from omcore.checkpoints.recovery.files.undo import steps as undo_steps
from omcore.checkpoints.recovery.files.undo.plan import UndoPlan, covers
from omcore.common.text import clean
from omcore.errors import Refused
from omcore.protocol.codec import unpack
from omcore.shim.lifecycle.recording import ENTRY
from omcore.types import replace

MOST_LOOKED_AT = 5000

Done = list[tuple[Step, str]]
"""Completed rollback steps, each with the path of the copy that was set aside."""


class Outcome(msgspec.Struct, frozen=True):
    """The completed steps of a file rollback, and the changed files that it left alone."""

    done: Done = []
    changed: tuple[str, ...] = ()  # closed files where the job works that somebody has written since the freeze
    notes: tuple[str, ...] = ()  # see `Planner.notes`
    tmp: tmp_steps.Changes = msgspec.field(default_factory=tmp_steps.Changes)
    undone: undo_steps.Undone = msgspec.field(default_factory=undo_steps.Undone)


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
    tmp = TmpPlanner(replace(restart, hidden=hidden), _untouched(saved, undo))
    planner = Planner(_with_log(restart, undo), tmp.rest)
    planner.plan()
    return " ".join(filter(None, (undo.note, *planner.notes, tmp.plan().note)))


def _ask_without_log(restart: Restart, undo: UndoPlan) -> None:
    """Refuse a job that has run on without a complete log, unless the user has decided."""
    if undo.is_complete or restart.rested or restart.running or restart.as_is or restart.put_back:
        return
    why = clean(undo.contents.gap, 100) if undo.contents else "it has no undo log here"
    text = f"omview cannot tell which files the job has changed since {restart.image}: {why}."
    step = "Put back what it would add to a second time, except the files that it had open"
    raise Refused(text, f"{step}; then: {restart.with_option('--as-is')}")


def carry_out(restart: Restart) -> Outcome:
    """Roll back all of a job's files, or none."""
    done: Done = []
    undo = UndoPlan(restart, whole := _list_of(restart))
    undoer, restart = undo_steps.Undoer(undo, restart.aside, skips_errors=restart.as_is), _with_log(restart, undo)
    with contextlib.ExitStack() as on_error:
        on_error.callback(take_back, Outcome(done, undone=undoer.undone))
        undoer.carry_out()
        tmp = TmpPlanner(restart, whole)
        planner = Planner(restart, saved := tmp.rest)
        steps = planner.plan()
        image_files.let_grow(Path(restart.images), (*saved.opened, *(restart.older if saved.inputs is None else ())))
        _continue_log(restart, whole, undo)
        _put_back(restart, saved, steps, done)
        changes = tmp_steps.carry_out(tmp)
        on_error.pop_all()
    cut = {step.file.path for step, _ in done if step.closed}
    changed = () if restart.rested or restart.recorded else _changed_since(restart, saved)
    failed = f"Could not be put back: {listed(list(map(os.fsdecode, one)))}." if (one := undoer.undone.failed) else ""
    notes = undo.note, failed, *planner.notes, changes.note
    return Outcome(done, tuple(path for path in changed if path not in cut), notes, changes, undoer.undone)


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
    log = [undo.directory, saved.undo_log.segment, undo.contents.after, saved.undo_log.room] if undo.contents else None
    images = os.open(restart.images, os.O_RDONLY | os.O_DIRECTORY)
    try:
        state = criu_images.read_relay(images)
        criu_images.write_relay(images, state | {ENTRY: state.get(ENTRY, {"temporary": []}) | {"log": log}})
    finally:
        os.close(images)


def take_back(outcome: Outcome) -> None:
    """Undo a file rollback after the job has failed to start."""
    tmp_steps.take_back(outcome.tmp)
    for step, kept in reversed(outcome.done):
        file_steps.undo(step, kept)
    undo_steps.take_back(outcome.undone)


def end_log(restart: Restart) -> None:
    """Delete the undo log of a job that is about to run without it."""
    with contextlib.suppress(OSError):
        if found := _list_of(restart).undo_log:
            undo_log.prune(undo_log.Pruning(found.directory, None))


def _list_of(restart: Restart) -> SavedFiles:
    return unpack(Path(restart.images, LIST).read_bytes(), SavedFiles)


def _put_back(restart: Restart, saved: SavedFiles, steps: list[Step], done: Done) -> None:
    """Roll back the files, adding each step to `done` as soon as there is something to undo."""
    aside = Path(restart.aside)
    for step in steps:
        if step.action == "rename":
            file_steps.rename(step, step.source, step.file.path)
        elif step.action == "chmod":
            file_steps.set_mode(step, step.modes[1])
        elif step.action == "make" and step.file.stamp:
            file_steps.make(step, saved.nodes.get(step.file.path, Node(step.file.stamp)))
        else:
            continue
        done.append((step, ""))
    planner = Planner(restart, saved)  # a new planner, because the renames are done
    writing = [step for step in steps if step.action not in ("rename", "chmod", "make") and not planner.fits(step)]
    changing = [(step, file_steps.unused(aside, step.file.path)) for step in writing]
    for step, kept in changing:
        if step.action not in ("create", "rmdir"):
            file_steps.set_aside(step, kept, aside)
    for path, mode in sorted(saved.directories.items()):
        if place_of(path) in PLACES and not os.path.isdir(path):
            missing = planner.with_owners(Step("make", Saved(path, "reads")))
            file_steps.make(missing, Node(Stamp(stat.S_IFDIR, 0)))
            file_steps.set_mode(missing, mode & 0o7777)
    for step, kept in changing:
        done.append((step, str(kept)))
        file_steps.change(step, Path(restart.images))
    for step in reversed(steps):  # last: a directory may be read-only
        if step.action == "make" and step.file.stamp:
            file_steps.finish(step, step.file.stamp)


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
