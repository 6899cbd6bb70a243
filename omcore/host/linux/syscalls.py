"""ctypes wrappers for the Linux calls that the shim needs and Python lacks.

All functions raise OSError with the kernel's errno.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Container, Iterable

from omcore.common.libc import checked, libc
from omcore.host.linux.call_numbers import NATIVE, NO_SUCH_CALL

CLONE_NEWTIME = 0x00000080
CLONE_NEWNS = 0x00020000
CLONE_NEWUTS = 0x04000000
CLONE_NEWIPC = 0x08000000
CLONE_NEWUSER = 0x10000000
CLONE_NEWPID = 0x20000000
CLONE_NEWNET = 0x40000000

MS_RDONLY, MS_NOSUID, MS_NODEV, MS_NOEXEC, MS_REMOUNT = 1, 2, 4, 8, 32
MS_BIND, MS_REC, MS_SLAVE = 0x1000, 0x4000, 0x80000
MS_STRICTATIME = 0x1000000

PR_SET_DUMPABLE = 4
_PR_SET_KEEPCAPS = 8
_PR_SET_NAME = 15
_PR_CAPBSET_DROP = 24
PR_SET_TIMERSLACK = 29
_PR_SET_CHILD_SUBREAPER = 36
_PR_SET_NO_NEW_PRIVS = 38
_PR_CAP_AMBIENT = 47
_PR_CAP_AMBIENT_RAISE = 2
_PR_CAP_AMBIENT_CLEAR_ALL = 4

_CAP_SETGID, _CAP_SETUID = 6, 7
CAP_SYS_PTRACE, CAP_SYS_ADMIN, CAP_CHECKPOINT_RESTORE = 19, 21, 40
_CAPABILITY_VERSION_3 = 0x20080522

SIGCHLD, _SIGURG = 17, 23  # the same numbers on every architecture CRIU runs on
_SIGINFO = 128
_SIG_SETMASK = 2
_SFD_CLOEXEC_NONBLOCK = 0o2000000 | 0o4000
_MNT_FORCE, _MNT_DETACH, _NOFOLLOW = 1, 2, 8
_SOCK_CLOEXEC = 0o2000000
_SOCK_CLOEXEC_NONBLOCK = 0o2000000 | 0o4000
_SOL_SOCKET, _SO_PEERCRED = 1, 17
PEEK_OFFSET = _SOL_SOCKET, 42  # level and number of SO_PEEK_OFF
_SCM_RIGHTS, _MSG_CMSG_CLOEXEC = 1, 0x40000000
MESSAGE = struct.Struct("PIPNPNi")  # struct msghdr: name, its length, iovec, how many, control, its length, flags
_AF_INET, _SOCK_DGRAM_CLOEXEC = 2, 2 | 0o2000000
_SIOCSIFFLAGS, _IFF_UP = 0x8914, 1
_ITIMERSPEC, _SECOND, _TFD_IOC_SET_TICKS = struct.Struct("4q"), 10**9, 0x40085400
_AF_UNIX, _SOCK_STREAM = 1, 1
SIGNALS_OF_LIBC = (32, 33)
"""The C library refuses to read or set these, but its posix_spawn() leaves them ignored."""
_HERE, _COPY_ALL, _FROM_DESCRIPTOR = -100, 0x8001, 4
_LINK_ITSELF = 0x100  # AT_SYMLINK_NOFOLLOW
_PUNCH_HOLE = 3

LibraryCall = tuple[object, ...]
"""The name of a function of the C library, and its arguments: numbers, bytes or `OPENED`."""
OPENED = object()
"""Stands for the descriptor that the latest call of "open" has returned."""
BECOME_SUBREAPER: LibraryCall = ("prctl", _PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def make_calls(calls: Iterable[LibraryCall], optional: bool = False) -> None:
    """Make calls in their order.  The first that fails raises OSError, unless they are `optional`."""
    opened = -1
    for name, *given in calls:
        try:
            result = make_call((name, *(opened if one is OPENED else one for one in given)))
        except OSError:
            if not optional:
                raise
            result = -1
        opened = result if name == "open" else opened


def make_call(call: LibraryCall) -> int:
    """Make one call, and return its result; raises OSError."""
    name, *words = call
    return checked(getattr(libc, str(name))(*(ctypes.c_long(one) if isinstance(one, int) else one for one in words)))


def signal_thread(pid: int, thread: int, number: int) -> None:
    """Send a signal that only this thread of a process can take."""
    checked(libc.syscall(NATIVE.get("tgkill", NO_SUCH_CALL), pid, thread, number))


def queue_signal(pid: int, thread: int, info: bytes) -> None:
    """Send one thread of a process the signal whose siginfo begins with these bytes."""
    (number,) = struct.unpack_from("i", info)
    checked(libc.syscall(NATIVE["rt_tgsigqueueinfo"], pid, thread, number, info.ljust(128, b"\0")))


def close_range(low: int, high: int) -> None:
    """Close the descriptors from `low` to below `high`.  On Pythons of conda and uv, os.closerange tries each one."""
    if (
        low < high and libc.syscall(NATIVE["close_range"], low, high - 1, 0) < 0
    ):  # a container's filter may forbid the call
        for fd in map(int, os.listdir("/proc/self/fd")):
            if low <= fd < high:
                libc.close(fd)


def unshare(flags: int) -> None:
    """Call unshare(2).  New PID and time namespaces apply only to later children."""
    checked(libc.unshare(flags), "unshare")


def enter_namespace(fd: int, kind: int = 0) -> None:
    """Join the namespace that this descriptor stands for; with a CLONE_NEW* `kind`, only one of that kind."""
    checked(libc.setns(fd, kind), "setns")


def mount(source: str, target: str, kind: str = "", flags: int = 0, data: str = "") -> None:
    """Call mount(2); an empty string stands for NULL."""
    args = [os.fsencode(text) if text else None for text in (source, target, kind, data)]
    checked(libc.mount(args[0], args[1], args[2], ctypes.c_ulong(flags), args[3]), target)


def unmount(place: str) -> None:
    """Detach a mount; the kernel frees it once it is no longer in use."""
    checked(libc.umount2(os.fsencode(place), _MNT_DETACH | _NOFOLLOW), "umount")


def unmount_unused(place: str) -> None:
    """Remove a mount; raises OSError, with EBUSY while it is in use."""
    checked(libc.umount2(os.fsencode(place), _NOFOLLOW), "umount")


def abort_mount(place: str) -> None:
    """Fail all requests to a FUSE mount, in every namespace.  EBUSY means that it has, but the mount is in use."""
    checked(libc.umount2(os.fsencode(place), _MNT_FORCE | _NOFOLLOW), "umount")


def copy_mounts(place: str, follows: bool = True) -> int:
    """Copy a directory's mount and those below it, for `attach_mounts` in any mount namespace."""
    flags = _COPY_ALL | os.O_CLOEXEC | (0 if follows else _LINK_ITSELF)
    return checked(libc.syscall(NATIVE["open_tree"], _HERE, os.fsencode(place), flags), place)


def attach_mounts(copy: int, place: str) -> None:
    """Attach a mount tree from `copy_mounts` at `place`."""
    checked(libc.syscall(NATIVE["move_mount"], copy, b"", _HERE, os.fsencode(place), _FROM_DESCRIPTOR), place)


def loose_tmpfs(below: str, options: str) -> int:
    """Create a detached tmpfs that lives until its last descriptor closes, and return a descriptor of its root.

    It is mounted in the directory `below` for a moment: fsmount() needs a namespace, and a pod allows no further one.
    """
    place = f"{below}/.omview-{os.urandom(8).hex()}"
    os.mkdir(place, 0o700)
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
    point = os.open(place, flags)  # a job could swap the path, and so redirect the mount
    try:
        mount("omview-images", f"/proc/self/fd/{point}", "tmpfs", MS_NOSUID | MS_NODEV | MS_NOEXEC, options)
        try:
            return os.open(place, flags)
        finally:
            unmount(place)
    finally:
        os.close(point)
        os.rmdir(place)


def pivot_root() -> None:
    """Make the current directory, a mount point, the root of this namespace, and detach the old root."""
    checked(libc.pivot_root(b".", b"."), "pivot_root")
    checked(libc.umount2(b".", _MNT_DETACH), "umount")


def punch(fd: int, start: int, size: int) -> None:
    """Free a range of a file, which reads as zeros afterwards."""
    checked(libc.fallocate(fd, _PUNCH_HOLE, ctypes.c_long(start), ctypes.c_long(size)), "fallocate")


def syncfs(fd: int) -> None:
    """Flush the file system that contains `fd`."""
    checked(libc.syncfs(fd), "syncfs")


def revalidate(path: str, follow: bool = True) -> None:
    """Refresh a file's attributes from its network file server with statx(AT_STATX_FORCE_SYNC), ignoring errors."""
    at_cwd, force_sync, basic_stats = -100, 0x2000 if follow else 0x2100, 0x7FF
    if hasattr(libc, "statx"):
        libc.statx(at_cwd, os.fsencode(path), force_sync, basic_stats, ctypes.create_string_buffer(256))


def inotify() -> int:
    """Create a non-blocking inotify instance."""
    return checked(libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC), "inotify")


def inotify_watch(fd: int, path: str, events: int) -> int:
    """Add an inotify watch and return its watch descriptor."""
    return checked(libc.inotify_add_watch(fd, os.fsencode(path), events), path)


def socketpair(packets: bool = False) -> tuple[int, int]:
    """Create a close-on-exec unix socket pair: SOCK_SEQPACKET with `packets`, otherwise SOCK_STREAM."""
    pair = (ctypes.c_int * 2)()
    checked(libc.socketpair(1, (5 if packets else 1) | _SOCK_CLOEXEC, 0, pair), "socketpair")
    return pair[0], pair[1]


def _prctl(option: int, second: int = 0, third: int = 0) -> int:
    return int(libc.prctl(option, *(ctypes.c_ulong(value) for value in (second, third, 0, 0))))


def signal_at_death_of_parent(number: int) -> None:
    """Get a signal when the thread that has forked this process ends.  A change of user cancels this."""
    _prctl(1, number)  # PR_SET_PDEATHSIG


def set_name(name: bytes) -> None:
    """Set the name that `ps` shows for this process (15 bytes at most)."""
    libc.prctl(_PR_SET_NAME, ctypes.c_char_p(name), 0, 0, 0)


def set_undumpable() -> None:
    """Prevent this process from being traced, having its memory read, or dumping core."""
    checked(_prctl(PR_SET_DUMPABLE, 0))


def set_dumpable() -> None:
    """Make this process dumpable again, so that its files in /proc belong to its user."""
    checked(_prctl(PR_SET_DUMPABLE, 1))


def keep_capabilities() -> None:
    """Keep the permitted capabilities across the next UID change."""
    checked(_prctl(_PR_SET_KEEPCAPS, 1))


def hold_identity_capabilities() -> None:
    """Make CAP_SETUID and CAP_SETGID effective, and drop all other capabilities."""
    two = 1 << _CAP_SETUID | 1 << _CAP_SETGID
    header = struct.pack("Ii", _CAPABILITY_VERSION_3, 0)
    checked(libc.capset(header, struct.pack("6I", two, two, 0, 0, 0, 0)), "capset")


def pass_on(*capabilities: int) -> None:
    """Keep only these capabilities, and let programs that this process starts inherit them."""
    bits = sum(1 << cap for cap in capabilities)
    low, high = bits & 0xFFFFFFFF, bits >> 32
    header = struct.pack("Ii", _CAPABILITY_VERSION_3, 0)
    checked(libc.capset(header, struct.pack("6I", low, low, low, high, high, high)), "capset")
    for cap in capabilities:
        checked(_prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, cap), "ambient capability")


class WithoutCapabilities:
    """Within this block the thread has only its user's rights, as a job has."""

    def __enter__(self) -> None:
        self._header = struct.pack("Ii", _CAPABILITY_VERSION_3, 0)
        self._usual = ctypes.create_string_buffer(24)
        checked(libc.capget(self._header, self._usual), "capget")
        words = list(struct.unpack("6I", self._usual.raw))
        words[0] = words[3] = 0  # the two halves of the effective set
        checked(libc.capset(self._header, struct.pack("6I", *words)), "capset")

    def __exit__(self, *_: object) -> None:
        checked(libc.capset(self._header, self._usual), "capset")


def become_subreaper() -> None:
    """Make orphaned descendants become children of this process instead of PID 1."""
    make_calls([BECOME_SUBREAPER])


def _last_capability() -> int:
    with open("/proc/sys/kernel/cap_last_cap", encoding="utf-8") as file:
        return int(file.read())


def _setting_inheritable(all_permitted: bool) -> LibraryCall:
    header = struct.pack("Ii", _CAPABILITY_VERSION_3, 0)
    sets = ctypes.create_string_buffer(24)
    checked(libc.capget(header, sets), "capget")
    words = list(struct.unpack("6I", sets.raw))
    words[2], words[5] = (words[1], words[4]) if all_permitted else (0, 0)
    return "capset", header, struct.pack("6I", *words)


def raise_ambient() -> None:
    """Let programs started by this process keep its capabilities, all but changing uid and gid (for criu)."""
    make_calls([_setting_inheritable(True)])
    for cap in range(_last_capability() + 1):
        if cap not in (_CAP_SETGID, _CAP_SETUID):
            _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, cap)  # EPERM: we do not have it either


def calls_without_privileges() -> list[LibraryCall]:
    """Return the calls after which a program gets no capabilities from this process, and none by set-uid."""
    return [
        ("prctl", _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0),
        *(("prctl", _PR_CAPBSET_DROP, cap, 0, 0, 0) for cap in range(_last_capability() + 1)),
        _setting_inheritable(False),
        ("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0),
    ]


def give_up_privileges() -> None:
    """Permanently drop all capabilities and disable set-uid, before executing a program in a user namespace."""
    make_calls(calls_without_privileges())


def forbid_new_privileges() -> None:
    """Disable set-uid for this process and its future children, which lets them have a seccomp filter."""
    checked(_prctl(_PR_SET_NO_NEW_PRIVS, 1))


def watch_children() -> int:
    """Block every signal; return a descriptor that becomes readable on SIGCHLD or at a shutdown (see `heard`)."""
    libc.signal(SIGCHLD, None)  # if it was inherited as ignored, the kernel would discard every exit status
    mask = ctypes.create_string_buffer(128)
    libc.sigfillset(mask)
    checked(libc.sigprocmask(_SIG_SETMASK, mask, None))
    only = ctypes.create_string_buffer(128)
    libc.sigemptyset(only)
    libc.sigaddset(only, SIGCHLD)
    libc.sigaddset(only, _SIGURG)
    return checked(libc.signalfd(-1, only, _SFD_CLOEXEC_NONBLOCK), "signalfd")


def watch_other_signals() -> int:
    """Return a descriptor for the signals that `watch_children` blocks and does not report."""
    others = ctypes.create_string_buffer(128)
    libc.sigfillset(others)
    libc.sigdelset(others, SIGCHLD)
    libc.sigdelset(others, _SIGURG)
    return checked(libc.signalfd(-1, others, _SFD_CLOEXEC_NONBLOCK), "signalfd")


def read_signals(fd: int) -> list[tuple[int, int]]:
    """Read a signalfd without waiting; return the number and the sender's PID of each signal."""
    try:
        told = os.read(fd, _SIGINFO * 64)
    except BlockingIOError:
        return []
    return [struct.unpack_from("=I8xI", told, at) for at in range(0, len(told), _SIGINFO)]


def heard(fd: int) -> bool:
    """Read the signalfd of `watch_children`; True if it held the signal that announces a shutdown (SIGURG).

    The sender of a shutdown is outside the pod, so its PID is 0 here.  A signal from the job carries a real PID.
    """
    return (_SIGURG, 0) in read_signals(fd)


def calls_for_signals(ignored: Container[int]) -> list[LibraryCall]:
    """Return the calls that ignore exactly these signals.  Those for SIGKILL and SIGSTOP fail."""
    action = NATIVE.get("rt_sigaction", NO_SUCH_CALL)  # signal() refuses `SIGNALS_OF_LIBC`
    return [("syscall", action, one, struct.pack("4Q", one in ignored, 0, 0, 0), 0, 8) for one in range(1, 65)]


def signal_mask(numbers: Iterable[int]) -> bytes:
    """Return these signals as the kernel's mask, without those that the C library keeps unblocked."""
    blocked = {number for number in numbers if 0 < number <= 64 and number not in SIGNALS_OF_LIBC}
    return struct.pack("Q", sum(1 << number - 1 for number in blocked))


def block_signals(numbers: Iterable[int]) -> None:
    """Block exactly these signals."""
    checked(libc.sigprocmask(_SIG_SETMASK, signal_mask(numbers).ljust(128, b"\0"), None))


def reset_signals() -> None:
    """Ignore and block no signal, whatever this process has inherited; for a child about to exec."""
    make_calls(calls_for_signals(()), optional=True)
    block_signals(())


def listen(fd: int) -> None:
    """Call listen(), possibly again, so that clients see this process as their peer."""
    checked(libc.listen(fd, 4), "listen")


def accept(fd: int) -> int:
    """Accept a connection as a non-blocking, close-on-exec descriptor; raises BlockingIOError if none is pending."""
    return checked(libc.accept4(fd, None, None, _SOCK_CLOEXEC_NONBLOCK), "accept")


def peer_uid(fd: int) -> int:
    """Return the UID of a socket's peer in this user namespace; 65534 if it is not mapped."""
    cred = ctypes.create_string_buffer(12)
    size = ctypes.c_uint32(12)
    checked(libc.getsockopt(fd, _SOL_SOCKET, _SO_PEERCRED, cred, ctypes.byref(size)), "SO_PEERCRED")
    return int(struct.unpack("iII", cred.raw)[1])


def receive_fds(sock: int, most: int) -> list[int]:
    """Receive descriptors (close-on-exec) sent with a one-byte message; return [] if the peer has closed."""
    byte = ctypes.create_string_buffer(1)
    vector = ctypes.create_string_buffer(struct.pack("PN", ctypes.addressof(byte), 1))
    head = struct.calcsize("Nii")
    control = ctypes.create_string_buffer(head + (4 * most + 7) // 8 * 8)
    places = (0, 0, ctypes.addressof(vector), 1, ctypes.addressof(control), len(control), 0)
    message = ctypes.create_string_buffer(MESSAGE.pack(*places))
    if checked(libc.recvmsg(sock, message, _MSG_CMSG_CLOEXEC), "recvmsg") == 0:
        return []
    if MESSAGE.unpack_from(message)[5] < head:
        return []
    length, level, kind = struct.unpack_from("Nii", control)
    if (level, kind) != (_SOL_SOCKET, _SCM_RIGHTS):
        return []
    return list(struct.unpack_from(f"{(length - head) // 4}i", control, head))


class DescriptorMessage:
    """A message of one byte with descriptors.  `header` is the argument of sendmsg(), and points into this object."""

    def __init__(self, files: list[int]) -> None:
        self._byte = ctypes.create_string_buffer(b"f", 1)
        self._vector = ctypes.create_string_buffer(struct.pack("PN", ctypes.addressof(self._byte), 1))
        length = struct.calcsize("Nii") + 4 * len(files)
        control = struct.pack(f"Nii{len(files)}i", length, _SOL_SOCKET, _SCM_RIGHTS, *files)
        self._control = ctypes.create_string_buffer(control, (length + 7) // 8 * 8)
        vector, places = ctypes.addressof(self._vector), ctypes.addressof(self._control)
        self.header = MESSAGE.pack(0, 0, vector, 1, places, len(self._control), 0)


def send_fds(sock: int, files: list[int]) -> None:
    """Send descriptors with a message of one byte."""
    message = DescriptorMessage(files)
    checked(libc.sendmsg(sock, message.header, 0), "sendmsg")


def listen_at(path: str) -> int:
    """Create a non-blocking unix stream socket that listens at `path`, for use with `accept`."""
    return _unix_socket(path, listens=True)


def connect_to(path: str) -> int:
    """Return a blocking unix stream socket that is connected to `path`."""
    return _unix_socket(path, listens=False)


def _unix_socket(path: str, listens: bool) -> int:
    fd = open_socket(_AF_UNIX, _SOCK_STREAM | (_SOCK_CLOEXEC_NONBLOCK if listens else _SOCK_CLOEXEC))
    address = struct.pack("H", _AF_UNIX) + os.fsencode(path) + b"\0"
    try:
        if listens:
            checked(libc.bind(fd, address, len(address)), path)
            listen(fd)
        else:
            checked(libc.connect(fd, address, len(address)), path)
    except OSError:
        os.close(fd)
        raise
    return fd


def disconnect(fd: int) -> None:
    """Reset a TCP socket to the unconnected state."""
    checked(libc.connect(fd, bytes(16), 16), "connect")


def has_mseal() -> bool:
    """Return whether this kernel can seal mappings."""
    return bool(libc.syscall(NATIVE["mseal"], *[ctypes.c_long(0)] * 3) == 0)


def open_socket(family: int, kind: int) -> int:
    """Create a socket and return its descriptor."""
    return checked(libc.socket(family, kind, 0), "socket")


def ioctl(fd: int, request: int, argument: bytes, what: str) -> None:
    """Call ioctl(2) with a structure that the kernel only reads."""
    checked(libc.ioctl(fd, ctypes.c_ulong(request), argument), what)


def raise_loopback() -> None:
    """Bring up the loopback interface of a new network namespace; the kernel then assigns its address."""
    fd = open_socket(_AF_INET, _SOCK_DGRAM_CLOEXEC)
    try:
        ioctl(fd, _SIOCSIFFLAGS, struct.pack("16sh22x", b"lo", _IFF_UP), "lo")
    finally:
        os.close(fd)


def tee(source: int, target: int, most: int) -> int:
    """Copy bytes from one pipe to another without taking them; 0 at the end.  Raises BlockingIOError for none yet."""
    return checked(libc.tee(source, target, ctypes.c_size_t(most), os.SPLICE_F_NONBLOCK), "tee")


def pidfd_getfd(pidfd: int, fd: int) -> int:
    """Return a duplicate of another process's descriptor, close-on-exec."""
    return checked(libc.syscall(NATIVE["pidfd_getfd"], pidfd, fd, 0), "pidfd_getfd")


def timer(fd: int) -> tuple[int, int]:
    """Return a timerfd's remaining time (0 if disarmed) and its interval, in nanoseconds."""
    now = ctypes.create_string_buffer(_ITIMERSPEC.size)
    checked(libc.timerfd_gettime(fd, now), "timerfd_gettime")
    every, rest, left, more = _ITIMERSPEC.unpack(now.raw)
    return left * _SECOND + more, every * _SECOND + rest


def set_timer(fd: int, flags: int, first: int, every: int) -> None:
    """Arm a timerfd, with times in nanoseconds; this resets its expiration count."""
    wanted = _ITIMERSPEC.pack(*divmod(every, _SECOND), *divmod(first, _SECOND))
    checked(libc.timerfd_settime(fd, flags, wanted, None), "timerfd_settime")


def set_ticks(fd: int, ticks: int) -> None:
    """Set the number of unread expirations of a timerfd; it must be above 0."""
    ioctl(fd, _TFD_IOC_SET_TICKS, struct.pack("Q", ticks), "TFD_IOC_SET_TICKS")


def io_priority(thread: int) -> int:
    """Return the class and level of a thread's I/O priority."""
    return checked(libc.syscall(NATIVE["ioprio_get"], 1, thread), "ioprio_get")


def set_io_priority(thread: int, value: int) -> None:
    """Set the class and level of a thread's I/O priority."""
    checked(libc.syscall(NATIVE["ioprio_set"], 1, thread, value), "ioprio_set")


def personality(new: int = 0xFFFFFFFF) -> int:
    """Return this process's personality(2), and set a new one if given; 0 is plain Linux."""
    return checked(libc.personality(ctypes.c_ulong(new)), "personality")


def get_option(fd: int, level: int, option: int) -> int:
    """Return the first four bytes of a socket option as a number."""
    value = ctypes.c_int32(0)
    size = ctypes.c_uint32(4)
    checked(libc.getsockopt(fd, level, option, ctypes.byref(value), ctypes.byref(size)), "getsockopt")
    return value.value


def unix_path(fd: int) -> str:
    """Return the path to which a unix socket is bound, as it was given; "" for none or an abstract name."""
    address, size = ctypes.create_string_buffer(128), ctypes.c_uint32(128)
    checked(libc.getsockname(fd, address, ctypes.byref(size)), "getsockname")
    return os.fsdecode(address.raw[2:].partition(b"\0")[0])


def answers_option(fd: int, level: int, option: int, question: bytes) -> bool:
    """Return whether getsockopt() succeeds for an option that takes its argument in the buffer of its answer."""
    data, size = ctypes.create_string_buffer(question, len(question)), ctypes.c_uint(len(question))
    return bool(libc.getsockopt(fd, level, option, data, ctypes.byref(size)) == 0)


def set_option(fd: int, level: int, option: int, number: int) -> None:
    """Set a socket option that is a number."""
    value = ctypes.c_int32(number)
    checked(libc.setsockopt(fd, level, option, ctypes.byref(value), 4), "setsockopt")


def skip_names(directory: int) -> None:
    """Read an open directory to its end.  Python's own listings rewind it afterwards."""
    room = ctypes.create_string_buffer(1 << 16)
    while checked(libc.syscall(NATIVE.get("getdents64", NO_SUCH_CALL), directory, room, len(room)), "getdents"):
        pass


def transfer_memory(call: str, thread: int, address: int, data: ctypes.Array[ctypes.c_char]) -> bool:
    """Read or write a thread's memory.  `call` is process_vm_readv or process_vm_writev."""
    ours, theirs = struct.pack("PN", ctypes.addressof(data), len(data)), struct.pack("QN", address % 2**64, len(data))
    one = ctypes.c_ulong(1)
    return bool(getattr(libc, call)(thread, ours, one, theirs, one, ctypes.c_ulong(0)) == len(data))
