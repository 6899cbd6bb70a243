"""The table of the messages in CRIU's images, with the numbers of the fields that we use.

Each docstring names the message in CRIU's `images/*.proto`.  `image_entries.py` reads and writes the files.
"""

from __future__ import annotations

import os
from typing import ClassVar

from omcore.capture.protobuf import Message, OrEmpty, OrNone, Repeated, Required


class ImageEntry(Message):
    """A message that stands at the top of an image file."""

    IMAGE: ClassVar[str]  # the name of the file, with a place for its number if it has one
    MAGIC: ClassVar[int]  # the second number of the file's header, if we may have to make the file
    MAY_BE_ABSENT: ClassVar[bool] = False  # CRIU writes the file only if it has an entry


# -- open files

REGULAR, FIFO, UNIX_SOCKET, EPOLL_SET, TERMINAL = 1, 3, 5, 7, 11
"""fd_types: the kinds of a `FileEntry` and of a `Descriptor`."""
NO_POSITION = 2**64 - 1
"""The position of a file in which CRIU must not seek."""


class SignalOwner(Message):
    """fown_entry: who gets the SIGIO of a file."""

    uid = Required(1, int)
    euid = Required(2, int)
    signal = Required(3, int)
    pid_type = Required(4, int)
    pid = Required(5, int)


class RegularFile(Message):
    """reg_file_entry: a file that is opened by its name.  CRIU insists on each of size, mode and build ID."""

    id = Required(1, int)
    flags = Required(2, int)
    position = Required(3, int)
    owner = Required(5, SignalOwner)
    name = Required(6, bytes)
    size = OrNone(8, int)
    is_inherited = OrEmpty(9, int)
    mode = OrNone(10, int)
    build_id = Repeated(11, int)

    @property
    def path(self) -> str:
        """The name as text."""
        return os.fsdecode(self.name)


class UnixSocket(Message):
    """unix_sk_entry."""

    EXTERNAL = 1  # of `criu_flags`

    inode = Required(2, int)
    type = Required(3, int)
    state = OrEmpty(4, int)
    criu_flags = OrEmpty(6, int)
    peer = OrEmpty(8, int)
    name = OrEmpty(11, bytes)
    shutdown = OrEmpty(12, int)
    file_rights = OrNone(13, bytes)
    directory = OrNone(14, bytes)  # of a relative name
    is_deleted = OrNone(15, int)

    @property
    def path(self) -> str:
        """The path of its file; "" if it has none."""
        name = self.name.partition(b"\0")[0]
        directory = b"/" if self.directory is None else self.directory
        return os.fsdecode(os.path.join(directory, name)) if name else ""


class EpollTarget(Message):
    """eventpoll_tfd_entry."""

    fd = Required(2, int)


class EpollSet(Message):
    """eventpoll_file_entry."""

    targets = Repeated(4, EpollTarget)


class Fifo(Message):
    """fifo_entry."""

    path_id = Required(3, int)  # of the `RegularFile` with its name


class TerminalFile(Message):
    """tty_file_entry."""

    id = Required(1, int)
    info_id = Required(2, int)
    flags = Required(3, int)
    owner = Required(4, SignalOwner)
    path_id = OrNone(6, int)  # of the `RegularFile` with its name


class MemfdFile(Message):
    """memfd_file_entry."""

    inode_id = Required(5, int)


class FileEntry(ImageEntry):
    """file_entry: an open file.  It has the one part that its kind names."""

    IMAGE = "files.img"

    kind = OrEmpty(1, int)
    id = Required(2, int)
    regular = Required(3, RegularFile)
    epoll_set = Required(9, EpollSet)
    unix_socket = Required(16, UnixSocket)
    fifo = Required(17, Fifo)
    terminal = Required(19, TerminalFile)
    memfd = OrNone(20, MemfdFile)

    @classmethod
    def of(cls, regular: RegularFile) -> FileEntry:
        """Return the entry for a file that is opened by its name."""
        return cls(kind=REGULAR, id=regular.id, regular=regular)


class Descriptor(ImageEntry):
    """fdinfo_entry.  Its image has the number of `ProcessIds.descriptor_table`."""

    IMAGE = "fdinfo-{}.img"

    file_id = Required(1, int)
    kind = Required(3, int)
    fd = Required(4, int)


class Remap(ImageEntry):
    """remap_file_path_entry: what stands in for a file that has lost its name."""

    IMAGE, MAGIC, MAY_BE_ABSENT = "remap-fpath.img", 0x59133954, True
    LINKED, GHOST, PROCESS = 0, 1, 2  # kinds

    file_id = Required(1, int)
    stand_in = Required(2, int)  # by its kind: the ID of a link's file, the number of a `Ghost`, or a PID
    kind = OrEmpty(3, int)


class Timeval(Message):
    """timeval."""

    seconds = Required(1, int)
    microseconds = Required(2, int)


class Ghost(ImageEntry):
    """ghost_file_entry: a deleted file.  Its content follows, as a whole or with a `GhostChunk` before each piece."""

    IMAGE, MAGIC = "ghost-file-{:x}.img", 0x52583605

    uid = Required(1, int)
    gid = Required(2, int)
    mode = Required(3, int)
    read_at = Required(7, Timeval)
    written_at = OrNone(8, Timeval)
    is_in_chunks = OrEmpty(9, int)
    size = Required(10, int)


class GhostChunk(Message):
    """ghost_chunk_entry."""

    length = Required(1, int)
    offset = Required(2, int)


class LockEntry(ImageEntry):
    """file_lock_entry."""

    IMAGE, MAGIC, MAY_BE_ABSENT = "filelocks.img", 0x54323616, True
    POSIX, FLOCK, OFD, LEASE = 1, 2, 4, 8  # styles
    BREAKING = 4  # in the kind of a lease

    style = Required(1, int)
    kind = Required(2, int)  # F_RDLCK, F_WRLCK or F_UNLCK
    pid = Required(3, int)
    fd = Required(4, int)
    start = Required(5, int)
    length = Required(6, int)


class PtyNumber(Message):
    """tty_pty_entry."""

    index = Required(1, int)


class TerminalInfo(ImageEntry):
    """tty_info_entry: one end of a terminal."""

    IMAGE, MAY_BE_ABSENT = "tty-info.img", True
    PTY, EXTERNAL = 1, 5  # types

    id = Required(1, int)
    type = Required(2, int)
    session = OrEmpty(6, int)
    rdev = Required(8, int)
    settings = OrNone(9, bytes)
    pty = Required(12, PtyNumber)
    device = Required(13, int)
    uid = OrNone(14, int)
    gid = OrNone(15, int)


class TcpStream(ImageEntry):
    """tcp_stream_entry.  The queues follow it, and its image has the number of the socket's inode."""

    IMAGE = "tcp-stream-{:x}.img"

    queued = OrEmpty(3, int)
    unsent = OrEmpty(12, int)
    peer_window = OrEmpty(14, int)
    own_window = OrNone(16, int)


class WatchedPath(ImageEntry):
    """irmap_cache_entry: the path of a file that inotify watches."""

    IMAGE, MAGIC = "irmap-cache", 0x57004059

    device = Required(1, int)
    inode = Required(2, int)
    path = Required(3, bytes)


# -- memory


class MappingEntry(Message):
    """vma_entry."""

    REGULAR, VSYSCALL, HEAP, SHARED_FILE, MEMFD = 1, 1 << 2, 1 << 5, 1 << 7, 1 << 14  # bits of the status
    PRIVATE_WITHOUT_FILE = REGULAR | 1 << 9

    start = Required(1, int)
    end = Required(2, int)
    offset = Required(3, int)
    backing = Required(4, int)  # the ID of its file, or of its shared memory
    protection = Required(5, int)
    flags = Required(6, int)
    status = Required(7, int)
    fd = Required(8, int)
    access = OrNone(10, int)  # how its file is opened


class AddressSpace(ImageEntry):
    """mm_entry, by PID."""

    IMAGE = "mm-{}.img"

    mappings = Repeated(14, MappingEntry)  # in the order of their addresses
    encoded_mappings = Repeated(14, bytes)  # the same field: use only one of the two


class MemfdInode(ImageEntry):
    """memfd_inode_entry."""

    IMAGE = "memfd.img"

    size = Required(4, int)
    shmid = Required(5, int)
    id = Required(7, int)


class PagemapHead(ImageEntry):
    """pagemap_head: the first entry of pagemap-PID.img or pagemap-shmem-SHMID.img.  All others are `PageRun`s."""

    MAGIC = 0x56084025

    pages_id = Required(1, int)


class PageRun(Message):
    """pagemap_entry."""

    PRESENT = 4  # of the flags

    start = Required(1, int)
    pages_before_4_2 = Required(2, int)
    flags = OrEmpty(4, int)
    pages = OrEmpty(5, int)


# -- processes and threads


class TreeEntry(ImageEntry):
    """pstree_entry: a process."""

    IMAGE = "pstree.img"

    group = Required(3, int)
    session = Required(4, int)


class ProcessIds(ImageEntry):
    """task_kobj_ids_entry, by PID."""

    IMAGE = "ids-{}.img"

    descriptor_table = Required(2, int)


class Directories(ImageEntry):
    """fs_entry, by PID."""

    IMAGE = "fs-{}.img"

    cwd_id = Required(1, int)
    umask = OrNone(3, int)


class Timespec(Message):
    """timespec."""

    seconds = OrEmpty(1, int)
    nanoseconds = OrEmpty(2, int)


class Clocks(ImageEntry):
    """timens_entry.  CRIU writes one with the number 0 at every dump."""

    IMAGE = "timens-{}.img"

    monotonic = Required(1, Timespec)
    boottime = Required(2, Timespec)


class IntervalTimer(Message):
    """itimer_entry."""

    FRACTION_NS = 1000

    every_s = Required(1, int)
    every_fraction = Required(2, int)
    left_s = Required(3, int)
    left_fraction = Required(4, int)


class PosixTimer(Message):
    """posix_timer_entry."""

    FRACTION_NS = 1

    id = Required(1, int)
    clock = Required(2, int)
    signal = Required(3, int)
    every_s = Required(7, int)
    every_fraction = Required(8, int)
    left_s = Required(9, int)
    left_fraction = Required(10, int)


class ProcessTimers(Message):
    """task_timers_entry."""

    real = OrNone(1, IntervalTimer)
    virtual = OrNone(2, IntervalTimer)
    profiling = OrNone(3, IntervalTimer)
    posix = Repeated(4, PosixTimer)


class PendingSignal(Message):
    """siginfo_entry."""

    info = Required(1, bytes)

    @property
    def number(self) -> int:
        """The number of the signal."""
        return int.from_bytes(self.info[:4], "little")


class SignalQueue(Message):
    """signal_queue_entry."""

    signals = Repeated(1, PendingSignal)


class ProcessCore(Message):
    """task_core_entry."""

    STOPPED = 3  # a state

    state = Required(1, int)
    exit_status = Required(2, int)
    blocked = OrNone(5, int)  # by the main thread
    timers = OrEmpty(7, ProcessTimers)
    pending = OrEmpty(10, SignalQueue)
    is_subreaper = OrEmpty(18, int)


class Credentials(Message):
    """creds_entry."""

    bounding_set = Repeated(12, int)
    groups = Repeated(14, int)
    label = OrNone(15, bytes)
    no_new_privs = OrEmpty(18, int)


class SignalStack(Message):
    """thread_sas_entry."""

    size = OrEmpty(2, int)


class SequenceArea(Message):
    """rseq_entry."""

    address = OrEmpty(1, int)
    size = Required(2, int)


class ThreadCore(Message):
    """thread_core_entry."""

    robust_list_size = Required(2, int)
    nice = OrNone(3, int)
    policy = OrNone(4, int)
    priority = OrNone(5, int)
    blocked = OrNone(6, int)
    signal_stack = OrEmpty(7, SignalStack)
    pending = OrEmpty(9, SignalQueue)
    credentials = OrEmpty(10, Credentials)
    name = OrNone(13, bytes)
    sequence_area = OrEmpty(15, SequenceArea)


class X86Registers(Message):
    """user_x86_regs_entry.  Its fields are numbered from 1 in the order of struct user_regs_struct."""

    r10 = OrEmpty(8, int)
    ax = OrEmpty(11, int)
    cx = OrEmpty(12, int)
    dx = OrEmpty(13, int)
    si = OrEmpty(14, int)
    di = OrEmpty(15, int)
    orig_ax = OrEmpty(16, int)
    ip = OrEmpty(17, int)


class X86Extended(Message):
    """user_x86_xsave_entry.  The words of each saved component are in the field with that component's number."""

    in_use = OrEmpty(1, int)
    pkru = Repeated(8, int)


class X86Floating(Message):
    """user_x86_fpregs_entry."""

    x87_control = Repeated(1, int)
    sse_control = Repeated(7, int)
    x87 = Repeated(9, int)
    sse = Repeated(10, int)
    extended = OrEmpty(13, X86Extended)


class X86Thread(Message):
    """thread_info_x86."""

    exit_word = OrEmpty(1, int)  # the address of set_tid_address()
    registers = OrNone(2, X86Registers)
    floating = OrEmpty(3, X86Floating)


class ArmThread(Message):
    """thread_info_aarch64."""

    exit_word = OrEmpty(1, int)


class Core(ImageEntry):
    """core_entry, by thread.  Only a main thread has the part `process`, and a zombie has no other."""

    IMAGE = "core-{}.img"

    x86 = OrEmpty(2, X86Thread)
    process = OrEmpty(3, ProcessCore)
    thread = OrEmpty(5, ThreadCore)
    arm = OrEmpty(8, ArmThread)
