"""Before a dump, replaces mappings of deleted files by mappings that CRIU can save.

A file can have lost the name under which it was mapped and have another one: semaphores of glibc begin like this.  Then
it is mapped once more, by the name that it has, and nothing is changed but what /proc says.

In the pod of an ordinary user CRIU may not ask which file it is that has no name any more.  So what processes share of
one goes to a memory file, and what each has for itself to memory of no file: same bytes at the same addresses.  After
the dump the images are told which mappings and descriptors are of one memory file (`join`), or each would come back as
a copy of its own.

The processes make the calls for that themselves (`agent.py`).  First each of them maps the new files beside the old
ones, which may fail and is then taken back; only when all could, they are put in place.
"""

from __future__ import annotations

import os
import stat

from omcore.linux import ptrace, syscalls
from omcore.linux.ptrace import SeizeError
from omcore.shim import images as podimages
from omcore.shim import processes
from omcore.shim.carried.agent import PRIVATE_ANONYMOUS, Agent, Door
from omcore.shim.carried.holding import Still
from omcore.shim.carried.system_v import MARK

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from omcore.shim.carried.interrupted_calls import Waits

_DELETED = " (deleted)"
_SYSTEM_V = "/SYSV"
_NUMBERED = ("/memfd:", "/dev/zero")  # CRIU knows these by their number
_CHUNK = 1 << 20
_SHARED = 1  # of mmap()
_ACCESS = os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK

_VMAS, _SHMID, _FLAGS, _STATUS = 14, 4, 6, 7  # fields of mm_entry and vma_entry in CRIU's images/*.proto
_ID, _MEMFD_FILE, _MEMFD_INODE, _INODE_SHMID, _INODE_ID = (
    1,
    20,
    5,
    5,
    7,
)  # of file_entry, memfd_file_entry, memfd_inode_entry
_ANONYMOUS, _ANON_SHARED, _FILE_MEMFD = 0x20, 1 << 8, 1 << 7 | 1 << 14


class Place:
    """Where a process has mapped a part of a file."""

    def __init__(self, pid: int, span: str, permissions: str, offset: str) -> None:
        start, _, end = span.partition("-")
        self.pid, self.start, self.offset = pid, int(start, 16), int(offset, 16)
        self.size = int(end, 16) - self.start
        self.protection = sum(bit for letter, bit in (("r", 1), ("w", 2), ("x", 4)) if letter in permissions)
        self.new = 0  # where what takes its place is mapped until then


class Descriptor:
    """A file without a name that a process has open."""

    def __init__(self, pid: int, number: int) -> None:
        self.pid, self.number = pid, number
        with open(f"/proc/{pid}/fdinfo/{number}", encoding="utf-8") as file:
            fields = dict(line.split(":", 1) for line in file if ":" in line)
        self.position, self.flags = int(fields["pos"]), int(fields["flags"], 8)
        self.locked = "lock" in fields
        self.new = -1


class Nameless:
    """A deleted file, with the job's mappings and descriptors of it."""

    def __init__(self, inode: int) -> None:
        self.inode = inode
        self.lost: set[str] = set()  # the names that it had
        self.name = ""  # that it still has
        self.places: list[Place] = []
        self.own: list[Place] = []  # what a process has of it for itself: a program or library that was replaced
        self.descriptors: list[Descriptor] = []

    @property
    def of_system_v(self) -> bool:
        """Whether the file is a System V segment."""
        return any(path.startswith(_SYSTEM_V) for path in self.lost)

    def sharers(self) -> set[int]:
        """The processes that have the file open or mapped as shared."""
        return {place.pid for place in self.places} | {one.pid for one in self.descriptors}

    def find_name(self) -> None:
        """Look for another hard link to the file, in the directories of its deleted names."""
        if self.of_system_v:
            return
        shared = self.places or self.descriptors
        for place in {os.path.dirname(path) for path in self.lost} if shared and not self.name else ():
            try:
                with os.scandir(place) as entries:
                    found = next((entry.path for entry in entries if entry.inode() == self.inode), "")
            except OSError:
                continue
            if found and os.access(found, os.R_OK | os.W_OK):
                self.name = found
                return

    def locked(self) -> bool:
        """Whether a process holds a lock on the file, which reopening would lose."""
        return any(one.locked for one in self.descriptors)

    def open(self) -> int:
        """Open the file by its remaining name, or else copy it into a memfd; raises OSError."""
        if self.name:
            try:
                return os.open(self.name, os.O_RDWR | os.O_CLOEXEC)
            except PermissionError:
                return os.open(self.name, os.O_RDONLY | os.O_CLOEXEC)
        target = os.memfd_create(f"{MARK.removeprefix('/memfd:')}{self.inode}" if self.of_system_v else "")
        try:
            self._copy(target)
        except OSError:
            os.close(target)
            raise
        return target

    def _copy(self, target: int) -> None:
        if self.descriptors:
            one = self.descriptors[0]
            source = os.open(f"/proc/{one.pid}/fd/{one.number}", os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.ftruncate(target, os.fstat(source).st_size)
                _copy(source, 0, os.fstat(source).st_size, target, 0)
            finally:
                os.close(source)
            return
        os.ftruncate(target, max(place.offset + place.size for place in self.places))
        for place in self.places:
            if place.protection & 1:
                memory = os.open(f"/proc/{place.pid}/mem", os.O_RDONLY | os.O_CLOEXEC)
                try:
                    _copy(memory, place.start, place.size, target, place.offset)
                finally:
                    os.close(memory)


def _copy(source: int, start: int, size: int, target: int, at: int) -> None:
    """Copy a range, skipping zeros; stop at memory beyond the end of its file, which cannot be read."""
    done = 0
    while done < size:
        try:
            data = os.pread(source, min(_CHUNK, size - done), start + done)
        except OSError:
            return
        if not data:
            return
        if data.count(0) != len(data):
            os.pwrite(target, data, at + done)
        done += len(data)


def nameless(pids: Collection[int]) -> list[Nameless]:
    """The files that these processes have mapped under a name that is gone; those that ended are left out."""
    lines = [(pid, line) for pid in pids for line in _maps(pid)]
    found: dict[tuple[str, str], Nameless] = {}
    for pid, line in lines:
        if line.endswith(_DELETED):
            span, permissions, offset, device, inode, path = line.split(None, 5)
            own = permissions[3] == "p"
            if own or not path.startswith(_NUMBERED):
                file = found.setdefault((device, inode), Nameless(int(inode)))
                file.lost.add(path.removesuffix(_DELETED))
                (file.own if own else file.places).append(Place(pid, span, permissions, offset))
    for _, line in lines if found else ():
        fields = line.split(None, 5)
        if len(fields) == 6 and not line.endswith(_DELETED) and (fields[3], fields[4]) in found:
            found[fields[3], fields[4]].name = fields[5]
    files = list(found.values())
    _descriptors(dict.fromkeys(pids), files)
    for file in files:
        file.find_name()
    return [file for file in files if file.places or file.own or (file.name and not file.locked())]


def _descriptors(pids: Iterable[int], files: list[Nameless]) -> None:
    """Add the descriptors of these files, and the files that are only open, and not mapped, but have another name."""
    known = {(file.inode, path): file for file in files if file.places for path in file.lost}
    for pid, name, path in _lost(pids):
        try:
            about = os.stat(f"/proc/{pid}/fd/{name}")
            key = about.st_ino, path
            if key not in known and stat.S_ISREG(about.st_mode) and about.st_nlink:
                files.append(known.setdefault(key, Nameless(about.st_ino)))
                known[key].lost.add(path)
            if key in known:
                known[key].descriptors.append(Descriptor(pid, int(name)))
        except FileNotFoundError:
            continue  # closed while we looked


def _lost(pids: Iterable[int]) -> Iterator[tuple[int, str, str]]:
    """PID, descriptor and former name of all that is open and has lost its name."""
    for pid in pids:
        try:
            for name in os.listdir(f"/proc/{pid}/fd"):
                path = _link(f"/proc/{pid}/fd/{name}")
                if path.endswith(_DELETED) and not path.startswith(_NUMBERED):
                    yield pid, name, path.removesuffix(_DELETED)
        except (FileNotFoundError, ProcessLookupError):
            continue


def _link(path: str) -> str:
    try:
        return os.readlink(path)
    except FileNotFoundError:
        return ""


def _maps(pid: int) -> list[str]:
    try:
        with open(f"/proc/{pid}/maps", encoding="utf-8", errors="surrogateescape") as file:
            return file.read().splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return []


def rehouse(waits: Waits, named: bool) -> bool:
    """Replace all of the job's mappings of deleted files; False if there are none.

    `named`: only of those that have another name.  The processes run, before and afterwards.  Raises SeizeError or
    OSError, with all as it was.
    """
    pids = [task.pid for task in processes.tasks()]
    if os.uname().machine not in ptrace.MACHINES or not _wanted(pids, named):
        return False
    still = Still()
    try:
        still.take()
        _replace(_wanted(dict.fromkeys(still.threads.values()), named), still.threads)
    finally:
        still.leave(waits)
    return True


def _wanted(pids: Collection[int], named: bool) -> list[Nameless]:
    return [file for file in nameless(pids) if not named or (file.name and file.sharers())]


def _replace(found: list[Nameless], threads: dict[int, int]) -> None:
    pids = {pid for file in found for pid in (*file.sharers(), *(place.pid for place in file.own))}
    agents: dict[int, Agent] = {}
    door = Door()
    try:
        for tid, pid in threads.items():
            if pid in pids and pid not in agents:
                agents[pid] = Agent(pid, tid)
        for file in found:
            for place in file.own:
                _double(place, agents[place.pid])
            if file.sharers():
                _prepare(file, agents, door)
        for file in found:
            for place in (*file.places, *file.own):
                agents[place.pid].put(place.new, place.size, place.start)
            for one in file.descriptors:
                agents[one.pid].replace(one.new, one.number, one.flags)
    finally:
        door.close()
        for agent in agents.values():
            agent.leave()


def _double(place: Place, agent: Agent) -> None:
    """Copy a private mapping into new anonymous memory of the same process."""
    place.new = agent.map(0, place.size, 3, PRIVATE_ANONYMOUS, 2**64 - 1, 0)
    if place.protection & 1:
        memory = os.open(f"/proc/{place.pid}/mem", os.O_RDWR | os.O_CLOEXEC)
        try:
            _copy(memory, place.start, place.size, memory, place.new)
        finally:
            os.close(memory)
    agent.call("mprotect", place.new, place.size, place.protection)


def _prepare(file: Nameless, agents: dict[int, Agent], door: Door) -> None:
    """Have every process map and open the new file beside the old one."""
    if file.locked():
        raise SeizeError("a process holds a lock on memory without a name")
    target = file.open()
    again: list[int] = []
    try:
        opened = [_again(one, file.descriptors[:at], again, target) for at, one in enumerate(file.descriptors)]
        for pid in file.sharers():
            its = [(one, fd) for one, fd in zip(file.descriptors, opened, strict=True) if one.pid == pid]
            number, *numbers = agents[pid].take(door, [target, *(fd for _, fd in its)])
            for (one, _), new in zip(its, numbers, strict=True):
                one.new = new
            for place in file.places:
                if place.pid == pid:
                    place.new = agents[pid].map(0, place.size, place.protection, _SHARED, number, place.offset)
    finally:
        for fd in (target, *again):
            os.close(fd)


def _again(one: Descriptor, before: list[Descriptor], again: list[int], target: int) -> int:
    """Reopen the new file with an old descriptor's flags and position; descriptors that shared these still do."""
    for other, fd in zip(before, again, strict=False):
        if syscalls.same_file(one.pid, one.number, other.pid, other.number):
            again.append(os.dup(fd))
            return again[-1]
    again.append(os.open(f"/proc/self/fd/{target}", one.flags & _ACCESS | os.O_CLOEXEC))
    os.lseek(again[-1], one.position, os.SEEK_SET)
    return again[-1]


# -- after the dump


def join(images: int) -> None:
    """Tell the images which mappings are of memory files that the job has open, too; raises OSError, ValueError."""
    try:
        inodes = [dict(fields) for fields in podimages.messages(images, "memfd.img")]
    except FileNotFoundError:
        return
    numbers = {inode[_INODE_ID]: inode[_INODE_SHMID] for inode in inodes}
    files: dict[int | bytes, int | bytes] = {}
    for fields in podimages.messages(images, "files.img"):
        for entry in (dict(podimages.fields(value)) for field, value in fields if field == _MEMFD_FILE):
            files[numbers[entry[_MEMFD_INODE]]] = entry[_ID]
    for name in os.listdir(images) if files else ():
        if name.startswith("mm-"):
            podimages.rewrite(images, name, lambda field, value: _joined(value, files) if field == _VMAS else value)


def _joined(vma: int | bytes, files: dict[int | bytes, int | bytes]) -> bytes:
    """A mapping as root's CRIU would have noted it: by the descriptor of its memory file, if there is one."""
    fields = podimages.fields(vma)
    about = dict(fields)
    if about[_SHMID] not in files or not int(about[_STATUS]) & _ANON_SHARED:
        return bytes(vma)
    about[_STATUS] = int(about[_STATUS]) & ~_ANON_SHARED | _FILE_MEMFD
    about[_FLAGS] = int(about[_FLAGS]) & ~_ANONYMOUS
    about[_SHMID] = files[about[_SHMID]]
    return podimages.message(about.items())
