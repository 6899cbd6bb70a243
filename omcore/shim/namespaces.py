"""How the shim becomes PID 1 of a pod: own user, mount, PID, IPC namespaces, own /proc and /run, masks over the rest.

Order matters: descriptors for host paths (`Host`) and the lock are opened before the namespaces, everything that a
job may inherit is opened after (CRIU cannot dump a descriptor of a foreign mount namespace).
"""

from __future__ import annotations

import fcntl
import os
import resource
import stat
from collections.abc import Iterable

import msgspec

from omcore.capture.pod_processes import MOUNTS_NOTE
from omcore.capture.temp_files import places as scratch
from omcore.capture.temp_files import run_places
from omcore.capture.temp_files.run_places import LOCKS, USERS
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.net import tap
from omcore.host.linux.removable import DISKS
from omcore.shim import home_zone, own_root, ssh_config
from omcore.shim.file_mounts import ShippedFiles, cover
from omcore.shim.home_root import HomeRoot
from omcore.shim.old_libraries import OldLibraries
from omcore.shim.protocol import PodConfig
from omcore.shim.safeguards import confirm

_RESOLVERS = ("/run/systemd/resolve", "/run/resolvconf", "/run/NetworkManager")
_ACCOUNTS = ("/run/nslcd", "/run/samba/winbindd", "/run/systemd/userdb")
"""Names of hosts and users are looked up in these, and most else of /run is hidden.

That includes nscd: the C library would map its cache, a file that CRIU may not open.
"""
_SLURM = ("/run/munge", "/run/slurm")  # how srun, sbatch and squeue prove who calls them
_NESTED = ("user", "mnt", "net", "pid", "uts", "ipc", "cgroup")


class Host:
    """Paths of the host, reached through a descriptor of its root opened before the pod's own mounts.

    An engine that runs as a service may have its own mount namespace.  The shim keeps that open, because its mounts
    would otherwise disappear with the engine.
    """

    def __init__(self) -> None:
        self.root = os.open("/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        self._mounts = os.open("/proc/self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)

    def open(self, path: str, flags: int, mode: int = 0o600) -> int:
        """Open an absolute path of the host; close-on-exec."""
        return os.open(path.lstrip("/") or ".", flags | os.O_CLOEXEC, mode, dir_fd=self.root)

    def read(self, path: str) -> bytes:
        """Return the whole of a small file; b"" if there is none."""
        try:
            fd = self.open(path, os.O_RDONLY)
        except OSError:
            return b""
        with open(fd, "rb") as file:
            return file.read()

    def replace(self, path: str, data: bytes) -> None:
        """Write a file atomically; do nothing if it cannot be created."""
        temporary = f"{path}.{os.getpid()}-{os.urandom(4).hex()}"
        try:
            fd = self.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        except OSError:
            return
        with open(fd, "wb") as file:
            file.write(data)
        names = [name.lstrip("/") for name in (temporary, path)]
        os.replace(names[0], names[1], src_dir_fd=self.root, dst_dir_fd=self.root)


class Hardening(msgspec.Struct, eq=False):
    """How a pod confines its job: `userns` says whether privileges are dropped; `core` is the job's core limit."""

    userns: bool
    core: tuple[int, int]
    home: HomeRoot | None = None  # the root is home's file system
    apart: list[str] = []  # the temporary directories that are private to the pod
    old_libraries: OldLibraries = OldLibraries([])
    own_net: bool = False
    away: bool = False  # this node is not the job's home
    tap: int = -1  # the tap device of a `--net home` job
    confirmed: list[str] = []  # the safeguards of the pod's configuration


WENT, HELD = b"1", b"0"


def lock(directory: str, opened: int = -1) -> int:
    """Lock `pod.lock`, opening it unless `opened` is given; engines take the lock as the sign of a living pod."""
    fd = opened
    if fd < 0:
        fd = os.open(os.path.join(directory, "pod.lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    mark(fd, WENT)
    return fd


def mark(fd: int, what: bytes) -> None:
    """Record in the lock file whether a stopped copy was ever resumed; engines read that after the pod's death."""
    os.pwrite(fd, what, 0)


def enter(config: PodConfig) -> tuple[Host, Hardening]:
    """Daemonise into fresh namespaces; returns in PID 1 only.  Raises OSError with the failing step named."""
    host = Host()
    uid, gid = os.getuid(), os.getgid()
    core = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (0, core[1]))
    userns = uid != 0
    covers = ssh_config.included() if userns and not (config.home and config.home.etc) else {}
    if userns:
        syscalls.unshare(syscalls.CLONE_NEWUSER)
        if config.maps:
            _await_maps(*config.maps)
        else:
            _write("/proc/self/setgroups", "deny")
            _write("/proc/self/uid_map", f"{uid} {uid} 1")
            _write("/proc/self/gid_map", f"{gid} {gid} 1")
    home = HomeRoot(config.home) if config.home else None
    own_net = syscalls.CLONE_NEWNET if config.own_net else 0
    # The job's System V memory, queues and semaphores are its own: what another program holds cannot move with it.
    syscalls.unshare(syscalls.CLONE_NEWNS | syscalls.CLONE_NEWPID | syscalls.CLONE_NEWIPC | own_net)
    if at_home := config.tap:
        tap.own_socket_table()
    if own_net:
        syscalls.raise_loopback()
        _no_multipath()
        confirm(config, "own_net")
    link = tap.make(list(at_home.home_ports), at_home.small_windows) if at_home else -1
    if os.fork():
        os._exit(0)
    os.setsid()
    os.chdir("/")
    os.umask(0o077)
    # An automounter mounts in the node's namespace.  A slave gets those mounts, and passes none of its own back.
    syscalls.mount("none", "/", flags=syscalls.MS_REC | syscalls.MS_SLAVE)
    if config.in_slurm and "/tmp" in config.apart:
        own_root.replace_tmp()
    files = ShippedFiles(config.files)
    shown = _shown_of_run(config.linked, at_home.names if at_home else None)
    if not config.away:
        shown += filter(run_places.identity, run_places.OF_HOME)
    _mounts(config.masks, uid, shown)
    confirm(config, "masks", "away")
    if config.apart:
        scratch.give(config.apart, config.kept, config.disk_tag)
        confirm(config, "apart")
    points = []
    if home:
        files.detach()
        points += home.become(config.apart)
        covers |= home.names
        if userns and config.home and config.home.etc:
            covers |= ssh_config.included(root=os.stat("/etc").st_uid)
        confirm(config, "home")
    points += files.mount()
    confirm(config, "files")
    if at_home:
        covers |= {f"/etc/{name}": content for name, content in at_home.names.items()}
        confirm(config, "tap")
    if covers:
        points += cover(covers)
    if home and home.time_zone:
        points += home_zone.give(*home.time_zone)
    if home:
        home.begin(points)
    if config.maps:  # the engine for all users opens no more of the kernel to its guests than it must
        for name in _NESTED:
            _write(f"/proc/sys/user/max_{name}_namespaces", "0")
    if userns:
        syscalls.raise_ambient()
    else:
        note_mounts()
    syscalls.set_undumpable()
    syscalls.set_name(b"omview-pod")
    hardening = Hardening(
        userns,
        core,
        home,
        config.apart,
        old_libraries=files.old,
        own_net=bool(own_net),
        away=config.away,
        tap=link,
        confirmed=config.confirmed,
    )
    return host, hardening


def _await_maps(said: int, heard: int) -> None:
    """Have the privileged helper write this user namespace's ID maps; only it may map all of the owner's groups."""
    os.write(said, b"m")
    if os.read(heard, 1) != b"m":
        raise OSError(1, "Operation not permitted", "gid_map")
    os.close(said)
    os.close(heard)


def _shown_of_run(linked: list[str], home_names: Iterable[str] | None) -> list[str]:
    """Return the directories and files of the node's /run that a job sees.

    `linked`: what /etc has links to.  `home_names`: the files in /etc that a job with `--net home` gets from its home.
    """
    services = _ACCOUNTS + _RESOLVERS + _SLURM if home_names is None else _ACCOUNTS
    shown = [path for path in (*services, DISKS) if os.path.isdir(path)]
    covered = [os.path.realpath(f"/etc/{name}") for name in home_names or ()]
    for path in linked:
        # A service replaces its file by another, which only a mount of the directory shows.
        for choice in (os.path.dirname(path), path):
            if _is_within(choice, shown):
                break
            if choice != "/run" and not any(_is_within(one, [choice]) for one in covered) and _is_plain(choice):
                shown = [*(one for one in shown if not _is_within(one, [choice])), choice]
                break
    return shown


def _is_within(path: str, places: list[str]) -> bool:
    return any(f"{path}/".startswith(f"{place}/") for place in places)


def _is_plain(path: str) -> bool:
    """Return whether this is a file, or a directory with only files: a socket would let a job reach a service."""
    try:
        if not os.path.isdir(path):
            return os.path.isfile(path)
        return all(stat.S_ISREG(os.lstat(f"{path}/{name}").st_mode) for name in os.listdir(path))
    except OSError:
        return False


def _mounts(masks: list[str], uid: int, shown: list[str]) -> None:
    """Mount a private /proc, a /run with only the `shown` paths, and an empty read-only tmpfs on `masks`."""
    kept = [(path, os.open(path, os.O_PATH | os.O_CLOEXEC)) for path in shown]
    hidden = [os.open(path, os.O_PATH | os.O_CLOEXEC) for path in masks if os.path.isdir(path)]
    for fd in hidden:
        _mask(f"/proc/self/fd/{fd}")
        os.close(fd)
    syscalls.mount("omview-run", "/run", "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, "mode=755")
    usual = os.umask(0o022)  # a job of root may become another user
    os.mkdir(USERS)
    os.mkdir(run_places.runtime_directory(uid), 0o700)
    for path, fd in kept:
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            os.makedirs(path, exist_ok=True)
        else:
            os.makedirs(os.path.dirname(path), exist_ok=True)
            os.mknod(path)
        syscalls.mount(f"/proc/self/fd/{fd}", path, flags=syscalls.MS_BIND | syscalls.MS_REC)
        os.close(fd)
    if DISKS not in shown:  # or results that are meant for a disk would end with the pod
        os.mkdir(DISKS)
        _mask(DISKS)
    if LOCKS not in shown:
        os.mkdir(LOCKS)
        _mask(LOCKS, mode=0o111)  # whoever can open a directory can lock it
    os.umask(usual)
    flags = syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC
    syscalls.mount("proc", "/proc", "proc", flags)
    _terminals()


def _mask(path: str, mode: int = 0o555) -> None:
    flags = syscalls.MS_RDONLY | syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC
    syscalls.mount("omview-mask", path, "tmpfs", flags, f"size=4k,mode={mode:o}")


def note_mounts() -> None:
    """Record the pod's own mounts, so that `can-move` can detect those added by a root job, which no move carries."""
    place = os.path.dirname(MOUNTS_NOTE)
    os.makedirs(place, exist_ok=True)
    os.chmod(place, 0o755)
    lines = procfs.read("self", "mountinfo").split(b"\n")  # parsing all of their fields would slow each pod's start
    _write(MOUNTS_NOTE, b" ".join(line.partition(b" ")[0] for line in lines if line).decode())


def _no_multipath() -> None:
    """Switch multipath TCP off: CRIU cannot save it, and servers written in Go fall back to plain TCP."""
    try:
        _write("/proc/sys/net/mptcp/enabled", "0")
    except OSError:
        return


def _terminals() -> None:
    """Mount a private /dev/pts, so that terminals made by the job (tmux, script) keep their numbers on any node.

    In the node's /dev/pts those numbers could be in use.  If the mount fails, the pod runs without it.
    """
    try:
        flags = syscalls.MS_NOSUID | syscalls.MS_NOEXEC
        syscalls.mount("devpts", "/dev/pts", "devpts", flags, "newinstance,mode=620,ptmxmode=666")
    except OSError:
        return


def _write(path: str, text: str) -> None:
    with open(path, "w", encoding="utf-8") as file:
        file.write(text)
