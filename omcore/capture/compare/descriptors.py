"""Collects the fingerprint facts for the open descriptors of a stopped process tree."""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import fcntl
import os
import select
import stat
import struct
import termios

from omcore.capture import pipe_ends, pod_processes, pod_terminal
from omcore.capture.compare import databases, messages
from omcore.capture.kinds.network import socket_options
from omcore.capture.temp_files.file_state import ACLS, attributes_of
from omcore.capture.temp_files.home_search import PAGED
from omcore.host.linux import io_uring, kcmp, procfs, syscalls
from omcore.host.linux.kernel import eventfd

Facts = dict[str, str]

_NUMBERED = ("pipe:[", "socket:[")
_OURS = "/run/omview/"  # such as what `capture/kinds/proc_view/stat_files.py` shows in place of /proc/PID/stat
_GET_PIPE_SIZE, _GET_SEALS = 1032, 1034
_OF_COUNTERS = ("eventfd-count", eventfd.FIELD)
_UNDEFINED_FLAGS = 0o100000 if os.uname().machine == "x86_64" else 0o400000  # O_LARGEFILE, which each open() adds
_UNDEFINED_FLAGS |= os.O_NOFOLLOW | os.O_DIRECTORY | os.O_TMPFILE  # these say how it was opened, and do nothing later
_OF_THE_MOMENT = frozenset({"mnt_id", "ino", "eventfd-id", "NSpid", "it_value", "ticks", "settime flags"})
"""Lines of fdinfo that number a thing on this machine, or that `kinds/descriptors/timers.py` sets at the resume."""
_SOCKET_OPTIONS = {
    name: (_socket.SOL_SOCKET, getattr(_socket, name))
    for name in ("SO_DOMAIN", "SO_TYPE", "SO_PROTOCOL", "SO_ACCEPTCONN", "SO_KEEPALIVE", "SO_BROADCAST", "SO_PASSCRED")
} | {
    "SO_REUSEADDR": (_socket.SOL_SOCKET, _socket.SO_REUSEADDR),
    "SO_REUSEPORT": (_socket.SOL_SOCKET, _socket.SO_REUSEPORT),
    "SO_OOBINLINE": (_socket.SOL_SOCKET, _socket.SO_OOBINLINE),
    "TCP_NODELAY": (_socket.IPPROTO_TCP, _socket.TCP_NODELAY),
    "IPV6_V6ONLY": (_socket.IPPROTO_IPV6, _socket.IPV6_V6ONLY),
}


def is_nameless(link: str) -> bool:
    """Return whether a descriptor's link names nothing that could be opened again."""
    return link.endswith(procfs.DELETED) or link in ("pipe", "socket")


def of_mapping(mapping: procfs.Mapping) -> str:
    """Return the identity of a mapping's file, which means something on this machine only; "" for plain memory."""
    return f"{mapping.device}:{mapping.inode}" if mapping.device != "00:00" else ""


def identity(found: os.stat_result) -> str:
    """Return the identity of a file, written as `of_mapping` writes it."""
    return f"{os.major(found.st_dev):02x}:{os.minor(found.st_dev):02x}:{found.st_ino}"


def look(mapped: dict[int, list[procfs.Mapping]], of_copy: bool) -> dict[int, dict[str, Facts]]:
    """Return the facts of each descriptor of these processes, by PID and number; raises OSError."""
    # btrfs and overlayfs tell stat() another device than they show in the maps.
    known = {(one.inode, one.path): of_mapping(one) for every in mapped.values() for one in every if one.deleted}
    found: dict[int, dict[str, Facts]] = {}
    seen: dict[str, list[tuple[int, int, Facts]]] = {}
    options = socket_options.OptionReader(of_copy)
    for pid in sorted(mapped):
        for fd in sorted(map(int, os.listdir(f"/proc/{pid}/fd"))):
            facts = found.setdefault(pid, {})[str(fd)] = _of_descriptor(pid, fd, known)
            first, number, shared = _first_holder(seen.setdefault(facts["identity"], []), pid, fd, facts)
            facts["open file"] = f"that of descriptor {number} of process {first}"
            if shared is facts:
                facts |= _of_open_file(pid, fd, facts, options) | _of_database(pid, fd, facts, of_copy)
    return found


def _first_holder(holders: list[tuple[int, int, Facts]], pid: int, fd: int, facts: Facts) -> tuple[int, int, Facts]:
    """Return the entry of `holders` with the same open file description as `fd`, adding `fd` if there is none.

    The list is kept in kcmp() order for a binary search, because thousands of eventfds all have one identity.
    """
    low, high = 0, len(holders)
    while low < high:
        middle = (low + high) // 2
        order = kcmp.order_of_files(pid, fd, *holders[middle][:2])
        if order == 0:
            return holders[middle]
        low, high = (low, middle) if order < 0 else (middle + 1, high)
    holders.insert(low, (pid, fd, facts))
    return holders[low]


def _of_descriptor(pid: int, fd: int, known: dict[tuple[int, str], str]) -> Facts:
    link = os.readlink(path := f"/proc/{pid}/fd/{fd}")
    rows = procfs.fdinfo_rows(pid, fd)
    table = dict(rows)
    flags = int(table["flags"], 8)
    facts = {
        "file": link.partition(":")[0] if link.startswith(_NUMBERED) else link,
        "close-on-exec flag": "set" if flags & os.O_CLOEXEC else "clear",
        "flags": f"{flags & ~os.O_CLOEXEC & ~_UNDEFINED_FLAGS:#o}",
        "position": table["pos"],
        "locks": "; ".join(sorted(_lock(value) for name, value in rows if name == "lock")),
    }
    try:
        about = os.stat(path)
    except FileNotFoundError, ProcessLookupError:  # a file in /proc of a process that has ended
        return facts | {"identity": link}
    facts["identity"] = known.get((about.st_ino, link)) or identity(about)
    if not link.startswith("anon_inode:"):
        facts["type"] = stat.filemode(about.st_mode)[0]
    elif link != io_uring.LINK:  # whose lines count what the ring has done since it was set up
        facts |= _of_kernel_object(rows)
    if link.endswith(procfs.DELETED) and stat.S_ISREG(about.st_mode) and not link.startswith(_OURS):
        facts |= {"size": str(about.st_size), "mode": f"{stat.S_IMODE(about.st_mode):o}"}
        facts["attributes"] = " ".join(sorted(name for name in attributes_of(path) if name not in ACLS))
    return facts


def add_lock(facts: Facts, line: str) -> None:
    """Add a lock to the facts of a descriptor, as if its fdinfo had this line."""
    facts["locks"] = "; ".join(sorted(filter(None, [*facts["locks"].split("; "), _lock(line)])))


def _lock(line: str) -> str:
    """Return a lock's kind and range, from "1: POSIX ADVISORY WRITE 4711 08:01:5678 0 EOF"."""
    words = line.split()
    return " ".join(words[1:4] + words[-2:])


def _of_kernel_object(rows: list[tuple[str, str]]) -> Facts:
    """Return the fdinfo facts of an epoll set, eventfd, timerfd or similar kernel object."""
    facts, entries = {}, []
    for name, value in rows:
        if name == "tfd":
            entries.append(" ".join(value.partition(" pos:")[0].split()))
        elif name == "inotify wd":
            watch, *words = value.split()
            entries.append(" ".join([watch, *(word for word in words if word.startswith("mask:"))]))
        elif name not in _OF_THE_MOMENT and name not in ("pos", "flags", "lock"):
            facts[name] = value
    return facts | {"entries": "; ".join(sorted(entries))}


def _of_open_file(pid: int, fd: int, facts: Facts, options: socket_options.OptionReader) -> Facts:
    """Return the facts about a pipe, socket, terminal or memfd that need a call on the open file itself."""
    kind, master = facts.get("type"), facts["file"] in pod_terminal.MASTERS
    if not (kind in ("p", "s") or master or facts["file"].startswith("/memfd:")) or int(facts["flags"], 8) & os.O_PATH:
        return {}
    if (ours := pod_processes.borrow(pid, fd)) < 0:
        return {}
    try:
        if master:
            return {"terminal": "hung up" if _events(ours) & select.POLLHUP else "open"}
        if facts["file"] == "pipe" and _events(ours) & select.POLLERR:
            return {"unread bytes": "0"}  # it has no reader, and no name by which one could come
        if kind == "p":
            named = {} if facts["file"] == "pipe" else {"other end": pipe_ends.other_end(ours)}
            return {"capacity": str(fcntl.fcntl(ours, _GET_PIPE_SIZE)), "unread bytes": _unread(ours), **named}
        if kind == "s":
            return options.facts(ours) | _of_socket(pid, ours, procfs.fdinfo(pid, fd))
        return {"seals": f"{fcntl.fcntl(ours, _GET_SEALS):#x}"}
    finally:
        os.close(ours)


def _of_database(pid: int, fd: int, facts: Facts, of_copy: bool) -> Facts:
    """Return the inode number of an SQLite database, which must not change; with `of_copy`, of any named file."""
    if facts.get("type") != "-" or is_nameless(facts["file"]) or facts["file"].startswith(PAGED):
        return {}
    about = os.stat(f"/proc/{pid}/fd/{fd}")
    if of_copy or databases.journal(pid, fd, facts["file"], about.st_size, facts["locks"]) == databases.ROLLBACK:
        return {"inode number that SQLite expects": str(about.st_ino)}
    return {}


def _of_socket(pid: int, fd: int, info: dict[str, str]) -> Facts:
    facts = {}
    for name, option in _SOCKET_OPTIONS.items():
        try:
            facts[name] = str(syscalls.get_option(fd, *option))
        except OSError:
            continue  # this family does not have it
    if facts["SO_TYPE"] == str(_socket.SOCK_STREAM):
        facts["urgent data"] = "some" if _events(fd) & select.POLLPRI else "none"
    if facts["SO_DOMAIN"] in (str(_socket.AF_UNIX), str(_socket.AF_NETLINK)):
        for name in ("SO_REUSEADDR", "SO_REUSEPORT"):  # they do nothing there, and CRIU drops them
            facts.pop(name, None)
    if facts["SO_DOMAIN"] == str(_socket.AF_UNIX) and facts["SO_ACCEPTCONN"] == "0":
        facts |= _of_unread(fd, int(facts["SO_TYPE"]), info.get("scm_fds") != "0")
    elif facts["SO_DOMAIN"] == str(_socket.AF_UNIX):
        path = syscalls.unix_path(fd)
        facts["address"] = path if os.path.exists(os.path.join(f"/proc/{pid}/cwd", path)) else ""
    if facts["SO_ACCEPTCONN"] == "0":
        facts.pop("IPV6_V6ONLY", None)  # bind() sets it, and it means nothing to a connection
    return facts


def _of_unread(fd: int, kind: int, brings_descriptors: bool) -> Facts:
    """Return the facts about the unread data in a unix socket."""
    facts, events = {"unread bytes": _unread(fd)}, _events(fd)
    waiting = events & (select.POLLIN | select.POLLERR | select.POLLRDHUP) == select.POLLIN
    if kind != _socket.SOCK_STREAM:  # CRIU drops an empty message, and all behind it
        facts["unread messages"] = "some" if waiting else "none"
    if kind == _socket.SOCK_DGRAM:
        peek = waiting
    else:
        peek = not events & (select.POLLERR | select.POLLPRI) and brings_descriptors
    if peek:
        unread = messages.Unread(fd, int(facts["unread bytes"]))
        rows = [row for descriptor in unread.descriptors for row in descriptor]
        counters = (f"{name} {value}" for name, value in rows if name in _OF_COUNTERS)
        facts |= {
            "unread bytes": str(unread.size),
            "senders of the unread messages": "; ".join(unread.senders),
            "passed eventfds": "; ".join(counters),
            "locks": "; ".join(sorted(_lock(value) for name, value in rows if name == "lock")),
        }
    return facts


def _events(fd: int) -> int:
    watcher = select.poll()
    watcher.register(fd, select.POLLIN | select.POLLPRI | select.POLLRDHUP)
    return sum(events for _, events in watcher.poll(0))


def _unread(fd: int) -> str:
    return str(struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))[0])
