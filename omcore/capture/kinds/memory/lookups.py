"""Answers in place of the kernel when an ordinary user's CRIU asks which file backs a mapping.

CRIU opens /proc/PID/map_files/START-END, which takes a capability on the host.  Without that it guesses, and guesses
wrong for nameless files.  So the call is trapped (`criu_calls.py`) and CRIU gets a descriptor from us:

    the file itself    if a process of the job has it open, or if it has another name.  CRIU saves it as root's would
    an empty memfd     otherwise.  `contents.py` puts the size and the bytes into the images afterwards

CRIU holds all processes by then, so nothing changes in the meantime, and nothing is done to the job.  It also gets an
edited /proc/PID/smaps where it would fail over the true one; see `system_v.py`, `unreadable.py` and `first_code.py`.
And /proc/PID/status does not show it the seccomp filter of `trapped/`.
"""

from __future__ import annotations

import os
import stat
import sys

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import first_code, nameless, unreadable
from omcore.capture.kinds.memory.system_v import MARK
from omcore.capture.open_files import open_as_owner
from omcore.host.linux import procfs
from omcore.host.linux.call_trap import TrappedCall

_LONGEST_PATH, _LONGEST_MEMFD_NAME = 4096, 249
_OWN_INODES = 1 << 62  # for edited lines: CRIU takes over the kind of the mapping before if that has the same inode


class Lookups:
    """Answers CRIU's file lookups during one dump of the tree below `root`.

    `every_key`: treat memory with a protection key as unreadable even in a process that seems to have a JIT compiler.
    `trapped`: the tree has omview's own filter.
    """

    def __init__(self, root: int, rootless: bool, every_key: bool, trapped: bool = False) -> None:
        self._trapped = trapped
        self._root, self._rootless, self._every_key = root, rootless, every_key
        self._tree: list[int] = []
        self._disguised_files: dict[tuple[int, int], str] = {}
        self.disguised: dict[int, set[int]] = {}  # the starts of unreadable mappings, by process
        self.hidden_code: dict[int, set[int]] = {}  # the same for those that CRIU saw as not executable
        self._files: dict[nameless.Key, nameless.NamelessFile] = {}
        self._by_address: dict[tuple[int, int], nameless.Key] = {}
        self.answered: set[nameless.Key] = set()
        self.empty: dict[nameless.Key, list[int]] = {}  # the inodes of the memfds that CRIU got for these files
        self.links: dict[str, str] = {}  # the links that CRIU believes it has made, and a real name for each

    def serve(self, call: TrappedCall) -> None:
        """Emulate a trapped open or link call of CRIU.  On an error the kernel runs it, and `answered` omits it."""
        try:
            if call.name == "linkat":
                self._link(call)
            elif (name := _text(call, 1)) == "smaps":
                self._smaps(call)
            elif name == "status" and self._trapped:
                _hide_own_filter(call)
            elif name.startswith("fd/"):
                _open_unreadable(call, f"{_descriptor(call, 0)}/{name}")
            elif "-" in name:
                self._map_file(call, name)
        except (OSError, ValueError) as error:
            print(f"a lookup is left to CRIU: {error}", file=sys.stderr, flush=True)

    def _is_ours(self, process: str) -> bool:
        """Return whether `process` is in the tree.  The stopped tree is scanned when CRIU first asks about it."""
        if not process.isdigit():
            return False
        if not self._tree:
            tree = procfs.family(self._root)
            if int(process) not in tree:
                return False
            self._files = nameless.find({one: procfs.maps(one) for one in tree if self._rootless})
            for key, file in self._files.items():
                self._by_address |= {(one, mapping.start): key for one, mapping in file.mappings}
            self._tree = tree
        return int(process) in self._tree

    def _map_file(self, call: TrappedCall, name: str) -> None:
        *_, process, directory = f"/{_directory(call)}".split("/")
        if directory != "map_files" or not self._rootless or not self._is_ours(process):
            return
        place = int(process), int(name.partition("-")[0], 16)
        if key := self._by_address.get(place):
            _hand_over(call, self._open(key, self._files[key]))
            self.answered.add(key)
        elif place in self._disguised_files:
            _hand_over(call, os.open(self._disguised_files[place], os.O_RDONLY | os.O_CLOEXEC))

    def _open(self, key: nameless.Key, file: nameless.NamelessFile) -> int:
        if file.name:
            return os.open(file.name, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        if file.handle:
            return _borrow(*file.handle)
        name = os.fsencode(f"{MARK}{file.inode}" if file.system_v else file.path).removeprefix(nameless.MEMFD.encode())
        huge = file.never_named and file.device != nameless.memory_device()
        fd = os.memfd_create(os.fsdecode(name[-_LONGEST_MEMFD_NAME:]), os.MFD_CLOEXEC | huge * os.MFD_HUGETLB)
        self.empty.setdefault(key, []).append(os.fstat(fd).st_ino)  # a new one each time, as there may be thousands
        return fd

    def _smaps(self, call: TrappedCall) -> None:
        if not self._is_ours(process := _directory(call).rpartition("/")[2]):
            return
        pid, data = int(process), procfs.read(process, "smaps")
        starts = unreadable.find(data, self._every_key)
        code = first_code.find(pid, procfs.parse_smaps(data))
        for one in code:
            shown = b"%08x-%08x %s " % (one.start, one.end, one.permissions.encode())
            data = data.replace(shown, shown.replace(b"x", b"-"), 1)
        if not starts and not code and not any(file.system_v for file in self._files.values()):
            return
        lines = [line if line[:1].isupper() else self._shown(pid, line, starts) for line in data.split(b"\n") if line]
        _answer_with_text(call, b"\n".join([*lines, b""]))
        self.disguised[pid], self.hidden_code[pid] = starts, {one.start for one in code}

    def _shown(self, pid: int, line: bytes, unreadable_starts: set[int]) -> bytes:
        """Return the first line of a mapping in smaps, as CRIU should see it."""
        mapping = procfs.Mapping(line)
        if mapping.start in unreadable_starts:
            name = unreadable.DISGUISE
            if mapping.path.startswith("/"):
                self._disguised_files[pid, mapping.start] = mapping.path
        elif self._rootless and nameless.key(mapping)[2]:
            name = MARK.encode()
        else:
            return line
        inode = _OWN_INODES + mapping.start if mapping.device != "00:00" else 0
        return b" ".join([*line.split()[:4], b"%d" % inode, name])

    def _link(self, call: TrappedCall) -> None:
        """Fake CRIU's linkat() of a deleted file that has another name; `deleted_names.py` corrects the images.

        A file that NFS keeps needs the link.  Before Linux 6.10 only root can make one in CRIU's way.
        """
        lost = os.readlink(opened := _descriptor(call, 0))
        if name := nameless.name_of(os.stat(opened), os.path.dirname(lost), self._tree):
            self.links[_text(call, 3).removeprefix(".")] = name
            call.answer(0)
        elif nameless.is_kept_by_nfs(lost):
            _link_by_path(opened, _descriptor(call, 2), _text(call, 3))
            call.answer(0)


def _open_unreadable(call: TrappedCall, path: str) -> None:
    """Give CRIU a deleted file that its owner may not read.  gunicorn's workers toggle the mode of one as a pulse."""
    about = os.stat(path)
    if stat.S_ISREG(about.st_mode) and not about.st_nlink and not os.access(path, os.R_OK, effective_ids=True):
        _hand_over(call, open_as_owner(path))


def _link_by_path(opened: str, directory: str, name: str) -> None:
    below = os.open(directory, os.O_PATH | os.O_CLOEXEC)
    try:
        os.link(opened, name, dst_dir_fd=below, follow_symlinks=True)
    finally:
        os.close(below)


def _hide_own_filter(call: TrappedCall) -> None:
    thread = _directory(call).rpartition("/")[2]
    if not thread.isdigit() or int(thread) == call.pid:
        return
    data = procfs.read(thread, "status")
    if pod_processes.are_own_filters(
        int(thread), int(data.partition(b"\nSeccomp_filters:")[2].partition(b"\n")[0] or 0)
    ):
        _answer_with_text(call, data.replace(b"\nSeccomp:\t2\n", b"\nSeccomp:\t0\n"))


def _answer_with_text(call: TrappedCall, text: bytes) -> None:
    with open(os.memfd_create("edited"), "w+b") as file:
        file.write(text)
        file.seek(0)
        call.answer_with(file.fileno())


def _hand_over(call: TrappedCall, fd: int) -> None:
    try:
        call.answer_with(fd)
    finally:
        os.close(fd)


def _borrow(pid: int, fd: int) -> int:
    """Return a readable descriptor for a process's file, borrowed if possible: reopening would break a lease."""
    if (
        fd >= 0
        and not int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_PATH
        and (copy := pod_processes.borrow(pid, fd)) >= 0
    ):
        return copy
    return os.open(nameless.link_of(pid, fd), os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)


def _descriptor(call: TrappedCall, argument: int) -> str:
    return f"/proc/{call.pid}/fd/{call.arguments[argument] & 0xFFFFFFFF}"


def _directory(call: TrappedCall) -> str:
    return os.readlink(_descriptor(call, 0))


def _text(call: TrappedCall, argument: int) -> str:
    return os.fsdecode(pod_processes.peek(call.pid, call.arguments[argument], _LONGEST_PATH).partition(b"\0")[0])
