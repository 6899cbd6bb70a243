"""Plans the steps that return a job's files to their state at its image, or explains why it cannot.  Blocking.

`resume`, `batch`, `restore` and automatic restarts all decide by this plan.  It changes nothing.  Only the list of
the names near the job needs the images, so checkpoints can be listed without unpacking them.
"""

from __future__ import annotations

import filecmp
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from omcore.capture.nfs.network_mounts import NetworkMounts, refresh
from omcore.capture.temp_files.home_search import place_of
from omcore.checkpoints.recovery.files import locks
from omcore.checkpoints.recovery.files.file_places import Places
from omcore.checkpoints.recovery.files.inodes import is_same_inode, untouched
from omcore.checkpoints.recovery.files.nearby_plan import NearbyFiles
from omcore.checkpoints.recovery.files.open_files import writers, written_unseen
from omcore.checkpoints.recovery.files.plan_types import Restart, Step
from omcore.checkpoints.recovery.files.saved_files import (
    Node,
    Saved,
    SavedFiles,
    above,
    check_not_leased,
    content_of,
    digest_of,
    some,
    tail_of,
)
from omcore.checkpoints.recovery.files.spares import with_digest
from omcore.common.text import clean
from omcore.errors import OTHER_FILES, Refused


class Planner:
    """Plans the file rollback for one restart; methods raise OSError or `Refused`."""

    def __init__(self, restart: Restart, saved: SavedFiles) -> None:
        self._restart = restart
        self._saved = saved
        self._places = Places(restart, saved)
        self.now = self._places.now
        self._grown: list[Saved] = []
        self._made: set[str] = set()
        self.changed = ""  # after `plan`: says which closed files are in the way
        self.notes: list[str] = []  # and what differs without being in the way

    def plan(self) -> list[Step]:
        """Return the rollback steps in execution order."""
        saved, restart = self._saved, self._restart
        for mount in saved.mounts if restart.same_node else ():
            if not (os.path.isdir(mount + "/.") and os.path.ismount(mount)):  # the dot wakes an automounter
                raise Refused(f"{clean(mount, 200)} is not mounted.", "Mount it.", code=OTHER_FILES)
        mounts, known = NetworkMounts(), (file.path for file in (*saved.opened, *saved.closed, *saved.logs))
        refresh(path for path in (*known, *saved.nodes, *saved.sizes, *saved.searched) if mounts.kind_at(path))
        for path in (*(file.path for file in saved.files), *saved.directories):
            self._places.guard(path)
        steps = list(self._nodes())
        self._check_locks()
        for file in restart.older if saved.inputs is None else saved.inputs:
            steps += self._input(file)
        steps += [Step("create", file) for file in saved.closed if os.path.dirname(file.path) in self._made]
        steps = [step for step in steps if step.action != "create" or step.file.copied]
        busy = {} if restart.running else writers(self.now(file.path) for file in saved.files if file.use != "reads")
        for file in saved.files:
            steps += self._input(file) if file.use == "reads" else self._output(file, busy.get(self.now(file.path), 0))
        if not restart.put_back:
            steps = [step for step in steps if not self._has_rested(step, mounts) or self._spares_others(step)]
        elif not restart.running:
            self._check_writers(steps)
        steps += self._closed_files(steps)
        self._check_numbers(steps)
        for path in saved.sockets:
            self._check_socket(path, steps)
        steps = list(map(self.with_owners, steps))
        for step in steps:
            self._allow(step)
        return steps

    def fits(self, step: Step) -> bool:
        """Return whether a file is already as this step would leave it."""
        file, now = step.file, self.now(step.file.path)
        if step.action == "replace" and not file.digest and file.content is not None:
            return filecmp.cmp(content_of(Path(self._restart.images), file.content), now, shallow=False)
        if step.action not in ("replace", "cut") or os.path.getsize(now) != file.size:
            return False
        with self._open(now) as found:
            return step.action == "cut" or digest_of(found.fileno(), file.size) == file.digest

    # -- directories and named pipes

    def _nodes(self) -> Iterator[Step]:
        nodes = self._saved.nodes
        files = self._saved.opened
        held = [path for path, node in nodes.items() if node.held]
        needed = set(held).union(*map(above, (*held, *(file.path for file in files if file.use != "absent"))))
        for path, node in sorted(nodes.items()):
            if path not in needed and os.path.dirname(path) not in self._made:
                continue
            what = Saved(path, "reads", stamp=node.stamp)
            if os.path.lexists(self.now(path)):
                yield from self._present(what, node)
            elif source := self._places.find(what):
                yield Step("rename", what, source)
                yield from self._present(what, node)
            else:
                self._may_make(path, node)
                self._made.add(path)
                yield Step("make", what)

    def _present(self, what: Saved, node: Node) -> Iterator[Step]:
        if not node.held:
            return
        mode = os.stat(self.now(what.path), follow_symlinks=not stat.S_ISLNK(node.stamp.mode)).st_mode
        if stat.S_IFMT(mode) != stat.S_IFMT(node.stamp.mode):
            raise Refused(f"{clean(what.path, 200)} is another kind of file now.", self._restart.after("Move it away"))
        yield from self._mode(what, mode, asked=True)

    def _may_make(self, path: str, node: Node) -> None:
        name = clean(path, 200)
        if not self._places.own(path) and not place_of(path):
            raise Refused(f"{name} is not here.", "Choose another node with --on.")
        lacking = any(os.path.dirname(file.path) == path and not file.copied for file in self._saved.closed)
        # In /tmp, which a reboot empties, `NearbyFiles` names what is missing.
        if (node.partial or lacking) and not (self._restart.as_is or place_of(path)):
            text = f"{name} is gone, with files that were closed and are not in {self._restart.image}."
            raise Refused(
                text, f"Put it back; or, if the job needs none of them: {self._restart.with_option('--as-is')}"
            )

    def _check_socket(self, path: str, steps: list[Step]) -> None:
        """Check that a socket can be bound again.  CRIU replaces only an old socket, and creates no directory."""
        now, directory = self.now(path), os.path.dirname(path)
        freed = any(path == (step.file.path if step.action == "remove" else step.source) for step in steps)
        if os.path.lexists(now) and not stat.S_ISSOCK(os.lstat(now).st_mode) and not freed:
            raise Refused(
                f"{clean(path, 200)} was its socket, and is another file now.", self._restart.after("Move it away")
            )
        planned = {step.file.path for step in steps if step.action == "make"}
        made = any(directory in one for one in (planned, self._saved.directories, self._places.in_scratch))
        if not (made or os.path.isdir(self.now(directory))):
            raise Refused(f"{clean(directory, 200)}, where it had a socket, is gone.", self._restart.after("Make it"))

    # -- files

    def _input(self, file: Saved) -> Iterator[Step]:
        name, own = clean(file.path, 200), self._places.own(file.path)
        if not os.path.lexists(self.now(file.path)):
            if source := self._places.find(file, self._has_content):
                yield Step("rename", file, source)
            elif file.copied and (own or place_of(file.path)):
                yield Step("create", file)
                return
            else:
                text = (
                    f"{name} is gone, and {self._restart.image} has no copy of it." if own else f"{name} is not here."
                )
                raise Refused(text, self._restart.after("Put it back"))
        now = self.now(file.path)
        if not os.path.isfile(now):
            raise Refused(f"{name} is no longer a regular file.", self._restart.after("Move it away"))
        same = self._same(file, now, renamed=file.path in self._places.moved or file.path in self._restart.undone)
        if same or (same is None and self._restart.as_is):
            if os.path.getsize(now) > file.size:
                self._grown.append(file)
            yield from self._mode(file, os.stat(now).st_mode, asked=True)
        elif same is None:
            text = f"{name} may have changed since {self._restart.image}, which has nothing to compare it with."
            raise Refused(text, f"If it is the same, or has only grown: {self._restart.with_option('--as-is')}")
        else:
            how = "another size" if os.path.getsize(now) != file.size else "other content"
            yield from self._exchange(file, f"{name} has {how} than at {self._restart.image}.", "")

    def _same(self, file: Saved, path: str, renamed: bool) -> bool | None:
        """Return whether a file begins with the content that the job was reading; None if nobody can tell."""
        info, images, digest = os.stat(path), self._restart.images, file.digest
        if info.st_size < file.size:
            return False
        believed = file.stamp is not None and untouched(info, file.stamp, renamed and not digest)
        believed = believed and info.st_size == file.size
        if file.content is not None and not digest:
            digest = with_digest(file, Path(images)).digest
        if digest and (images or not believed):
            with self._open(path) as found:
                return digest_of(found.fileno(), file.size) == digest
        if info.st_size > file.size and file.tail:  # too large for a digest, so it is judged as a log is
            return self._has_tail(file, path) and (is_same_inode(file, path) or None)
        return believed or None

    def _has_content(self, file: Saved, path: str) -> bool:
        return bool(self._has_tail(file, path) if file.use == "appends" else self._same(file, path, renamed=True))

    def _has_tail(self, file: Saved, path: str) -> bool:
        with self._open(path) as log:
            return tail_of(log.fileno(), file.size) == file.tail

    def _open(self, path: str) -> BinaryIO:
        """Open a file without breaking a running job's lease.  A restarted job opens these files anyway."""
        if self._restart.running:
            check_not_leased(path)
        return open(path, "rb")

    def _exchange(self, file: Saved, text: str, otherwise: str) -> Iterator[Step]:
        """Yield steps that restore a file's old version.  Needs --put-back, as the change may be deliberate."""
        if not (file.copied and self._places.own(file.path)):
            raise Refused(text, f"{self._restart.after('Put the old one back')}{otherwise}")
        if not self._restart.put_back:
            raise Refused(
                text,
                f"To set it aside and resume with the old one: {self._restart.with_option('--put-back')}{otherwise}",
            )
        info = os.stat(now := self.now(file.path))
        if is_same_inode(file, now) and info.st_nlink == 1 and os.access(now, os.W_OK):  # the job may know its number
            if file.use == "reads":
                yield from self._mode(file, info.st_mode, asked=False)
            yield Step("replace", file)
        else:
            yield Step("remove", file)
            yield Step("create", file)

    def _output(self, file: Saved, writer: int) -> Iterator[Step]:
        name = clean(file.path, 200)
        missing = file.use == "appends" and not os.path.lexists(self.now(file.path))
        if missing and (source := self._places.find(file, self._has_content)):
            yield Step("rename", file, source)
            writer = 0 if self._restart.running else writers([source]).get(source, 0)
        now = self.now(file.path)
        if not os.path.lexists(now):
            if file.use != "absent":
                if not file.copied:
                    self._insist_on_log(file)
                yield Step("create", file)
            return
        if not os.path.isfile(now):
            raise Refused(f"{name} is no longer a regular file.", self._restart.after("Move it away"))
        if file.use != "absent":
            yield from self._mode(file, os.stat(now).st_mode, asked=False)
        if file.use == "appends" and (file.common or writer or file.path in self._restart.spared):
            return
        self._refuse_writer(file, writer)
        if file.use == "absent":
            yield Step("remove", file)
        elif file.use == "appends" and self._has_tail(file, now):
            yield Step("cut", file)
        elif file.content is not None:
            yield Step("replace", file)
        elif self._restart.put_back and file.spare is not None:
            yield from self._exchange(file, "", "")
        else:
            self._insist_on_log(file)

    def _refuse_writer(self, file: Saved, writer: int) -> None:
        if writer:
            text = f"Process {writer} has {clean(file.path, 200)} open for writing."
            raise Refused(text, self._restart.after("End that process"))

    def _check_writers(self, steps: list[Step]) -> None:
        """Refuse to exchange a file under a program that writes it, also through this node's file server."""
        exchanged = {self.now(step.file.path): step for step in steps if step.action in ("replace", "remove")}
        for path, writer in writers(exchanged).items():
            self._refuse_writer(exchanged[path].file, writer)
        for path in written_unseen(exchanged):
            if not (self._restart.images and self.fits(exchanged[path])):
                text = f"Another program, perhaps a job on another node, has {clean(path, 200)} open for writing."
                raise Refused(text, self._restart.after("Wait until it has closed that"))

    def _has_rested(self, step: Step, mounts: NetworkMounts) -> bool:
        """Return whether the job was not running when a step's file changed last."""
        restart, now = self._restart, self.now(step.file.path)
        if restart.rested or step.action not in ("replace", "remove"):
            return restart.rested
        if restart.running or not restart.images or step.file.path in restart.undone:  # `fits` needs the images
            return False
        info = os.stat(now)
        return restart.is_after_loss(min(info.st_mtime_ns, info.st_ctime_ns), bool(mounts.kind_at(now)))

    def _spares_others(self, step: Step) -> bool:
        """Return False for a step that truncates what others appended; refuse one that undoes their other changes."""
        if step.action in ("replace", "remove") and not self.fits(step):
            text = f"Another program has changed {clean(step.file.path, 200)}, which the job had open for writing."
            raise Refused(text, f"To set that version aside: {self._restart.with_option('--put-back')}")
        return step.action != "cut"

    def _insist_on_log(self, file: Saved) -> None:
        if self._restart.as_is:
            return
        text = f"{clean(file.path, 200)} no longer holds what the job had written at {self._restart.image}."
        back = (
            f"To get that back: {self._restart.with_option('--put-back')}" if file.spare is not None else "Put it back"
        )
        raise Refused(text, f"{back}; or, if it was rotated: {self._restart.with_option('--as-is')}")

    def _closed_files(self, planned: list[Step]) -> list[Step]:
        closed = NearbyFiles(self._restart, self._saved, self._places, planned)
        # A job that reads a list of its own making may open it again to add to it.
        steps = closed.plan([file for file in self._grown if file.stamp and file.stamp.born_ns >= self._saved.began_ns])
        self.changed = closed.changed
        cut = {step.file.path for step in steps}
        if grown := [file.path for file in self._grown if file.path not in cut]:
            self.notes.append(f"It will also read what has been added to: {some(grown)}.")
        if closed.note:
            self.notes.append(closed.note)
        return steps

    def _check_locks(self) -> None:
        for lock in () if self._restart.running else self._saved.locks:
            if (pid := locks.holder(lock, self.now(lock.path))) is not None:
                who = f"Process {pid}" if pid else "Another program"
                text = f"{who} holds a lock on {clean(lock.path, 200)}, which the job had locked."
                step = "Wait until it is released"
                if lock.served:
                    step = f"{step}, or if its node is off, say so (omview resolve JOB off NODE)"
                raise Refused(text, self._restart.after(step))

    def _check_numbers(self, steps: list[Step]) -> None:
        """Check the device and inode numbers that the job probably compares.

        On another device, the job may fail to recognise an open file, but cannot take a new one for it.  That is the
        rule between two NFS clients, and gets only a note.
        """
        restart, changed = self._restart, []
        new = {step.file.path for step in steps if step.action in ("create", "make")}
        for path, was in () if restart.running else self._saved.compared.items():
            now = self.now(path)
            there = next(one for one in (now, *above(now), "/") if os.path.exists(one))
            info = os.stat(there)
            if there == now and path not in new and (info.st_dev, info.st_ino) == (was.device, was.inode):
                continue
            if (was.is_directory or info.st_dev == was.device) and not restart.as_is:
                text = f"{clean(path, 200)} would get another inode or device number, which the job probably compares."
                raise Refused(
                    text, f"To resume it and check its results yourself: {self._restart.with_option('--as-is')}"
                )
            changed.append(path)
        if changed:
            self.notes.append(f"It may compare inode and device numbers, and these have others now: {some(changed)}.")

    def _mode(self, file: Saved, mode: int, asked: bool) -> Iterator[Step]:
        """Yield a step that restores a file's old mode, which CRIU requires.  With `asked`, that needs --put-back."""
        now = stat.S_IMODE(mode)
        was = stat.S_IMODE(file.stamp.mode) if file.stamp else now & ~0o777 | file.mode & 0o777
        if now == was:
            return
        text = f"{clean(file.path, 200)} has the mode {now:o}, and had {was:o} at {self._restart.image}."
        if os.geteuid() not in (0, os.stat(self.now(file.path)).st_uid) or (asked and not self._places.own(file.path)):
            raise Refused(text, self._restart.after("Have that changed"))
        if asked and not self._restart.put_back:
            raise Refused(text, f"To change it back: {self._restart.with_option('--put-back')}")
        yield Step("chmod", file, modes=(now, was))

    # -- what may be touched

    def _allow(self, step: Step) -> None:
        file, name = step.file, clean(step.file.path, 200)
        self._places.guard(file.path)
        self._check_owners(step)
        if step.action in ("cut", "replace"):
            now = self.now(file.path)
            opened = file.stamp is not None and os.stat(now).st_uid == os.geteuid() and file.mode & stat.S_IWUSR
            if not (os.access(now, os.W_OK) or opened or self.fits(step)):
                raise Refused(
                    f"The job's owner may not write to {name} any more.", self._restart.after("Have that changed")
                )
        elif step.action != "chmod":
            places = [self.now(os.path.dirname(file.path))]
            places += [os.path.dirname(self._places.moved[file.path])] if step.source else []
            for place in places:
                there = next((one for one in (place, *above(place)) if os.path.lexists(one)), "/")
                if not (os.path.isdir(there) and os.access(there, os.W_OK | os.X_OK)):
                    text = f"{name} cannot be put back: {clean(there, 200)} is not a directory the job may write to."
                    raise Refused(text, self._restart.after("Have that changed"))
        foreign = not self._places.own(file.path) and place_of(file.path) and file.content is not None
        if foreign and step.action != "create" and not self.fits(step):
            raise Refused(f"{name} is another file here.", "Move it away, or choose another node with --on.")

    def with_owners(self, step: Step) -> Step:
        """Add to a step the owners that the components of its paths had at the checkpoint."""
        nodes, file = self._saved.nodes, step.file
        owners = {path: nodes[path].stamp.uid for path in (*above(file.path), *above(step.source)) if path in nodes}
        return step._replace(owners=owners | {file.path: file.stamp.uid if file.stamp else -1})

    def _check_owners(self, step: Step) -> None:
        """Refuse paths that have changed owner: after a reboot empties /tmp, anybody can take the job's names."""
        for path in (*reversed(above(step.file.path)), step.file.path):
            uid = os.lstat(self.now(path)).st_uid if os.path.lexists(self.now(path)) else 0
            if uid not in (os.geteuid(), 0) and not step.name.trusts(path, uid):
                text = f"{clean(path, 200)} belongs to another user than at {self._restart.image}."
                raise Refused(text, self._restart.after("Have it moved away"))
