"""Answers in place of the kernel when an ordinary user's CRIU asks which file a mapping is of.

CRIU opens /proc/PID/map_files/START-END, which takes a capability on the host.  Without that it guesses, and guesses
wrong for nameless files.  So the call is trapped (`criu_calls.py`) and CRIU gets a descriptor from us:

    the file itself    if a process of the job has it open, or if it has another name.  CRIU saves it as root's would
    an empty memfd     otherwise.  `contents.py` puts the size and the bytes into the images afterwards

CRIU holds all processes by then, so nothing changes under our hands, and nothing is done to the job.
"""

from __future__ import annotations

import os
import sys

from omcore.linux import procfs
from omcore.shim import processes
from omcore.shim.carried.memory import nameless
from omcore.shim.carried.memory.system_v import MARK

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import BinaryIO

    from omcore.linux.call_trap import Call

_LONGEST_PATH, _LONGEST_MEMFD_NAME = 4096, 249
_OWN_INODES = 1 << 62  # added to the number of a segment, which may equal the inode of a memfd


class Lookups:
    """The answers to one dump of the tree below `root`."""

    def __init__(self, root: int) -> None:
        self._root = root
        self._files: dict[nameless.Key, nameless.NamelessFile] | None = None
        self._by_address: dict[tuple[int, int], nameless.Key] = {}
        self._stand_ins: dict[nameless.Key, BinaryIO] = {}  # closed with this object
        self.answered: set[nameless.Key] = set()
        self.empty: dict[nameless.Key, int] = {}  # the inode of the memfd that CRIU got for each of these files
        self.links: dict[str, str] = {}  # the links that CRIU believes it has made, and a real name for each

    def serve(self, call: Call) -> None:
        """Answer a trapped call, or leave it to the kernel; `answered` shows afterwards if that went wrong."""
        try:
            if call.name == "linkat":
                self._link(call)
            elif (name := _text(call, 1)) == "smaps":
                self._smaps(call)
            elif "-" in name:
                self._map_file(call, name)
        except (OSError, ValueError) as error:
            print(f"a lookup is left to CRIU: {error}", file=sys.stderr, flush=True)

    def _survey(self, pid: int) -> dict[nameless.Key, nameless.NamelessFile]:
        """The tree's files; none if CRIU asks about another process, as it does before it has stopped the tree."""
        if self._files is None:
            tree = [self._root]
            for one in tree:  # grows
                tree += procfs.children(one)
            if pid not in tree:
                return {}
            self._files = nameless.find({one: procfs.maps(one) for one in tree})
            for key, file in self._files.items():
                self._by_address |= {(one, mapping.start): key for one, mapping in file.mappings}
        return self._files

    def _map_file(self, call: Call, name: str) -> None:
        *_, process, directory = f"/{_directory(call)}".split("/")
        if directory != "map_files":
            return
        files = self._survey(int(process))
        key = self._by_address.get((int(process), int(name.partition("-")[0], 16)))
        if key is None:
            return
        fd = self._open(key, files[key])
        try:
            call.answer_with(fd)
        finally:
            os.close(fd)
        self.answered.add(key)

    def _open(self, key: nameless.Key, file: nameless.NamelessFile) -> int:
        if file.name:
            return os.open(file.name, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        if file.handle:
            return _borrow(*file.handle)
        if key not in self._stand_ins:
            name = f"{MARK}{file.inode}" if file.system_v else file.path
            fd = os.memfd_create(os.fsdecode(os.fsencode(name.removeprefix(nameless.MEMFD))[-_LONGEST_MEMFD_NAME:]))
            self._stand_ins[key], self.empty[key] = open(fd, "rb", buffering=0), os.fstat(fd).st_ino  # noqa: SIM115
        return os.dup(self._stand_ins[key].fileno())

    def _smaps(self, call: Call) -> None:
        """Show System V segments as memfds, because CRIU refuses what has their name."""
        process = _directory(call).rpartition("/")[2]
        if not process.isdigit() or not any(file.system_v for file in self._survey(int(process)).values()):
            return
        lines = procfs.read(process, "smaps").split(b"\n")
        for at, line in enumerate(lines):
            if nameless.SYSTEM_V.encode() in line and nameless.key(mapping := procfs.Mapping(line))[2]:
                lines[at] = b" ".join([*line.split()[:4], b"%d" % (_OWN_INODES + mapping.inode), MARK.encode()])
        with open(os.memfd_create("smaps"), "w+b") as file:
            file.write(b"\n".join(lines))
            file.seek(0)
            call.answer_with(file.fileno())

    def _link(self, call: Call) -> None:
        """Spare CRIU the link to an open file that has another name; `names.py` puts that name into the images."""
        opened = f"/proc/{call.pid}/fd/{call.arguments[0] & 0xFFFFFFFF}"
        if name := nameless.other_name(os.stat(opened).st_ino, [os.path.dirname(os.readlink(opened))]):
            self.links[_text(call, 3).removeprefix(".")] = name
            call.answer(0)


def _borrow(pid: int, fd: int) -> int:
    """A descriptor for reading; opening the file anew, where that can be avoided, would break a lease."""
    if fd >= 0 and not int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_PATH and (copy := processes.borrow(pid, fd)) >= 0:
        return copy
    return os.open(nameless.link_of(pid, fd), os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)


def _directory(call: Call) -> str:
    return os.readlink(f"/proc/{call.pid}/fd/{call.arguments[0] & 0xFFFFFFFF}")


def _text(call: Call, argument: int) -> str:
    return os.fsdecode(processes.peek(call.pid, call.arguments[argument], _LONGEST_PATH).partition(b"\0")[0])
