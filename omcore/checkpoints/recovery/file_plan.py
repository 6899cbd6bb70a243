"""Plans the steps that return a job's files to their state at a checkpoint, or explains why it cannot.  Blocking.

It changes nothing.  Only `first_written` needs CRIU's images, so checkpoints can be listed without unpacking them.
"""

from __future__ import annotations

import filecmp
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import BinaryIO, Literal, NamedTuple

import msgspec

from omcore.checkpoints.recovery.closed_changes import first_written, was_appended_to, was_read_and_rewritten
from omcore.checkpoints.recovery.directories import is_shared
from omcore.checkpoints.recovery.inodes import Renamed, untouched
from omcore.checkpoints.recovery.open_files import writers
from omcore.checkpoints.recovery.saved_files import (
    Node,
    Saved,
    SavedFiles,
    Stamp,
    above,
    check_not_leased,
    content_of,
    digest_of,
    tail_of,
)
from omcore.common.text import clean
from omcore.errors import Refused
from omcore.pods.shim.caches.network_mounts import NetworkMounts, refresh
from omcore.pods.shim.scratch.files import place_of

Action = Literal["rename", "make", "create", "cut", "replace", "remove", "chmod"]


class Step(NamedTuple):
    """One rollback action on one path.  "make" creates a directory, named pipe or link, and "create" a regular file."""

    action: Action
    file: Saved
    source: str = ""  # of "rename"
    modes: tuple[int, int] = (0, 0)  # before and after "chmod"
    closed: bool = False  # a file that the job did not have open
    owners: dict[str, int] | None = None  # of its path and those above, at the checkpoint; -1: not known

    def trusts(self, path: str, uid: int) -> bool:
        """Return whether the user `uid` may own this component of the step's path."""
        owner = (self.owners or {}).get(path, -1)
        return uid == owner if owner >= 0 else place_of(path) in ("", path)

    @property
    def start(self) -> int:
        """The file offset from which this step changes data; earlier bytes stay as they are."""
        return self.file.size if self.action == "cut" else 0


class Restart(msgspec.Struct, frozen=True):
    """The options for rolling back a job's files during a restart."""

    images: str  # "" if not unpacked; an untouched inode is then trusted
    hidden: tuple[str, ...]  # directories that no job may touch
    same_node: bool  # the job saw these mounts and this /tmp
    as_is: bool
    aside: str = ""  # removed data is kept below this directory, under its original path
    fence: bool = False  # each file gets a new inode, so that an old copy that still runs cannot write to it
    put_back: bool = False
    command: str = "omview restore JOB"  # for hints
    older: tuple[Saved, ...] = ()  # stands in for `SavedFiles.inputs`
    running: bool = False  # the job is not lost, so it has its files open itself
    at_ns: int = 0  # the time of the freeze, by this node's clock
    rested: bool = False  # the job has not run since, so whatever has changed is the work of others


class Planner:
    """Plans the file rollback for one restart; methods raise OSError or `Refused`."""

    def __init__(self, restart: Restart, saved: SavedFiles) -> None:
        self._restart = restart
        self._saved = saved
        self._hidden = tuple(os.path.realpath(path) + "/" for path in restart.hidden)
        self._renamed = Renamed()
        self._moved: dict[str, str] = {}  # original path -> current path, for each planned rename
        self._made: set[str] = set()
        self.changed = ""  # after `plan`: says which closed files are in the way

    def plan(self) -> list[Step]:
        """Return the rollback steps in execution order."""
        saved, restart = self._saved, self._restart
        for mount in saved.mounts if restart.same_node else ():
            if not (os.path.isdir(mount + "/.") and os.path.ismount(mount)):  # the dot wakes an automounter
                raise Refused(f"{clean(mount, 200)} is not mounted.", "Mount it.")
        mounts, known = NetworkMounts(), (file.path for file in (*saved.opened, *saved.closed, *saved.logs))
        refresh(path for path in (*known, *saved.nodes, *saved.sizes) if mounts.kind_at(path))
        for path in (*(file.path for file in saved.files), *saved.directories):
            self._guard(path)
        steps = list(self._nodes())
        for file in restart.older if saved.inputs is None else saved.inputs:
            steps += self._input(file)
        steps += [Step("create", file) for file in saved.closed if os.path.dirname(file.path) in self._made]
        steps = [step for step in steps if step.action != "create" or _copied(step.file)]
        busy = {} if restart.running else writers(self.now(file.path) for file in saved.files if file.use != "reads")
        for file in saved.files:
            steps += self._input(file) if file.use == "reads" else self._output(file, busy.get(self.now(file.path), 0))
        if restart.rested and not restart.put_back:
            steps = [step for step in steps if self._spares_others(step)]
        steps += self._closed_files()
        for path in saved.sockets:
            self._check_socket(path, steps)
        steps = list(map(self.with_owners, steps))
        for step in steps:
            self._allow(step)
        return steps

    def now(self, path: str) -> str:
        """Return the current name of a path, before the planned renames are carried out."""
        top = next((one for one in (path, *above(path)) if one in self._moved), None)
        return path if top is None else self._moved[top] + path.removeprefix(top)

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
            elif source := self._find(path, node.stamp):
                yield Step("rename", what, source)
                yield from self._present(what, node)
            else:
                self._may_make(path, node)
                self._made.add(path)
                yield Step("make", what)

    def _present(self, what: Saved, node: Node) -> Iterator[Step]:
        if not node.held:
            return
        mode = os.stat(self.now(what.path)).st_mode
        if stat.S_IFMT(mode) != stat.S_IFMT(node.stamp.mode):
            raise Refused(f"{clean(what.path, 200)} is another kind of file now.", self._then("Move it away"))
        yield from self._mode(what, mode, asked=True)

    def _may_make(self, path: str, node: Node) -> None:
        name = clean(path, 200)
        if not self._own(path) and not place_of(path):
            raise Refused(f"{name} is not here.", "Choose another node with --on.")
        lacking = any(os.path.dirname(file.path) == path and not _copied(file) for file in self._saved.closed)
        # Users expect a reboot to delete closed files in /tmp.
        if (node.partial or lacking) and not (self._restart.as_is or place_of(path)):
            text = f"{name} is gone, with files that were closed and are not in the checkpoint."
            raise Refused(text, f"Put it back; or, if the job needs none of them: {self._command('--as-is')}")

    def _check_socket(self, path: str, steps: list[Step]) -> None:
        """Check that a socket can be bound again.  CRIU replaces only an old socket, and creates no directory."""
        now, directory = self.now(path), os.path.dirname(path)
        freed = any(path == (step.file.path if step.action == "remove" else step.source) for step in steps)
        if os.path.lexists(now) and not stat.S_ISSOCK(os.lstat(now).st_mode) and not freed:
            raise Refused(f"{clean(path, 200)} was its socket, and is another file now.", self._then("Move it away"))
        made = directory in self._made or directory in self._saved.directories
        if not (made or os.path.isdir(self.now(directory))):
            raise Refused(f"{clean(directory, 200)}, where it had a socket, is gone.", self._then("Make it"))

    # -- files

    def _input(self, file: Saved) -> Iterator[Step]:
        name, own = clean(file.path, 200), self._own(file.path)
        if not os.path.lexists(self.now(file.path)):
            if source := self._find(file.path, file.stamp, file):
                yield Step("rename", file, source)
            elif _copied(file) and (own or place_of(file.path)):
                yield Step("create", file)
                return
            else:
                text = f"{name} is gone, and the checkpoint has no copy of it." if own else f"{name} is not here."
                raise Refused(text, self._then("Put it back"))
        now = self.now(file.path)
        if not os.path.isfile(now):
            raise Refused(f"{name} is no longer a regular file.", self._then("Move it away"))
        same = self._same(file, now, renamed=file.path in self._moved)
        if same or (same is None and self._restart.as_is):
            yield from self._mode(file, os.stat(now).st_mode, asked=True)
        elif same is None:
            text = f"{name} may have changed since the checkpoint, which has nothing to compare it with."
            raise Refused(text, f"If its content is the same: {self._command('--as-is')}")
        else:
            how = "another size" if os.path.getsize(now) != file.size else "other content"
            yield from self._exchange(file, f"{name} has {how} than at the checkpoint.", "")

    def _same(self, file: Saved, path: str, renamed: bool) -> bool | None:
        """Return whether a file has the content that the job was reading; None if nobody can tell."""
        info, images = os.stat(path), self._restart.images
        if info.st_size != file.size:
            return False
        believed = file.stamp is not None and untouched(info, file.stamp, renamed and not file.digest)
        if file.digest and (images or not believed):
            with self._open(path) as found:
                return digest_of(found.fileno(), file.size) == file.digest
        if file.content is not None and not file.digest:
            return filecmp.cmp(content_of(Path(images), file.content), path, shallow=False)
        return believed or None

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
        if not (_copied(file) and self._own(file.path)):
            raise Refused(text, f"{self._then('Put the old one back')}{otherwise}")
        if not self._restart.put_back:
            raise Refused(
                text, f"To set it aside and resume with the old one: {self._command('--put-back')}{otherwise}"
            )
        yield Step("remove", file)
        yield Step("create", file)

    def _output(self, file: Saved, writer: int) -> Iterator[Step]:
        name = clean(file.path, 200)
        missing = file.use == "appends" and not os.path.lexists(self.now(file.path))
        if missing and (source := self._find(file.path, file.stamp, file)):
            yield Step("rename", file, source)
            writer = 0 if self._restart.running else writers([source]).get(source, 0)
        now = self.now(file.path)
        if not os.path.lexists(now):
            if file.use != "absent":
                if not _copied(file):
                    self._insist_on_log(file)
                yield Step("create", file)
            return
        if not os.path.isfile(now):
            raise Refused(f"{name} is no longer a regular file.", self._then("Move it away"))
        if file.use != "absent":
            yield from self._mode(file, os.stat(now).st_mode, asked=False)
        if file.use == "appends" and (file.common or writer):
            return
        if writer:
            raise Refused(f"Process {writer} has {name} open for writing.", self._then("End that process"))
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

    def _spares_others(self, step: Step) -> bool:
        """Return False for a step that truncates what others appended; refuse one that undoes their other changes."""
        if step.action in ("replace", "remove") and not self.fits(step):
            text = f"Another program has changed {clean(step.file.path, 200)}, which the job had open for writing."
            raise Refused(text, f"To set that version aside: {self._command('--put-back')}")
        return step.action != "cut"

    def _insist_on_log(self, file: Saved) -> None:
        if self._restart.as_is:
            return
        text = f"{clean(file.path, 200)} no longer holds what the job had written at the checkpoint."
        back = f"To get that back: {self._command('--put-back')}" if file.spare is not None else "Put it back"
        raise Refused(text, f"{back}; or, if it was rotated: {self._command('--as-is')}")

    def _closed_files(self) -> Iterator[Step]:
        """Yield steps that roll back closed files.  Needs --put-back, as another program may have written them."""
        restart, steps = self._restart, list(self._closed_changes())
        # One that another program holds open is that program's, such as the file that `omview run` cuts back itself.
        busy = {} if restart.running else writers(self.now(step.file.path) for step in steps)
        steps = [step for step in steps if self.now(step.file.path) not in busy]
        self.changed = _have_changed(steps) if steps else ""
        if restart.running or not steps:
            return
        lacking = [step for step in steps if step.action == "replace" and not _copied(step.file)]
        if lacking and not restart.as_is:
            text = f"{_have_changed(lacking)}, which has no copy, and the job may read the newer content."
            raise Refused(text, f"If the job only writes there: {self._command('--as-is')}")
        if restart.put_back:
            yield from (step for step in steps if step not in lacking)
        elif not restart.as_is:
            rewritten = any(step.action == "replace" for step in steps)
            risk = "make the same change twice" if rewritten else "append the same lines again"
            back = f"If nothing else wrote there, set what is new aside: {self._command('--put-back')}"
            raise Refused(f"{self.changed}, and the job may {risk}.", f"{back}; or keep it: {self._command('--as-is')}")

    def _closed_changes(self) -> Iterator[Step]:
        def reachable(file: Saved) -> bool:
            known = next((one for one in above(file.path) if one in self._saved.nodes), "/")
            return self._own(os.path.join(known, "")) and not self._leads_elsewhere(file.path)

        restart = self._restart
        for file in filter(reachable, self._saved.logs):
            if was_appended_to(file, self.now(file.path)):
                yield Step("cut", file, closed=True)
            elif was_read_and_rewritten(file, self.now(file.path)):
                yield Step("replace", file, closed=True)
        if restart.images:
            for file in filter(reachable, first_written(self._saved, Path(restart.images), restart.at_ns)):
                if file.path not in self._moved.values():  # an input or a log that is renamed back
                    yield Step("remove" if file.use == "absent" else "cut", file, closed=True)

    def _mode(self, file: Saved, mode: int, asked: bool) -> Iterator[Step]:
        """Yield a step that restores a file's old mode, which CRIU requires.  With `asked`, that needs --put-back."""
        now = stat.S_IMODE(mode)
        was = stat.S_IMODE(file.stamp.mode) if file.stamp else now & ~0o777 | file.mode & 0o777
        if now == was:
            return
        text = f"{clean(file.path, 200)} has the mode {now:o}, and had {was:o} at the checkpoint."
        if os.geteuid() not in (0, os.stat(self.now(file.path)).st_uid) or (asked and not self._own(file.path)):
            raise Refused(text, self._then("Have that changed"))
        if asked and not self._restart.put_back:
            raise Refused(text, f"To change it back: {self._command('--put-back')}")
        yield Step("chmod", file, modes=(now, was))

    # -- what may be touched

    def _find(self, path: str, stamp: Stamp | None, file: Saved | None = None) -> str:
        """Return the name that a missing, renamed path has after the renames planned so far; "" if not found."""
        found = self._renamed.find(self.now(path), stamp) if stamp and self._own(path) else ""
        if not found or any(found == self.now(other.path) for other in self._saved.opened):
            return ""
        if file and not (
            self._has_tail(file, found) if file.use == "appends" else self._same(file, found, renamed=True)
        ):
            return ""
        self._guard(found)
        carried = ((was, now) for was, now in self._moved.items() if found.startswith(now + "/"))
        was, now = max(carried, key=lambda pair: len(pair[1]), default=("", ""))
        self._moved[path] = found
        return was + found.removeprefix(now)

    def _own(self, path: str) -> bool:
        """Return whether the path is in the directory that the job saw, not one of the same name on another disk."""
        return self._restart.same_node or is_shared(os.path.dirname(path), self._saved.nodes)

    def _leads_elsewhere(self, path: str) -> bool:
        return "\0" in path or os.path.realpath(path) != path or (path + "/").startswith(self._hidden)

    def _guard(self, path: str) -> None:
        if self._leads_elsewhere(path):
            text = f"{clean(path, 200)} leads elsewhere than at the checkpoint."
            raise Refused(text, self._then("If there is a new link on that path, move it away"))

    def _allow(self, step: Step) -> None:
        file, name = step.file, clean(step.file.path, 200)
        self._guard(file.path)
        self._check_owners(step)
        if step.action in ("cut", "replace"):
            now = self.now(file.path)
            opened = file.stamp is not None and os.stat(now).st_uid == os.geteuid() and file.mode & stat.S_IWUSR
            if not (os.access(now, os.W_OK) or opened or self.fits(step)):
                raise Refused(f"The job's owner may not write to {name} any more.", self._then("Have that changed"))
        elif step.action != "chmod":
            places = [self.now(os.path.dirname(file.path))]
            places += [os.path.dirname(self._moved[file.path])] if step.source else []
            for place in places:
                there = next((one for one in (place, *above(place)) if os.path.lexists(one)), "/")
                if not (os.path.isdir(there) and os.access(there, os.W_OK | os.X_OK)):
                    text = f"{name} cannot be put back: {clean(there, 200)} is not a directory the job may write to."
                    raise Refused(text, self._then("Have that changed"))
        foreign = not self._own(file.path) and place_of(file.path) and file.content is not None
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
            if uid not in (os.geteuid(), 0) and not step.trusts(path, uid):
                text = f"{clean(path, 200)} belongs to another user than at the checkpoint."
                raise Refused(text, self._then("Have it moved away"))

    def _command(self, option: str = "") -> str:
        given = {"--as-is": self._restart.as_is, "--put-back": self._restart.put_back}
        return " ".join((self._restart.command, *(word for word, said in given.items() if said or word == option)))

    def _then(self, step: str) -> str:
        return f"{step}, then: {self._command()}"


def _have_changed(steps: Sequence[Step]) -> str:
    """Describe which closed files have changed, briefly enough to leave room for a hint."""
    paths = [step.file.path for step in steps]
    how = "grown" if all(step.action == "cut" for step in steps) else "been written"
    names = ", ".join((clean(paths[0], 200), *(clean(os.path.basename(path), 40) for path in paths[1:4])))
    more = f" and {len(paths) - 4} more" if paths[4:] else ""
    return f"{names}{more} {'have' if paths[1:] else 'has'} {how} since the checkpoint"


def _copied(file: Saved) -> bool:
    return file.content is not None or file.spare is not None
