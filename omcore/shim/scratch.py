"""What a job keeps in /tmp and its like goes along with it.

Where a job's home is it shares these places with everybody.  A node whose places are others gives each guest its own,
which begin with what the guest brought, and end with its pod.  When the job comes back, or has ended elsewhere, its
files take their places at home again.
"""

from __future__ import annotations

import os
import stat

from omcore.linux import syscalls
from omcore.shim.scratch_files import PLACES, RUN, Entry, Wanted, place_of, survey
from omcore.shim.scratch_image import FILE, Spot, Versions, add, put, read, write_list

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import BinaryIO

MOST_ENTRIES = 200_000


def give(apart: list[str], kept: list[str]) -> None:
    """Mount an empty memory file system on each of these places of the pod.

    What is mounted below them stays, and directories that are `kept`.
    """
    with open("/proc/self/mountinfo", encoding="utf-8", errors="surrogateescape") as file:
        mounts = [line.split()[4] for line in file if " omview-mask " not in line]
    for place in apart:
        inner = [path for path in (*mounts, *kept) if path.startswith(place + "/") and "\\" not in path]
        inner = [path for path in inner if not any(path.startswith(other + "/") for other in inner)]
        held = [(path, os.open(path, os.O_PATH | os.O_CLOEXEC)) for path in dict.fromkeys(inner) if _may_see(path)]
        syscalls.mount("omview-scratch", place, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, "mode=1777")
        before = os.umask(0o022)
        for path, fd in held:
            _show(path, fd)
            os.close(fd)
        os.umask(before)


def _may_see(path: str) -> bool:
    try:
        os.stat(path)
    except OSError:
        return False
    return True


def _show(path: str, fd: int) -> None:
    try:
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            os.makedirs(path, exist_ok=True)
        else:
            os.makedirs(os.path.dirname(path), exist_ok=True)
            os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
        syscalls.mount(f"/proc/self/fd/{fd}", path, flags=syscalls.MS_BIND | syscalls.MS_REC)
    except OSError:
        return  # somebody's own, as AppImages mount theirs: nobody else may look into it


class Scratch:
    """The job's scratch files; remembers which versions of them its home has seen."""

    def __init__(self, apart: list[str]) -> None:
        self.apart = apart
        self.known: Versions = {}  # by path: as it left home, [] if it did not, then as it was saved

    def save(self, images: int, wanted: Wanted) -> int:
        """Write all of it into the image; returns its bytes.  Raises OSError."""
        self.known = {path: seen for path, seen in self.known.items() if place_of(path) in self.apart}
        entries: list[Entry] = []
        names: dict[tuple[int, int], Entry] = {}
        fd = os.open(FILE, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600, dir_fd=images)
        try:
            for entry in survey(self.apart, wanted):
                if len(entries) >= MOST_ENTRIES:
                    raise OSError(7, f"it has more than {MOST_ENTRIES} files there", place_of(entry.path))
                if add(entry, fd, names):
                    entries.append(entry)
                    self._note(entry)
            return write_list(fd, entries, self.known)
        finally:
            os.close(fd)

    def _note(self, entry: Entry) -> None:
        place = place_of(entry.path)
        if place in PLACES:
            seen = self.known.setdefault(entry.path, [] if place not in self.apart else [[]])
            if entry.version not in seen:
                seen.append(entry.version)

    def load(self, images: int) -> list[str]:
        """Put what an image brought in its place; returns what people must hear.  Raises OSError, ValueError."""
        try:
            fd = os.open(FILE, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images)
        except FileNotFoundError:
            return []  # it comes from a node that saves none
        try:
            entries, known = read(fd)
            self.known = known
            own = [entry for entry in entries if place_of(entry.path) in (*self.apart, RUN)]
            _give_back(fd, own)
            shared = [place for place in PLACES if place not in self.apart]
            return _settle(fd, entries, known, shared)
        finally:
            os.close(fd)


def _give_back(image: int, entries: list[Entry]) -> None:
    """Into places that are the pod's own.  Directories have their old times only when all is in them."""
    for entry in entries:
        with Spot(entry.path, make=True) as spot:
            here = spot.here()
            if here is not None and not stat.S_ISDIR(here.mode):
                os.unlink(spot.name, dir_fd=spot.directory)  # of a restore that came to nothing
            if here is None or not stat.S_ISDIR(here.mode):
                put(image, entry, spot, spot.name)
    for entry in reversed(entries):
        if stat.S_ISDIR(entry.mode):
            with Spot(entry.path) as spot:
                times = (entry.mtime, entry.mtime)
                os.utime(spot.name, ns=times, dir_fd=spot.directory, follow_symlinks=False)


# -- home again


def bring(images: int) -> list[str]:
    """Put the files of a job that ended elsewhere into their places here; returns what people must hear."""
    fd = os.open(FILE, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images)
    try:
        entries, known = read(fd)
        return _settle(fd, entries, known, PLACES)
    finally:
        os.close(fd)


def _settle(image: int, entries: list[Entry], known: Versions, shared: Iterable[str]) -> list[str]:
    """Put the job's files into places that it shares; returns a sentence for each of which there are two now.

    What others changed there since the job left is never overwritten, and what the job did not touch stays as it is.
    """
    entries = [entry for entry in entries if place_of(entry.path) in shared]
    told = [sentence for entry in entries if (sentence := _settle_one(image, entry, known.get(entry.path, [[]])))]
    brought = {entry.path for entry in entries}
    for path in sorted(known.keys() - brought, reverse=True):
        if place_of(path) in shared:
            _remove(path, known[path])
    return told


def _settle_one(image: int, entry: Entry, seen: list[list[int]]) -> str:
    """`seen`: versions of it, as in `Scratch.known`."""
    touched = entry.used or entry.version != seen[0]
    if stat.S_ISSOCK(entry.mode):
        return ""
    try:
        spot = Spot(entry.path, make=touched)
    except FileNotFoundError:
        return ""  # its directory was deleted here, and the job did not care for it
    with spot:
        here = spot.here()
        if here is None:
            if touched:
                put(image, entry, spot, spot.name)
            return ""
        same = here.version == entry.version and not _written_unseen(image, entry, spot)
        if same or (stat.S_ISDIR(entry.mode) and stat.S_ISDIR(here.mode)):
            return ""
        if here.version in seen and not stat.S_ISDIR(here.mode):
            try:
                return _replace(image, entry, spot, seen)
            except PermissionError:  # it was another user's from the start
                return _keep_both(image, entry, spot)
        return _keep_both(image, entry, spot) if touched and not _alike(image, entry, spot) else ""


def _written_unseen(image: int, entry: Entry, spot: Spot) -> bool:
    """Whether a file in use has new content under its old time, as one has that is written through a mapping."""
    try:
        return entry.used and stat.S_ISREG(entry.mode) and not _alike(image, entry, spot)
    except PermissionError:
        return False  # we could not replace it either


def _replace(image: int, entry: Entry, spot: Spot, seen: list[list[int]]) -> str:
    """Whoever opens the file meets the old content or the new, never a part."""
    new, old = spot.free("new"), spot.free("home")
    put(image, entry, spot, new)
    try:
        os.link(spot.name, old, src_dir_fd=spot.directory, dst_dir_fd=spot.directory, follow_symlinks=False)
        spot.rename(new, spot.name)
    except OSError:
        os.unlink(new, dir_fd=spot.directory)
        raise
    if (was := spot.here(old)) is not None and was.version not in seen:  # somebody wrote to it in this very moment
        return _two(spot, old)
    os.unlink(old, dir_fd=spot.directory)
    return ""


def _alike(image: int, entry: Entry, spot: Spot) -> bool:
    """Whether the file here has the same content, though another time."""
    here = spot.here()
    if here is None or here.version[:2] != entry.version[:2] or not stat.S_ISREG(entry.mode):
        return False
    new = spot.free("new")
    put(image, entry, spot, new)
    try:
        with _open(new, spot) as one, _open(spot.name, spot) as other:
            while data := one.read(1 << 20):
                if data != other.read(len(data)):
                    return False
        return True
    except OSError:
        return False
    finally:
        os.unlink(new, dir_fd=spot.directory)


def _open(name: str, spot: Spot) -> BinaryIO:
    return open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=spot.directory), "rb")


def _keep_both(image: int, entry: Entry, spot: Spot) -> str:
    """The job's file takes the name, for the job knows it by that; the other one stays beside it."""
    other = spot.free("home")
    try:
        spot.rename(spot.name, other)
    except PermissionError as error:  # it is another user's
        if entry.used:
            raise PermissionError(error.errno, "another user has", entry.path) from error
        put(image, entry, spot, other := spot.free("job"))
        return f"{entry.path} is another user's: the job's is {spot.beside(other)}"
    put(image, entry, spot, spot.name)
    return _two(spot, other)


def _two(spot: Spot, other: str) -> str:
    return f"{spot.path} was changed here while the job was away: that one is {spot.beside(other)} now"


def _remove(path: str, seen: list[list[int]]) -> None:
    """The job deleted it elsewhere: here it goes as well, unless somebody has changed it since."""
    try:
        with Spot(path) as spot:
            here = spot.here()
            if here is None:
                return
            if stat.S_ISDIR(here.mode):
                os.rmdir(spot.name, dir_fd=spot.directory)
            elif here.version in seen:
                os.unlink(spot.name, dir_fd=spot.directory)
    except OSError:
        return  # others have something in it, or it is theirs
