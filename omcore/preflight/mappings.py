"""Lists a job's memory mappings as keys of the preflight table, and collects the mapped files."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from functools import partial

from omcore.capture.temp_files.home_search import SEMAPHORES
from omcore.forwarding.holdings import is_forwarded, is_semaphore
from omcore.host.linux import io_uring, procfs
from omcore.host.linux.build_id import build_id
from omcore.host.linux.procfs import DELETED, Mapping
from omcore.preflight.descriptors import HELPED, SECRET, device_name, object_kind
from omcore.preflight.job_facts import Findings, Holding, MappedFile
from omcore.preflight.shared_memory import Key, SharedObject, memory_key

_NO_DEVICES = re.compile(r"/dev/(null|zero|full|random|urandom|tty|console|ptmx|pts/.*|shm/.*)$", re.DOTALL)
_IN_MEMORY = ("/dev/shm/", "/memfd:", "/SYSV", "/dev/zero")
_OF_THE_PROGRAM = ("[heap]", "[stack]")
_VDSO = "[vdso]"


def _has_unmapped_vdso(pid: int) -> bool:
    """Look again at a process without a vDSO.  In execve() it has none yet, but no auxiliary vector either."""
    has_begun = any(procfs.read(pid, "auxv"))
    its, ours = ([one.path for one in procfs.maps(each)] for each in (pid, os.getpid()))
    return has_begun and bool(its) and _VDSO not in its and _VDSO in ours and any(procfs.read(pid, "auxv"))


class Mappings:
    """Records each process's memory mappings in `found`."""

    def __init__(self, found: Findings) -> None:
        self._found = found
        self._files: dict[str, tuple[int, str, bool]] = {}  # by device and inode: a PID, the path, whether it is code
        self.lockable: dict[str, Holding] = {}  # files, also deleted ones, as /proc/locks names them
        self.shared: dict[Key, SharedObject] = {}
        self.rings: dict[tuple[int, int], str] = {}  # of io_uring, by PID and inode

    def add(self, pid: int, who: str, flags: bool) -> None:
        """Record the mappings of a process, with their VmFlags if `flags` is set; raises OSError."""
        mappings = procfs.each_of_smaps(pid) if flags else procfs.maps(pid)
        kinds: set[str] = set()
        words: dict[str, str] = {}  # each line of flags, with a mapping that has it
        first = None
        for one in mappings:
            first = first or one
            self._found.mappings += 1
            if kind := self._kind(pid, who, one):
                kinds.add(kind)
            if kind in ("anonymous", "named", "file", "nameless", "sysv", *_OF_THE_PROGRAM):  # not the kernel's own
                words.setdefault(one.flags, one.path)
                if one.key and one.permissions[:3] != "--x":  # code that cannot be read gets one from the kernel
                    self._found.hold("protection_key", who)
        if first and _VDSO not in kinds and _has_unmapped_vdso(pid):
            self._found.hold("no_vdso", who)
        for kind in sorted(kinds):
            self._found.hold(f"map {kind}", who)
        for word, path in {word: path for line, path in words.items() for word in line.split()}.items():
            self._found.hold(f"vm {word}", who, path)
        if first and "lo" in first.flags.split():  # mlock() is for data, and this is the program
            self._found.hold("memory_lock", who)

    def _kind(self, pid: int, who: str, one: Mapping) -> str:
        """Classify a mapping for the preflight table; "" if it was recorded separately, for example as a device."""
        found, path = self._found, one.path
        if not path:
            return "anonymous"
        if found.pages(path, one.inode):
            return "file"
        if path.startswith("["):
            return "named" if path.startswith(("[anon:", "[anon_shmem:")) else path
        if "\n" in path and found.rootless:
            found.hold("newline_mapped", who, path)
        if path == io_uring.LINK:
            self.rings[pid, one.inode] = who
        elif path.startswith("socket:"):
            return "socket"
        elif path.startswith("/[aio]"):
            found.hold("aio" if found.rootless else "map aio", who)
        elif path == SECRET:
            found.hold("secret_memory", who)
        elif kind := object_kind(path):
            found.hold(f"fd {kind}", who, kind)
        elif not one.deleted and path.startswith("/dev/") and not _NO_DEVICES.match(path):
            found.hold("device", who, device_name(path))
        else:
            return self._file(pid, who, one)
        return ""

    def _file(self, pid: int, who: str, one: Mapping) -> str:
        found, path, deleted, key = self._found, one.path, one.deleted, f"{one.device} {one.inode}"
        if found.worker and (is_semaphore(one) or path == SEMAPHORES or is_forwarded(path)):
            return "file"  # it stays in the job; `workers.py` judges it
        self.lockable.setdefault(f"{one.device}:{one.inode}", Holding(who, path.removesuffix(DELETED)))
        changes = "w" in one.permissions or path.startswith(_IN_MEMORY)
        if one.shared and (deleted or changes):
            # After an update of the C library, all programs have its deleted gconv-modules.cache mapped.
            shared = SharedObject(path, read_only=not changes and "mw" not in one.flags.split())
            if not shared.read_only or memory_key(pid, key, path) not in self.shared:
                self.shared[memory_key(pid, key, path)] = shared
        if deleted:
            in_memory = path.startswith(("/memfd:", "/dev/zero", "/SYSV"))
            found.nameless.setdefault(one.inode, 2 if in_memory or found.rootless else 1)
        if path.startswith("/SYSV"):
            found.attached.add(key)
            if os.readlink(f"/proc/{pid}/ns/ipc") == os.readlink("/proc/self/ns/ipc"):
                found.hold("sysv", who, path.removesuffix(DELETED))
            return "sysv"
        if deleted:
            if found.rootless and not HELPED and not path.startswith(("/memfd:", "/dev/zero")):
                found.hold("deleted_mapping", who, path.removesuffix(DELETED))
            return "nameless"
        if not path.startswith(("/dev/", "/memfd:")):
            old = self._files.get(key)
            if one.shared and changes:
                found.written_mappings.append(Holding(who, path))
            self._files[key] = (pid, path, "x" in one.permissions or (old is not None and old[2]))
        return "file"

    def files(self, leased: Callable[[str], bool]) -> list[MappedFile]:
        """Return each mapped file that has a name.  `leased` files are not opened, since that would signal the job."""
        found = []
        for key, (pid, path, code) in self._files.items():
            inside = f"/proc/{pid}/root{path}"
            try:
                s = os.stat(inside)
            except OSError:
                found.append(MappedFile(path, -1, 0))
                continue
            build = build_id(inside, s, partial(leased, key.replace(" ", ":"))) if code else ""
            found.append(MappedFile(path, s.st_size, s.st_mode, build, s.st_mtime_ns))
        return found
