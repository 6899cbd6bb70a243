"""Describes what a job needs on its destination, in one message, and checks those needs there.

`check_needs` stats paths that a peer supplies.  Run it as the job's user, so that it reveals only what they may see.
"""

from __future__ import annotations

import errno
import grp
import os
import pwd
import socket
import stat as st
from collections.abc import Iterable, Iterator
from ipaddress import ip_address

import msgspec

from omcore.capture.nfs.network_mounts import refresh
from omcore.capture.temp_files.home_search import RUN, place_of
from omcore.capture.temp_files.run_places import OF_HOME
from omcore.common.text import clean
from omcore.forwarding import fuse
from omcore.forwarding.holdings import is_in_view
from omcore.host.criu import Criu
from omcore.host.linux import inherited_filter, io_uring, quota
from omcore.host.linux.available_memory import ARCSTATS, available_bytes
from omcore.host.linux.build_id import build_id
from omcore.host.linux.proc import read_bytes
from omcore.host.linux.process_numbers import limit
from omcore.host.linux.procfs import DELETED
from omcore.host.linux.user_name import user_name
from omcore.host.processor.allowed_processors import TRACED_WORKER
from omcore.host.processor.kind import kind_of
from omcore.host.processor.past_processors import history_of
from omcore.preflight import priorities
from omcore.preflight.compatibility import FATAL_KERNEL, compare, cpu_checks, criu_says, versions
from omcore.preflight.file_numbers import changed_numbers
from omcore.preflight.inventory import DEPUTY
from omcore.preflight.job_facts import ComparedFile, Findings, OpenFile
from omcore.preflight.meetings import Meeting, meetings_of
from omcore.preflight.obstacles import ON_REQUEST
from omcore.preflight.priorities import Asked, NeededLimit
from omcore.preflight.processors import ProcessorUse
from omcore.preflight.room import SPARE_BYTES, to_arrive
from omcore.preflight.table import row_of
from omcore.types import Check, Machine, replace

ENCODED_LIMIT_BYTES = 200_000
"""A `Needs` never encodes to more than this."""
NO_FUSE = "As root there: modprobe fuse; chmod 666 /dev/fuse"

_FILE_OVERHEAD_BYTES = 112  # build-id, size, mode, number and framing in any reasonable encoding
_MOST_FILES = 4096
_SHOWN = 6
_ADDRESS_HINT = "It can move when that is closed; with omview run --net own, a job keeps its address."
_PORT_HINT = "End what listens there, or choose another node; or start the job with --net none."
_PRIVATE = ("/proc/", "/sys/", "/dev/")  # each pod has its own
_MACHINE_BYTES = 14000  # of `Needs.machine`, and what else is not in lists
_OF_MACHINES = ("cpu", "cpu_differs", "cpu_one_way", ON_REQUEST, "kernel_older", *FATAL_KERNEL)
_GROUPS = "Give the user the same groups here, or let the job work on home's files: omview migrate --files home"
_USE_HOME = "Let it use its home's files: omview migrate --files home. Or install it here."
_MAKE = "Make it the same here, or let the job work on home's files: omview migrate --files home"
_TYPE = 0o170000  # of a mode; S_IFMT() raises for a number that is none


class NeededFile(msgspec.Struct, frozen=True):
    """A path that must exist on the destination; fields set to -1 or "" are not compared."""

    path: str
    size: int = -1
    mode: int = -1  # permission bits and type
    build_id: str = ""
    inode: int = 0  # only of a file open for writing: with the time it tells whether both nodes see the same one
    mtime_ns: int = 0
    target: str = ""  # of a symbolic link that the job has opened itself
    appends: bool = False


class Needs(msgspec.Struct, frozen=True):
    """Everything that a job requires of its destination."""

    name: str
    arch: str
    uid: int
    gid: int
    user: str
    rss_bytes: int
    criu: tuple[int, ...]  # of the source
    files: tuple[NeededFile, ...]
    directories: tuple[str, ...]
    ports: tuple[int, ...] = ()  # TCP listeners in the shared network namespace
    datagrams: tuple[tuple[str, int], ...] = ()  # addresses and ports of UDP sockets there
    left_out: int = 0  # files that found no room in the message
    machine: Machine | None = None  # where it runs
    highest_pid: int = 0
    asked: tuple[Asked, ...] = ()
    run_files: int = 0  # nothing reads it
    rings: tuple[int, ...] = ()  # the layout of its io_uring, if it has one
    databases: tuple[str, ...] = ()  # of SQLite: one for each place like /tmp, and one for all other places
    processor: ProcessorUse = ProcessorUse()
    worker: bool = False  # its calls on what it shares with its job are forwarded
    has_workers: bool = False
    limits: tuple[NeededLimit, ...] = ()
    compared: tuple[ComparedFile, ...] = ()  # some of the files that it knows by their numbers
    locked: tuple[str, ...] = ()  # a file that it has locked, for each place like /tmp
    listens_at: tuple[str, ...] = ()  # the IPv4 addresses of `ports`; CRIU binds one of IPv6 even where it is missing
    shared: tuple[tuple[str, str], ...] = ()  # some files in /tmp and /var/tmp that others write to, with the writer
    leased: tuple[str, ...] = ()  # some of the files on which it has a lease
    meetings: tuple[Meeting, ...] = ()
    own_in_run: tuple[str, ...] = ()  # as in `Findings`


def needs_of(findings: Findings, criu: tuple[int, ...] = (), machine: Machine | None = None) -> Needs:
    """Return what a job needs at a destination, except deleted files, memory files and its pod's /proc, /sys, /dev."""
    root = next((task for task in findings.tasks if task.pid == findings.root_pid), None)
    uid = root.uids[0] if root and root.uids else 0
    wanted: dict[str, NeededFile] = {}
    for file in findings.files:
        if not file.deleted and not file.foreign_mount and not file.path.startswith(_PRIVATE):
            wanted[file.path] = _needed(file, wanted.get(file.path))
    for mapped in findings.mapped:
        if mapped.size >= 0 and not mapped.path.startswith(_PRIVATE):
            if mapped.path in wanted and wanted[mapped.path].inode:
                continue  # also open for writing: then it is that which counts
            wanted[mapped.path] = NeededFile(
                mapped.path, mapped.size, mapped.mode, mapped.build_id, mtime_ns=mapped.mtime_ns
            )

    def follows(path: str) -> bool:
        return (findings.worker and is_in_view(path)) or place_of(path) in findings.own_in_run

    local = [path for path in findings.directories if not follows(path)]
    wanted = {path: file for path, file in wanted.items() if not follows(path)}
    # Programs and libraries first: they are what differs between machines, and they fit.
    order = sorted(wanted.values(), key=lambda file: (not file.build_id, file.path))
    directories = tuple(sorted(set(local)))[:64]
    room = ENCODED_LIMIT_BYTES - _MACHINE_BYTES - sum(len(os.fsencode(path)) + 8 for path in directories)
    compared = changed_numbers.samples(findings.compared)
    room -= sum(len(os.fsencode(file.path)) + _FILE_OVERHEAD_BYTES for file in compared)
    meetings = meetings_of(findings)
    room -= sum(len(one.path.encode()) + len(one.owner.encode()) + _FILE_OVERHEAD_BYTES for one in meetings)
    files: list[NeededFile] = []
    for need in order[:_MOST_FILES]:
        room -= len(os.fsencode(need.path + need.target)) + _FILE_OVERHEAD_BYTES
        if room < 0:
            break
        files.append(need)
    return Needs(
        name=clean(findings.name, 64),
        arch=findings.arch,
        uid=uid,
        gid=root.gid if root else 0,
        user=user_name(uid),
        rss_bytes=findings.rss_bytes,
        criu=criu,
        files=tuple(files),
        directories=directories,
        ports=tuple(sorted({s.port for s in findings.sockets if s.port and not s.own_net}))[:64],
        datagrams=tuple(sorted(_datagrams(findings)))[:64],
        listens_at=tuple(sorted(_listens_at(findings)))[:64],
        left_out=len(order) - len(files),
        machine=machine,
        highest_pid=findings.highest_pid,
        asked=tuple((clean(who, 64), name, value[:1024]) for who, name, value in findings.asked),
        rings=io_uring.layout() if "fd io_uring" in findings.holds else (),
        databases=tuple({place_of(path): clean(path, 200) for path in findings.databases}.values()),
        worker=findings.worker,
        has_workers=any(task.name == DEPUTY and task.threads > 1 for task in findings.tasks),
        limits=tuple(findings.limits.values()),
        compared=compared,
        locked=_locked_in_places(findings),
        shared=tuple((clean(one.thing, 200), clean(one.owner, 64)) for one in findings.shared_temporary[:_SHOWN]),
        leased=tuple(dict.fromkeys(clean(path, 200) for path in findings.leases))[:_SHOWN],
        meetings=meetings,
        own_in_run=findings.own_in_run,
    )


def _locked_in_places(findings: Findings) -> tuple[str, ...]:
    named = {file.path for file in findings.files if not file.deleted}
    return _one_in_each_place(held.thing for held in findings.locks if held.thing in named)


def _one_in_each_place(paths: Iterable[str]) -> tuple[str, ...]:
    return tuple({place_of(path): clean(path, 200) for path in paths if place_of(path)}.values())


def copied_locks(needs: Needs, apart: tuple[str, ...]) -> Iterator[Check]:
    """Name the loss of each lock in these scratch directories, which are copied."""
    row = row_of("lock_copied")
    for path in () if needs.worker else needs.locked:
        if place_of(path) in apart:
            text = row.text.format(owner=needs.name, thing=clean(path, 200))
            hint = "Try again when it has released the lock." if place_of(path) == "/dev/shm" else row.hint
            yield Check.warning(row.code, text, hint, loss=True)


def copied_shared_files(needs: Needs, apart: tuple[str, ...]) -> Iterator[Check]:
    """Name the loss of each file that another program writes to in these scratch directories, which are copied."""
    row = row_of("scratch_shared")
    for path, writer in () if needs.worker else needs.shared:
        if place_of(path) in apart:
            text = row.text.format(owner=clean(writer, 64), thing=clean(path, 200))
            yield Check.warning(row.code, text, row.hint, loss=True)


def unserved_in_run(needs: Needs) -> Iterator[Check]:
    """Refuse a job that needs something in /run/lock or /run/user of a node that is not its home."""
    paths = (*(file.path for file in needs.files), *needs.directories)
    if path := next((path for path in paths if place_of(path) in OF_HOME), ""):
        text = f"{needs.name} uses {clean(path, 200)}, and would not have its home's {place_of(path)} there"
        yield Check.refusal("locks", text, "To keep the file and its lock at home, add: --files home.")


def copied_databases(needs: Needs, apart: tuple[str, ...]) -> Iterator[Check]:
    """Refuse each SQLite database that would get another inode number.

    `apart`: the scratch directories that are copied.
    """
    row = row_of("sqlite_copy")
    for path in needs.databases:
        if place_of(path) in (*apart, RUN, *needs.own_in_run):
            text = row.text.format(owner=needs.name, thing=clean(path, 200))
            yield Check.refusal(row.code, text, row.hint, row.transient)


def _datagrams(findings: Findings) -> set[tuple[str, int]]:
    bound = (s.local.rpartition(":") for s in findings.sockets if s.kind == "udp" and s.local and not s.own_net)
    return {(host.strip("[]"), int(port)) for host, _, port in bound if port != "0"}


def _listens_at(findings: Findings) -> set[str]:
    places = (s.local for s in findings.sockets if s.kind == "tcp" and s.state == "listen" and not s.own_net)
    return {place.rpartition(":")[0] for place in places if not place.startswith("[")}


def _needed(file: OpenFile, before: NeededFile | None) -> NeededFile:
    """Return the requirement that an open file makes; of several descriptors on one file, a writing one counts."""
    if not st.S_ISREG(file.mode):
        return NeededFile(file.path, -1, file.mode, target=file.target)
    if file.writable:
        appends = bool(file.flags & os.O_APPEND or (before and before.appends))
        return NeededFile(file.path, -1, file.mode, "", file.inode, file.mtime_ns, appends=appends)
    if before is not None and before.inode:
        return before
    return NeededFile(file.path, file.size, file.mode, mtime_ns=file.mtime_ns)


def still(before: Needs | None, now: Needs) -> Needs:
    """Return a job's needs `now` with only the files that the check `before` also found, if there was one.

    Other files are short-lived: they would be renamed or deleted by the time another node checks for them.
    """
    if before is None:
        return now
    known = {file.path for file in before.files}
    return replace(now, files=tuple(file for file in now.files if file.path in known))


def check_needs(
    needs: Needs,
    criu: tuple[int, ...] = (4, 2),
    mem_free_bytes: int | None = None,
    image_dir: str = "",
    root: str = "",
    machine: Machine | None = None,
    program: Criu | None = None,
    files: bool = True,
    streamed_bytes: int = 0,
) -> tuple[Check, ...]:
    """Return a check for each need that this machine does not meet.  Blocks about 10 us per file.

    `criu` is the local version, or () if there is none; `program` is the CRIU that checks the source's CPU.
    `mem_free_bytes` is what a guest may use (None: all available memory).  `image_dir` is the tmpfs for images ("": not
    checked).  `root` is prefixed to every path if the job will run in another tree, such as its home's files.
    `machine` describes this node (None: CPU and kernel are not checked).  Without `files`, those are left to
    `omcore.files`.  No content of `needs` causes an exception.
    """
    return (
        *_machine(needs, criu, machine, program),
        *_filter(),
        *_users(needs),
        *_room(needs, mem_free_bytes, image_dir, streamed_bytes),
        *_directories(needs, root),
        *(check_files(needs, root) if files else ()),
        *_numbers(needs),
        *_rings(needs),
        *(_as_worker(needs, machine) if needs.worker else ()),
        *_ports(needs),
        *_places_of_listeners(needs),
        *_places_of_datagrams(needs),
        *priorities.lower_limits(needs.limits, of_root=needs.uid == 0),
        *priorities.missing(needs.asked),
    )


def _as_worker(needs: Needs, machine: Machine | None) -> Iterator[Check]:
    if not fuse.may_mount():
        text = f"{needs.name} has its calls forwarded to its job, which needs /dev/fuse here"
        yield Check.refusal("fuse_missing", text, NO_FUSE)
    history, kind = history_of(needs.processor.history), kind_of(machine.processor) if machine else None
    if history and kind and (history.lacking(kind) or history.hidden(kind)):
        yield Check.refusal("traced_job", *TRACED_WORKER)


def _filter() -> Iterator[Check]:
    if inherited_filter.is_present():
        yield Check.refusal("seccomp", f"Here {inherited_filter.TEXT}", inherited_filter.remedy())


def _rings(needs: Needs) -> Iterator[Check]:
    if needs.rings and needs.rings != (ours := io_uring.layout()):
        how = "lays out in another way" if ours else "forbids"
        text = f"{needs.name} uses io_uring, which the kernel here {how}"
        yield Check.refusal("io_uring_kernel", text, "Choose a node with the same kernel and settings.")


def check_files(needs: Needs, root: str = "") -> tuple[Check, ...]:
    """Return the files that are missing or differ here; blocking."""
    found = [check for file in needs.files if (check := differs(file, root)) is not None]
    return summed("file", (*found, *unchecked(needs)))


def unchecked(needs: Needs) -> Iterator[Check]:
    """Warn of files that did not fit into the message and so were not compared."""
    if needs.left_out:
        yield Check.warning("file_unchecked", f"{needs.left_out} more files could not be compared", "CRIU will.")


def differs(file: NeededFile, root: str = "") -> Check | None:
    """Compare a needed file with the one at its path here; None if the job can use that."""
    if _differs(file, root) is None:
        return None
    refresh([root + file.path])
    return _differs(file, root)


def _differs(file: NeededFile, root: str) -> Check | None:
    if file.mode & _TYPE == st.S_IFLNK:
        return _link_differs(file, root)
    s = _stat(root, file.path)
    name = clean(file.path, 200)
    hint = _USE_HOME if file.mode < 0 or file.mode & _TYPE == st.S_IFREG else _MAKE
    if _is_denied(root, file.path, os.W_OK if file.inode else os.R_OK):
        text = f"{name} cannot be {'written' if file.inode else 'read'} here: permission denied"
        return Check.refusal("file_missing" if s is None else "file_mode", text, _GROUPS)
    if s is None and file.path.endswith(DELETED):
        text = f"It has a file in {clean(os.path.dirname(file.path), 200)} open that now has only another name"
        return Check.refusal("file_missing", text, "It can move when it has closed that.")
    if s is None:
        return Check.refusal("file_missing", f"{name} is not here", hint)
    if file.mode >= 0 and s.st_mode != file.mode:
        text = f"{name} has different permissions here: {st.filemode(s.st_mode)}, not {st.filemode(file.mode)}"
        return Check.refusal("file_mode", text, hint)
    if file.size >= 0 and s.st_size != file.size:
        text = f"{name} has another size here: {s.st_size}, not {file.size} bytes"
        return Check.refusal("file_size", text, _USE_HOME)
    if file.build_id and build_id(root + file.path, s) not in ("", file.build_id):
        return Check.refusal("file_build", f"{name} is another build here", _USE_HOME)
    return None


def _link_differs(link: NeededFile, root: str) -> Check | None:
    name = f"The symbolic link {clean(link.path, 200)}"
    try:
        target = os.readlink(root + link.path) if link.path.startswith("/") else None
    except OSError, ValueError:
        target = None
    if target is None:
        return Check.refusal("file_missing", f"{name} is not here", _MAKE)
    if link.target not in ("", target):
        text = f"{name} leads to {clean(target, 200)} here, not to {clean(link.target, 200)}"
        return Check.refusal("file_link", text, _MAKE)
    return None


def same_time(file: NeededFile, root: str = "") -> bool:
    """Return whether the local file has the same modification time as the job's."""
    s = _stat(root, file.path)
    return s is not None and s.st_mtime_ns == file.mtime_ns


def same_file(file: NeededFile, root: str = "") -> bool:
    """Return whether a file that the job writes is the same file here, on a shared file system."""
    refresh([root + file.path])
    s = _stat(root, file.path)
    return s is not None and s.st_ino == file.inode and s.st_mtime_ns >= file.mtime_ns


def _machine(needs: Needs, criu: tuple[int, ...], machine: Machine | None, program: Criu | None) -> Iterator[Check]:
    yield from versions(needs.arch, needs.criu, os.uname().machine, criu)
    if machine is None or needs.machine is None:
        return
    seen = [check for check in compare(needs.machine, machine, needs.processor) if check.code in _OF_MACHINES]
    yield from seen
    if any(check.code == "cpu" for check in seen) or (machine.processor and history_of(needs.processor.history)):
        return
    same = needs.machine.cpuinfo == machine.cpuinfo
    yield from cpu_checks(needs.machine, machine, "" if same else criu_says(program, needs.machine.cpuinfo))


def _users(needs: Needs) -> Iterator[Check]:
    """Check that the job's user ID means the same person here."""
    name = clean(needs.user, 32)
    if (mine := os.geteuid()) and (needs.uid, needs.gid) != (mine, os.getegid()):
        # An ordinary user's pod maps only that user's uid and gid.
        text = f"This node's engine runs as uid {mine}, gid {os.getegid()}, but the job as {needs.uid} and {needs.gid}"
        yield Check.refusal("user_differs", text, "Give the user the same IDs here, or run a system engine.")
    if mine:
        return  # our own IDs are valid even without an entry in the user database
    if needs.uid != 0:
        try:
            pwd.getpwuid(needs.uid)
        except KeyError, OverflowError:
            text = f"User {name} (uid {needs.uid}) does not exist here"
            yield Check.refusal("user_missing", text, "Create the user with the same uid.")
    if needs.gid != 0:
        try:
            grp.getgrgid(needs.gid)
        except KeyError, OverflowError:
            text = f"The group of user {name} (gid {needs.gid}) does not exist here"
            yield Check.refusal("group_missing", text, "Create the group with the same gid.")


def _room(needs: Needs, mem_free_bytes: int | None, image_dir: str, streamed_bytes: int) -> Iterator[Check]:
    free = _available_memory() if mem_free_bytes is None else mem_free_bytes
    want = to_arrive(needs.rss_bytes, streamed_bytes) + SPARE_BYTES
    if free < want:
        text = f"Too little memory: {_gib(free)} free, about {_gib(want)} needed while it arrives"
        yield Check.refusal("no_memory", text, "Choose another node, or end something there.")
    if image_dir:
        yield from image_room(needs.rss_bytes - streamed_bytes, image_dir)


def image_room(rss_bytes: int, image_dir: str) -> Iterator[Check]:
    """Check that a job's image fits into `image_dir`; both source and destination need that room."""
    try:
        have, in_quota = quota.free_bytes(image_dir), quota.left_bytes(image_dir)
    except OSError as error:
        yield Check.refusal("no_room", f"No place for images: {clean(error.strerror or '', 80)}", f"It is {image_dir}.")
        return
    if have >= rss_bytes + rss_bytes // 10:
        return
    if in_quota is not None and in_quota <= have:
        text = f"Too little room for the image: {_gib(have)} left of your quota, {_gib(rss_bytes)} needed"
        yield Check.refusal(
            "no_room", text, f"Delete files of yours where {image_dir} is, or have root raise the quota."
        )
    else:
        text = f"Too little room for the image: {_gib(have)} free, {_gib(rss_bytes)} needed"
        yield Check.refusal("no_room", text, f"Free some space in {image_dir}.")


def _directories(needs: Needs, root: str) -> Iterator[Check]:
    refresh(root + path for path in needs.directories)
    for path in needs.directories:
        s = _stat(root, path)
        if _is_denied(root, path, os.X_OK):
            text = f"Its directory {clean(path, 200)} cannot be entered here: permission denied"
            yield Check.refusal("cwd_missing", text, _GROUPS)
        elif s is None or not st.S_ISDIR(s.st_mode):
            text = f"Its directory {clean(path, 200)} is not here"
            yield Check.refusal(
                "cwd_missing",
                text,
                "Make it, or let the job work on home's files: omview migrate --files home",
            )


def _numbers(needs: Needs) -> Iterator[Check]:
    """Check that the job's PIDs, which it keeps, are below this node's limit."""
    if needs.highest_pid >= (below := limit()):
        text = f"It has a process {needs.highest_pid}, and PIDs end at {below - 1} here"
        yield Check.refusal("pid_limit", text, "Run here as root: sysctl kernel.pid_max=4194304")


def _ports(needs: Needs) -> Iterator[Check]:
    for port in needs.ports:
        if not 0 < port < 65536:
            continue
        try:
            # The wildcard of IPv6 covers IPv4 too; a listener there is refused even with REUSEADDR.
            with socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(("", port))
        except OSError as error:
            # Privileged ports and machines without IPv6 are left for CRIU to find out.
            if error.errno == errno.EADDRINUSE:
                yield Check.refusal("port_taken", f"Port {port} is taken here", _PORT_HINT)


def _places_of_listeners(needs: Needs) -> Iterator[Check]:
    """Check that this node has the addresses at which the job listens."""
    for host in needs.listens_at:
        try:
            with socket.socket() as probe:
                probe.bind((str(ip_address(host)), 0))
        except ValueError:
            continue
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                text = f"It listens at the address {host}, which this node does not have"
                yield Check.refusal("address_missing", text, _ADDRESS_HINT)


def _places_of_datagrams(needs: Needs) -> Iterator[Check]:
    """Check that the job's UDP sockets can be bound to the same addresses here."""
    for host, port in needs.datagrams:
        if not 0 < port < 65536:
            continue
        try:
            address = ip_address(host)
            with socket.socket(socket.AF_INET if address.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind((str(address), port))
        except ValueError:
            continue  # no address of ours to judge
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                yield Check.refusal("port_taken", f"UDP port {port} is taken here", _PORT_HINT)
            elif error.errno == errno.EADDRNOTAVAIL:
                text = f"It has a UDP socket with the address {address}, which this node does not have"
                yield Check.refusal("address_missing", text, _ADDRESS_HINT)


def summed(what: str, checks: Iterable[Check]) -> tuple[Check, ...]:
    """Keep the first few checks, and replace the rest by one that counts them."""
    seen = tuple(checks)
    if len(seen) <= _SHOWN:
        return seen
    fatal = any(check.fatal for check in seen)
    text = f"… and {len(seen) - _SHOWN} more {what}s are missing or differ"
    return (*seen[:_SHOWN], Check(False, fatal, f"{what}_more", text))


def _stat(root: str, path: str) -> os.stat_result | None:
    if not path.startswith("/") or "\0" in path:
        return None
    try:
        return os.stat(root + path)
    except OSError, ValueError:
        return None


def _is_denied(root: str, path: str, access: int) -> bool:
    """Return whether a path is closed to the user, as it is on a node where they lack the group that opens it."""
    if not path.startswith("/"):
        return False
    try:
        s = os.stat(root + path)
    except (OSError, ValueError) as error:
        return isinstance(error, PermissionError)
    for_group = bool(s.st_mode >> 3 & ~s.st_mode & access) and os.geteuid() not in (0, s.st_uid)
    return for_group and not os.access(root + path, access, effective_ids=True)


def _available_memory() -> int:
    return available_bytes(*((read_bytes(path, 32768) or b"").decode() for path in ("/proc/meminfo", ARCSTATS)))


def _gib(size: int) -> str:
    return f"{size / 2**30:.1f} GiB" if size >= 2**30 else f"{size / 2**20:.0f} MiB"
