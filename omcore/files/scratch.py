"""The engine's view of scratch directories such as /tmp: which nodes share them, and what a job keeps there.

File operations run as the job's owner (`users/run_as.py`).  The pod's side is in `capture/temp_files/`.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import pwd
import subprocess
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from omcore.capture.nfs import image as network_paths
from omcore.capture.temp_files import on_disk
from omcore.capture.temp_files import places as scratch
from omcore.capture.temp_files.home_search import (
    PLACES,
    TempFile,
    TempSelection,
    closed_to_us,
    place_of,
    survey,
    tmpdirs_of,
    used_by,
)
from omcore.capture.temp_files.image import FILE, read
from omcore.capture.temp_files.listings import Listings
from omcore.errors import Refused
from omcore.host.linux import procfs
from omcore.host.linux.proc import is_file_server, tree
from omcore.preflight.needs import Needs
from omcore.types import PlaceTable, replace
from omcore.users import cgroups

MOST_OTHERS = 2000
_PER_FILE, _SPARE = 4096, 8 << 20  # bytes of memory beside the files' content
MOST_CLOSED = 1000
SURVEY_S = 5.0


class Question(msgspec.Struct, frozen=True):
    """A query for the scratch files of the job at `pid`, which began at `since` (Unix time, ns).

    `apart` lists the scratch directories of which the job has private copies.
    """

    pid: int
    apart: tuple[str, ...]
    since: int
    parts: tuple[int, ...] = ()  # roots of its local parts, which do not count as other programs
    forecast: bool = False  # no move rests on the answer
    along: tuple[str, ...] = PLACES  # the directories of which the job gets a copy


class Measured(msgspec.Struct, frozen=True):
    """The amount of scratch files that would move with a job, and the paths that other programs use."""

    size: int = 0
    others: tuple[str, ...] = ()
    files: int = 0


class Settled(msgspec.Struct, frozen=True):
    """What became of a job's scratch files where other programs use the same directories."""

    told: tuple[str, ...] = ()  # notices for the user
    conflict: str = ""  # the first of them about a file that both sides have written to


class Keeping(msgspec.Struct, frozen=True):
    """A request to store an image's scratch files; `anywhere` also allows directories that a reboot clears."""

    images: str
    anywhere: bool
    spooled: bool = False  # the directory is from `spool`, and is removed afterwards


class _Survey:
    """What the questions about all jobs have in common, so that one survey serves the plan of a drain.

    It is forgotten when nobody has used it for one to two times `SURVEY_S`.
    """

    def __init__(self, remembers: bool) -> None:
        self.listings = Listings(remembers)  # always up to date
        self._used: dict[int, set[str]] = {}  # as each process was at most `SURVEY_S` ago
        self._lock = threading.Lock()
        self._remembers = remembers
        self._is_timed = self._was_taken = False

    @contextlib.contextmanager
    def taken(self) -> Iterator[_Survey]:
        """Yield the survey to one thread at a time."""
        with self._lock:
            self._was_taken = True
            if self._remembers and not self._is_timed:
                self._age_later()
            yield self

    def _age_later(self) -> None:
        timer = threading.Timer(SURVEY_S, self._age)
        timer.daemon = self._is_timed = True
        timer.start()

    def _age(self) -> None:
        with self._lock:
            self._used, self._is_timed = {}, False
            if self._was_taken:
                self._was_taken = False
                self._age_later()
            else:
                self.listings.close()

    def used_by(self, pids: set[int], anew: bool) -> set[str]:
        """Return the scratch paths that these processes use, or have as TMPDIR."""
        for pid in pids if anew else pids - self._used.keys():
            paths = used_by([pid]) | tmpdirs_of([pid])
            if paths and is_file_server(pid):
                paths = set(itertools.filterfalse(os.path.isdir, paths))
            self._used[pid] = paths
        return set().union(*(self._used[pid] for pid in pids))


_SURVEY = _Survey(remembers=True)


def places() -> dict[str, str]:
    """Return this node's scratch directories, each with an identifier that is unique across machines."""
    boot = procfs.boot_id()
    found = {}
    for place in PLACES:
        if os.path.isdir(place) and os.path.realpath(place) == place:
            info = os.stat(place)
            found[place] = f"{boot} {info.st_dev} {info.st_ino}"
    return found


def apart(home: dict[str, str]) -> tuple[str, ...]:
    """Return the scratch directories, such as /tmp, that this node does not share with a job's `home`."""
    return tuple(place for place, ours in places().items() if home.get(place, ours) != ours)


def private(places: tuple[str, ...], table: PlaceTable | None) -> tuple[str, ...]:
    """Return those scratch directories that a pod with this table does not get from its home."""
    return tuple(place for place in places if place.startswith("/dev/") or not (table and table.is_at_home(place)))


def on_node(needs: Needs, table: PlaceTable) -> Needs:
    """Return a job's needs without the files that it gets from its home."""
    files = tuple(file for file in needs.files if not table.is_at_home(file.path))
    return replace(needs, files=files, directories=tuple(one for one in needs.directories if not table.is_at_home(one)))


def place_below(path: str) -> str:
    """Return the scratch directory that is strictly above `path`, or "" if there is none."""
    place = place_of(os.path.normpath(path))
    return "" if place == os.path.normpath(path) else place


def elsewhere(needs: Needs, places: tuple[str, ...]) -> Needs:
    """Return a job's needs without the files in these scratch directories, which move with it."""
    files = tuple(file for file in needs.files if place_of(file.path) not in places)
    needs = replace(needs, locked=tuple(path for path in needs.locked if place_of(path) not in places))
    return replace(
        needs, files=files, directories=tuple(one for one in needs.directories if place_of(one) not in places)
    )


def measure(question: Question) -> Measured:
    """Measure a job's scratch files before it is stopped.  Blocking."""
    others, entries = files_of(question)
    sizes = [entry.takes for entry in entries]
    return Measured(sum(sizes), others, len(sizes))


def files_of(question: Question) -> tuple[tuple[str, ...], Iterable[TempFile]]:
    """Return the scratch paths that other programs use, and the entries that would move with the job.  Blocking."""
    pids = tree(question.pid)
    beside = set(procfs.pids()).difference(pids, *map(tree, question.parts))
    root = f"/proc/{question.pid}/root"
    shared = [place for place in PLACES if place in question.along and place not in question.apart]
    # In a /tmp that the job's home serves, a search may hang.  It must not keep other jobs waiting then.
    are_ours = all(_is_ours(root, place) for place in shared)
    with (_SURVEY if are_ours else _Survey(remembers=False)).taken() as known:
        closed = [path for place in shared for path in closed_to_us(root, place, known.listings)]
        others = (*sorted(known.used_by(beside, anew=not question.forecast)), *closed[:MOST_CLOSED])[:MOST_OTHERS]
        wanted = TempSelection(shared, question.since, others)
        wanted.listings = known.listings
        wanted.look(pids, root)
        return others, list(survey(question.apart, wanted, root))


def _is_ours(root: str, place: str) -> bool:
    """Return whether a job sees this node's own scratch directory, or none."""
    try:
        return os.path.samefile(root + place, place)
    except OSError:
        return not os.path.lexists(root + place)


def settle(directory: str) -> Settled:
    """Put a finished job's scratch files in place at home.  Raises `Refused`."""
    with _images(directory, "they can be neither placed nor kept at home: ") as images:
        network_paths.load(images)
        if _too_large(images):  # the kernel would end this process in the middle of a file, and then the user's others
            kept = scratch.keep(images, _keeping(anywhere=False))
            return Settled(
                (f"its files in /tmp and /dev/shm do not fit your memory limit here, and are kept in {kept}",)
            )
        told, conflict = scratch.bring(images)
        return Settled(tuple(told), conflict)


def _too_large(images: int) -> bool:
    """Return whether unpacking an image's new and changed files to tmpfs would exceed the cgroup's memory limit."""
    try:
        if (room := cgroups.memory_room()) is None:
            return False
    except OSError:
        return False
    kinds = {mount.point: mount.kind for mount in procfs.mounts()}
    with open(os.open(FILE, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=images), "rb") as file:
        entries, history = read(file.fileno())
    size = 0
    for entry in entries:
        in_memory = place_of(entry.path) in PLACES and kinds.get(place_of(entry.path)) == "tmpfs"
        if in_memory and not entry.link and not entry.state().same_content(history.get(entry.path, [None])[0]):
            size += _PER_FILE + sum(length for _, length in entry.extents)
    return size > max(0, room - _SPARE)


def sweep(tag: str) -> None:
    """Delete the private directories that this user's dead pods have left on the node's disk.  Blocking."""
    if paths := on_disk.abandoned(tag):
        # A job can nest directories deeper than Python recurses, and can close them to itself.
        remove = 'rm -rf -- "$@" || { chmod -R u+rwx -- "$@"; rm -rf -- "$@"; }'
        words = ["sh", "-c", remove, "sh", *paths]
        subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, env={"PATH": os.defpath}, check=False)


def keep(order: Keeping) -> str:
    """Keep the files of an ended job on this node; returns where, or "" if it has none.  Raises `Refused`."""
    try:
        with _images(order.images) as images:
            return scratch.keep(images, _keeping(order.anywhere))
    finally:
        if order.spooled:
            unspool(order.images)


def spool(anywhere: bool) -> str:
    """Make a directory for an image that does not fit into memory, and return its path.  Raises `Refused`."""
    for place in _keeping(anywhere):
        with contextlib.suppress(OSError):
            return scratch.new_directory(place)
    raise Refused("no directory can be made in /var/tmp")


def unspool(directory: str) -> None:
    """Remove the directory that `spool` made for an image too large for memory."""
    with contextlib.suppress(OSError):
        for name in (FILE, network_paths.FILE):
            Path(directory, name).unlink(missing_ok=True)
        os.rmdir(directory)


def _keeping(anywhere: bool) -> list[str]:
    lasting, *passing = scratch.KEEPING
    try:
        home = [os.path.realpath(pwd.getpwuid(os.geteuid()).pw_dir)]
    except KeyError:
        home = []
    return [os.path.realpath(lasting), *home, *(passing if anywhere else ())]


@contextlib.contextmanager
def _images(directory: str, failure: str = "") -> Iterator[int]:
    try:
        images = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            yield images
        finally:
            os.close(images)
    except OSError as error:
        raise Refused(f"{failure}{error.strerror} {error.filename or ''}".strip()) from error
    except (ValueError, KeyError, TypeError, OverflowError) as error:
        raise Refused(f"its files arrived damaged: {error}") from error
