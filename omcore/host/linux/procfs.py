"""The one parser of /proc: stat, status, fdinfo, maps, smaps, mountinfo and locks.

`parse_*` take the bytes of a file.  The readers of one
file take a PID, a thread ID or "self", and raise OSError if the process has ended or may not be read.  The functions
that list things leave out what has ended.  Names are decoded like file names, so no byte is lost.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator

import msgspec

from omcore.host.linux import kernel

DELETED = " (deleted)"
"""What the kernel appends to the path of a file that has lost that name."""
BOOT_ID = "/proc/sys/kernel/random/boot_id"
_FLAGS, _KEY = b"\nVmFlags:", b"\nProtectionKey:"
_NAMES_LOCK_ON_FAULT = kernel.VERSION >= (6, 2)  # earlier, VmFlags shows it as "??"
_PAGE, _CHUNK = 4096, 1 << 16


def read(of: int | str, name: str) -> bytes:
    """Read all of /proc/OF/NAME."""
    return read_file(f"/proc/{of}/{name}")


def read_file(path: str, most: int = 1 << 62) -> bytes:
    """Read up to `most` bytes of a kernel file.  A single read() returns only one page of most of them."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if most <= _PAGE:
            return os.read(fd, most)
        pieces = []
        while most and (piece := os.read(fd, min(most, _CHUNK))):
            pieces.append(piece)
            most -= len(piece)
        return b"".join(pieces)
    finally:
        os.close(fd)


def boot_id() -> str:
    """Return the word that tells this boot of the machine from all others."""
    return read_file(BOOT_ID).decode().strip()


def is_fork(pid: int, parent: int) -> bool:
    """Return whether a process has its parent's command line; False if either has ended.

    The kernel's flag for a fork without an exec is of no use, because it is set in every restored process.
    """
    try:
        return read(pid, "cmdline") == read(parent, "cmdline")
    except OSError:
        return False


def environment(of: int | str) -> dict[str, str]:
    """Return the environment that a process was started with."""
    return dict(item.partition("=")[::2] for item in os.fsdecode(read(of, "environ")).split("\0") if item)


def limits(of: int | str) -> list[tuple[int, int, int]]:
    """Return (resource, soft, hard) limits, -1 for unlimited; prlimit() would need a capability for other users."""
    rows = (line[26:].replace(b"unlimited", b"-1").split() for line in read(of, "limits").splitlines()[1:])
    return [(number, int(soft), int(hard)) for number, (soft, hard, *_) in enumerate(rows)]


# -- stat


class Stat(msgspec.Struct, eq=False, gc=False):
    """One line of /proc/PID/stat; times are in clock ticks."""

    pid: int
    name: str
    state: str
    ppid: int
    pgid: int
    sid: int
    tty: int  # the device number of the controlling terminal; 0 without one
    front: int  # the process group in the foreground of that terminal; -1 without one
    flags: int  # the kernel's PF_*
    utime: int
    stime: int
    cutime: int
    cstime: int
    nice: int
    threads: int
    start: int  # on the reader's boot clock
    rss_pages: int
    tail: bytes = b""  # the text after the name

    def field(self, number: int) -> int:
        """Return a rarely used field by its number in proc_pid_stat(5)."""
        return int(self.tail.split()[number - 3])

    @property
    def ended(self) -> bool:
        """Whether the task is a zombie or dead; other threads of a process may outlive the main thread."""
        return self.state in "ZX"

    @property
    def busy(self) -> int:
        """The sum of user and system CPU time."""
        return self.utime + self.stime


def parse_stat(data: bytes) -> Stat:
    """Parse /proc/PID/stat; raises ValueError for anything else."""
    head, bracket, tail = data.rpartition(b")")  # the name may hold blanks, brackets and newlines
    fields = tail.split(None, 22)
    if not bracket or len(fields) < 22:
        raise ValueError("not a stat line")
    number, _, name = head.partition(b"(")
    return Stat(
        pid=int(number),
        name=os.fsdecode(name),
        state=fields[0].decode(),
        ppid=int(fields[1]),
        pgid=int(fields[2]),
        sid=int(fields[3]),
        tty=int(fields[4]),
        front=int(fields[5]),
        flags=int(fields[6]),
        utime=int(fields[11]),
        stime=int(fields[12]),
        cutime=int(fields[13]),
        cstime=int(fields[14]),
        nice=int(fields[16]),
        threads=int(fields[17]),
        start=int(fields[19]),
        rss_pages=int(fields[21]),
        tail=tail,
    )


def stat(of: int | str) -> Stat:
    """Read /proc/OF/stat."""
    if not (data := read(of, "stat")):
        raise ProcessLookupError(3, f"process {of} has just ended")
    return parse_stat(data)


def stats(pids: Iterable[int]) -> list[Stat]:
    """Return the stat of each of these processes that still exists, zombies included."""
    found = []
    for pid in pids:
        try:
            found.append(stat(pid))
        except FileNotFoundError, ProcessLookupError:
            continue
    return found


def start_of(pid: int) -> int:
    """Return when a process was forked, in clock ticks since boot; 0 if there is none."""
    try:
        return stat(pid).start
    except OSError:
        return 0


def state(thread: int) -> str:
    """Return the state letter of a thread; X if it is gone."""
    try:
        return stat(f"{thread}/task/{thread}").state  # /proc/PID/stat would add up the times of all threads
    except FileNotFoundError, ProcessLookupError:
        return "X"


# -- status and fdinfo


def parse_rows(data: bytes) -> list[tuple[str, str]]:
    """Return the lines "name: value" of a file, in their order; a name may come more than once."""
    rows = (line.partition(":") for line in os.fsdecode(data).split("\n"))
    return [(name, value.strip()) for name, colon, value in rows if colon]


def parse_table(data: bytes) -> dict[str, str]:
    """Parse "name: value" lines into a dict; the last of several lines with the same name wins."""
    return dict(parse_rows(data))


def status(of: int | str) -> dict[str, str]:
    """Read /proc/OF/status."""
    return parse_table(read(of, "status"))


def bytes_in(table: dict[str, str], *rows: str) -> int:
    """Return the sum of these rows of a file such as /proc/PID/status, which gives them in kB."""
    return sum(int(table.get(row, "0").split()[0]) << 10 for row in rows)


def status_or_empty(of: int | str) -> dict[str, str]:
    """Read /proc/OF/status; return {} if the process has exited or is not readable."""
    try:
        return status(of)
    except OSError:
        return {}


def is_capable(*capabilities: int) -> bool:
    """Return whether this process has all of these capabilities in its user namespace."""
    held = int(status("self")["CapEff"], 16)
    return all(held >> one & 1 for one in capabilities)


def inner_pid(pid: int | str) -> int:
    """Return the PID of a process in its own PID namespace; 0 if it has ended."""
    try:
        numbers = read(pid, "status").partition(b"\nNSpid:")[2].partition(b"\n")[0].split()
    except OSError:
        return 0
    return int(numbers[-1]) if numbers else 0


def fdinfo(of: int | str, fd: int | str) -> dict[str, str]:
    """Read /proc/OF/fdinfo/FD into a dict."""
    return parse_table(read(of, f"fdinfo/{fd}"))


def parse_flags(fdinfo: bytes) -> int:
    """Extract a descriptor's open flags from its fdinfo; 0 if they are missing."""
    return int(fdinfo.partition(b"flags:")[2].partition(b"\n")[0] or b"0", 8)


def fdinfo_rows(of: int | str, fd: int | str) -> list[tuple[str, str]]:
    """Read /proc/OF/fdinfo/FD as rows, keeping repeated names such as locks and epoll entries."""
    return parse_rows(read(of, f"fdinfo/{fd}"))


# -- maps and smaps


class Mapping:
    """One line of /proc/PID/maps, with its block of smaps if that was read.  Never change one: callers share it."""

    __slots__ = ("_details", "device", "end", "flags", "inode", "offset", "path", "permissions", "start")

    def __init__(self, line: bytes, details: bytes = b"", flags: str = "") -> None:
        span, permissions, offset, device, inode, *path = line.split(None, 5)
        start, _, end = span.partition(b"-")
        self.start, self.end, self.offset, self.inode = int(start, 16), int(end, 16), int(offset, 16), int(inode)
        self.permissions, self.device = permissions.decode(), device.decode()
        self.path = os.fsdecode(path[0].replace(b"\\012", b"\n")) if path else ""
        self.flags = flags  # the words of VmFlags, with a blank between them
        self._details = details

    @property
    def size(self) -> int:
        """The mapping's length in bytes."""
        return self.end - self.start

    @property
    def shared(self) -> bool:
        """Whether the mapping was created with MAP_SHARED."""
        return self.permissions[3] == "s"

    @property
    def protection(self) -> int:
        """The mapping's PROT_* bits."""
        return sum(bit for letter, bit in (("r", 1), ("w", 2), ("x", 4)) if letter in self.permissions)

    @property
    def deleted(self) -> bool:
        """Whether the mapped file was deleted or never had a name."""
        return self.path.endswith(DELETED)

    @property
    def key(self) -> int:
        """The mapping's protection key; from smaps only."""
        at = self._details.rfind(_KEY)
        return int(self._details[at + len(_KEY) :].split(None, 1)[0]) if at >= 0 else 0

    @property
    def may_get_huge_pages(self) -> bool:
        """Whether the mapping is eligible for transparent huge pages; from smaps only."""
        return self.amount("THPeligible") > 0

    def amount(self, name: str) -> int:
        """Return a size such as Rss or Swap, in bytes; from smaps only."""
        at = self._details.find(label := f"\n{name}:".encode())
        return int(self._details[at + len(label) :].split(None, 1)[0]) << 10 if at >= 0 else 0


def _keeping_last[T](parse: Callable[[bytes], list[T]]) -> Callable[[bytes], list[T]]:
    """Make a parser keep its last result unless that is large.  The checks of a move read the same text many times."""
    last: tuple[bytes, list[T]] = b"", []

    def parse_once(data: bytes) -> list[T]:
        nonlocal last
        known, found = last
        if data != known:
            found = parse(data)
            if len(data) <= _CHUNK:
                last = data, found
        return found.copy()

    return parse_once


@_keeping_last
def parse_maps(data: bytes) -> list[Mapping]:
    """Parse /proc/PID/maps."""
    return [Mapping(line) for line in data.split(b"\n") if line]


def parse_smaps(data: bytes) -> list[Mapping]:
    """Parse /proc/PID/smaps.  It is cut at the last line of each block, which is ten times as fast as line by line."""
    found = []
    block, *rest = data.split(_FLAGS)
    for piece in rest:
        flags, _, following = piece.partition(b"\n")
        end = block.index(b"\n")
        if not _NAMES_LOCK_ON_FAULT and b" lo " in flags:
            flags = flags.replace(b" ?? ", b" lf ", 1)
        found.append(Mapping(block[:end], block[end:], flags.strip().decode()))
        block = following
    return found


def maps(of: int | str) -> list[Mapping]:
    """Read the mappings of a process."""
    return parse_maps(read(of, "maps"))


def shared_for_writing(of: int | str) -> list[Mapping]:
    """Read only the shared, writable mappings; parsing the others would take most of the time."""
    data, found, end = read(of, "maps") + b"\n", [], 0
    while (at := data.find(b" rw-s ", end)) >= 0:
        end = data.index(b"\n", at)
        found.append(Mapping(data[data.rfind(b"\n", 0, at) + 1 : end]))
    return [one for one in found if one.permissions == "rw-s"]


def smaps(of: int | str) -> list[Mapping]:
    """Read a process's mappings with flags, keys and sizes, which makes the kernel walk all its page tables."""
    return list(each_of_smaps(of))


def each_of_smaps(of: int | str) -> Iterator[Mapping]:
    """Yield what `smaps` returns, without ever holding the whole text: that is a kilobyte for each mapping."""
    with open(f"/proc/{of}/smaps", "rb", buffering=_CHUNK) as file:
        rest = b""
        while piece := file.read(_CHUNK):
            data = rest + piece
            last = data.rfind(_FLAGS, 0, data.rfind(b"\n") + 1)  # the last block that is whole
            end = data.index(b"\n", last + 1) + 1 if last >= 0 else 0
            yield from parse_smaps(data[:end])
            rest = data[end:]


# -- mountinfo


class Mount:
    """One line of /proc/PID/mountinfo.  Never change one: callers share it."""

    __slots__ = ("device", "id", "kind", "options", "parent", "point", "root", "source", "super_options")

    def __init__(self, line: bytes) -> None:
        left, _, right = line.partition(b" - ")
        number, parent, device, root, point, options, *_ = left.split(b" ")
        kind, source, super_options = right.split(b" ", 2)
        self.id, self.parent, self.device = int(number), int(parent), device.decode()
        self.root, self.point, self.kind, self.source = map(unescape, (root, point, kind, source))
        self.options = os.fsdecode(options).split(",")
        self.super_options = [unescape(option) for option in super_options.split(b",")]


def unescape(word: bytes) -> str:
    """Decode the octal escapes that mountinfo uses for space, tab, newline and backslash."""
    first, *rest = word.split(b"\\")
    for piece in rest:
        octal = len(piece) >= 3 and not piece[:3].strip(b"01234567") and piece[:1] < b"4"
        first += bytes([int(piece[:3], 8)]) + piece[3:] if octal else b"\\" + piece
    return os.fsdecode(first)


@_keeping_last
def parse_mounts(data: bytes) -> list[Mount]:
    """Parse /proc/PID/mountinfo; a line that is cut off or damaged is left out."""
    found = []
    for line in data.split(b"\n"):
        try:
            found.append(Mount(line))
        except ValueError:
            continue
    return found


def open_mounts(of: int | str = "self") -> int:
    """Return a descriptor that reports POLLPRI when a process's mounts have changed."""
    return os.open(f"/proc/{of}/mountinfo", os.O_RDONLY | os.O_CLOEXEC)


def mounts(of: int | str = "self") -> list[Mount]:
    """Read the mounts that a process sees; a later one covers an earlier one at the same point."""
    return parse_mounts(read(of, "mountinfo"))


def mount_of(device: int, among: Iterable[Mount]) -> Mount | None:
    """Return a mount of the file system with this `st_dev`."""
    wanted = f"{os.major(device)}:{os.minor(device)}"
    return next((mount for mount in among if mount.device == wanted), None)


# -- lists


def parse_leased(locks: bytes) -> set[str]:
    """Return the `lock_name` of each leased file whose holder would be signalled if we opened it.

    For a lease that is being broken the kernel shows only the target type, so all such leases count.
    """
    rows = (line.split() for line in locks.decode().splitlines())
    return {row[5] for row in rows if len(row) > 5 and row[1] == "LEASE" and row[2:4] != ["ACTIVE", "READ"]}


def leased() -> set[str]:
    """Return the `lock_name` of each file whose lease an open() would break.  /proc/locks takes milliseconds."""
    try:
        return parse_leased(read(".", "locks"))
    except FileNotFoundError:  # a /proc that shows only processes
        return set()


def lock_name(device: int, inode: int) -> str:
    """Format a file's device and inode as /proc/locks does."""
    return f"{os.major(device):02x}:{os.minor(device):02x}:{inode}"


def pids() -> list[int]:
    """Return the PIDs of all processes visible in /proc."""
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def threads(pid: int) -> list[int]:
    """Return the thread IDs of a process; empty if it is gone."""
    try:
        return [int(name) for name in os.listdir(f"/proc/{pid}/task")]
    except FileNotFoundError, ProcessLookupError:
        return []


def children(pid: int) -> list[int]:
    """Return the children of all threads of a process, zombies included."""
    found: list[int] = []
    for thread in threads(pid):
        try:
            found += map(int, read(pid, f"task/{thread}/children").split())
        except FileNotFoundError, ProcessLookupError:
            continue
    return found


def lineage(pid: int) -> list[Stat]:
    """Return a process and its ancestors, as far as they are visible."""
    found = []
    try:
        while True:
            found.append(stat(pid))
            pid = found[-1].ppid
    except OSError:  # there is no process 0
        return found


def family(root: int) -> list[int]:
    """Return a process and its descendants, parents first."""
    found = [root]
    for pid in found:  # grows
        found += children(pid)
    return found


def sockets(pids: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Yield (PID, descriptor) once for each socket that these processes have open."""
    seen = set()
    for pid, fd, link in descriptors(pids):
        if link.startswith("socket:") and link not in seen:
            seen.add(link)
            yield pid, fd


def descriptors(pids: Iterable[int]) -> Iterator[tuple[int, int, str]]:
    """Yield (PID, descriptor, link) for each open file of these processes, skipping closed or unreadable ones."""
    for pid in pids:
        try:
            names = os.listdir(f"/proc/{pid}/fd")
        except OSError:
            continue
        for name in names:
            try:
                yield pid, int(name), os.readlink(f"/proc/{pid}/fd/{name}")
            except OSError:
                continue
