"""Puts a job's files back to the moment of a checkpoint.  Blocking.

Whatever is cut off, replaced or removed is first copied aside and synced.  Nothing here deletes those copies, except
after it has put them back itself.
"""

from __future__ import annotations

import contextlib
import filecmp
import os
import shutil
import tempfile
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from omcore.errors import Refused
from omcore.protocol.codec import unpack
from omcore.recovery.open_files import LIST, Saved, SavedFiles, content_of, copy, tail_of, writers
from omcore.shim.scratch_files import PLACES, place_of
from omcore.text import clean
from omcore.trust.private_files import sync_path

Deed = Literal["create", "cut", "replace", "remove"]


class Step(NamedTuple):
    """What is done to one file."""

    deed: Deed
    file: Saved

    @property
    def start(self) -> int:
        """The bytes before this offset stay as they are."""
        return self.file.size if self.deed == "cut" else 0


class Restart(msgspec.Struct, frozen=True):
    """What a restart says about the files in its images."""

    images: str
    hidden: tuple[str, ...]  # directories that no job may touch
    same_node: bool  # the job saw these mounts and this /tmp
    as_is: bool
    aside: str = ""  # what is cut off lies below this directory, under its own path
    fence: bool = False  # each file gets a new inode, so that an old copy that still runs cannot write to it


Done = list[tuple[Step, str]]
"""Steps, each with the place of its copy aside."""


def check(restart: Restart) -> None:
    """Raise if the files cannot be put back; touch nothing."""
    Rollback(restart).plan()


def carry_out(restart: Restart) -> Done:
    """Put all files back, or none."""
    done: Done = []
    with contextlib.ExitStack() as undo:
        undo.callback(take_back, done)
        Rollback(restart).carry_out(Path(restart.aside), restart.fence, done)
        undo.pop_all()
    return done


def take_back(done: Done) -> None:
    """The job did not run: leave the files as they were found."""
    for step, kept in reversed(done):
        if step.deed == "create":
            Path(step.file.path).unlink(missing_ok=True)
            continue
        _write(step.file.path, step.start, Path(kept))
        if step.deed == "remove":
            shutil.copymode(kept, step.file.path)
        os.unlink(kept)
        with contextlib.suppress(OSError):  # others lie there still
            os.removedirs(os.path.dirname(kept))


class Rollback:
    """The files of one restart; all methods raise OSError or `OmError`."""

    def __init__(self, restart: Restart) -> None:
        self._images = Path(restart.images)
        self._hidden = tuple(os.path.realpath(path) + "/" for path in restart.hidden)
        self._same_node = restart.same_node
        self._as_is = restart.as_is
        self._saved = unpack((self._images / LIST).read_bytes(), SavedFiles)

    def plan(self) -> list[Step]:
        """Return what must be done, and touch nothing."""
        for path in (*(file.path for file in self._saved.files), *self._saved.directories):
            if "\0" in path or os.path.realpath(path) != path or (path + "/").startswith(self._hidden):
                raise Refused(f"{clean(path, 200)} leads elsewhere than at the checkpoint.", "Is there a new link?")
        for mount in self._saved.mounts if self._same_node else ():
            if not (os.path.isdir(mount + "/.") and os.path.ismount(mount)):  # the dot wakes an automounter
                raise Refused(f"{clean(mount, 200)} is not mounted.", "Mount it.")
        busy = writers(file.path for file in self._saved.files if file.use != "reads")
        steps = [Step(deed, file) for file in self._saved.files if (deed := self._deed(file, file.path in busy))]
        for deed, file in steps:
            name = clean(file.path, 200)
            if file.path in busy:
                raise Refused(f"Process {busy[file.path]} has {name} open for writing.", "End that process first.")
            if deed != "create" and not os.access(file.path, os.W_OK) and not self._fits(Step(deed, file)):
                raise Refused(f"The job's owner may not write to {name} any more.", "See: ls -l")
            foreign = not self._same_node and place_of(file.path) and file.content is not None
            if foreign and deed != "create" and not self._fits(Step(deed, file)):
                raise Refused(f"{name} is another file here.", "Move it away, or choose another node with --on.")
        return steps

    def _deed(self, file: Saved, busy: bool) -> Deed | None:
        there = os.path.lexists(file.path)
        if there and not os.path.isfile(file.path):
            raise Refused(f"{clean(file.path, 200)} is no plain file any more.", "Move it away.")
        if file.use == "absent":
            return "remove" if there else None
        if file.content is not None and not there:
            return "create"
        if file.use == "reads" or (file.use == "appends" and there and (file.common or busy)):
            return None
        if file.use == "appends" and there:
            with open(file.path, "rb") as log:
                if tail_of(log.fileno(), file.size) == file.tail:
                    return "cut"
        if file.content is not None:
            return "replace"
        if not self._as_is:
            text = f"{clean(file.path, 200)} no longer holds what the job had written at the checkpoint."
            raise Refused(text, "Put it back; or, if it was rotated: omview restore JOB --as-is")
        return None if there else "create"

    def carry_out(self, aside: Path, fence: bool, done: Done) -> None:
        """Put the files back; each step is noted in `done` before it begins."""
        steps = [(step, aside / step.file.path.lstrip("/")) for step in self.plan()]
        if fence:  # first: then nothing can grow between the copy aside and the cut
            for step, _ in steps:
                if step.deed in ("cut", "replace"):
                    _renew(step.file.path)
        changing = [(step, kept) for step, kept in steps if not self._fits(step)]
        for step, kept in changing:
            if step.deed != "create":
                _set_aside(step, kept, aside)
        for path, mode in sorted(self._saved.directories.items()):
            if place_of(path) in PLACES and not os.path.isdir(path):
                os.makedirs(path, 0o700)
                os.chmod(path, mode & 0o7777)
        for step, kept in changing:
            done.append((step, str(kept)))
            self._do(step)

    def _fits(self, step: Step) -> bool:
        if step.deed == "replace" and step.file.content is not None:
            return filecmp.cmp(content_of(self._images, step.file.content), step.file.path, shallow=False)
        return step.deed == "cut" and os.path.getsize(step.file.path) == step.file.size

    def _do(self, step: Step) -> None:
        file = step.file
        if step.deed == "remove":
            os.unlink(file.path)
            return
        if step.deed == "create":
            os.makedirs(os.path.dirname(file.path), 0o700, exist_ok=True)
        content = None if step.deed == "cut" or file.content is None else content_of(self._images, file.content)
        _write(file.path, step.start, content)
        if step.deed == "create":
            os.chmod(file.path, file.mode & 0o777)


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
    shutil.copymode(step.file.path, kept)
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
