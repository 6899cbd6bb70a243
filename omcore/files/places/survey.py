"""Looks at this machine's disks, packages and programs.  All of it blocks, but never for long on a dead mount."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import pwd
import shutil
import stat
import subprocess
import threading
import time
from pathlib import Path

import msgspec

from omcore.capture.temp_files import run_places
from omcore.files.places import in_use, kernel_mark, witnesses
from omcore.files.places.table import KERNEL, LOCAL, TEMPORARY, Work
from omcore.host.linux import procfs, syscalls
from omcore.protocol.messages.disks import (
    DIRECTORY,
    FILE,
    MOST_MOUNTS,
    MOST_TOPS,
    UNUSED,
    AskMarks,
    Disk,
    Disks,
    Mark,
    Marks,
)
from omcore.types import replace
from omcore.types.places import is_within

_LOOK_S, _RPM_S = 3.0, 20.0
LONGEST_PATH, _MOST_NAMED = 300, 64
_IMAGES, _OF_CONTAINERS = ("overlay", "squashfs"), ("/var/lib", "/var/snap", "/snap")
"""In these places a machine may have hundreds of images, and mounts more all the time."""
_DPKG, _APK, _PACMAN = "/var/lib/dpkg/status", "/lib/apk/db/installed", "/var/lib/pacman/local"
_RPM = ("/var/lib/rpm/rpmdb.sqlite", "/var/lib/rpm/Packages", "/var/lib/rpm/Packages.db")
_LOCAL_LOCKS = {"nolock", "local_lock=all", "local_lock=flock", "local_lock=posix"}  # options of NFS
_OF_A_PACKAGE = (b"Package:", b"Version:", b"Status:", b"P:", b"V:")


class Command(msgspec.Struct, frozen=True):
    """What a job that starts is to run.  `programs` are names or paths, and `path` is its PATH."""

    directory: str
    programs: tuple[str, ...] = ()
    path: str = os.defpath


def home_directory(uid: int) -> str:
    """Return a user's home directory, or / if there is none."""
    try:
        return os.path.normpath(pwd.getpwuid(uid).pw_dir)
    except KeyError:
        return os.path.normpath(os.environ.get("HOME") or "/") if uid == os.geteuid() else "/"


def disks(own_paths: tuple[str, ...], for_root: bool) -> Disks:
    """Describe this machine, without touching any file system but those of /, /run and /run/lock."""
    mounts = {one.point: one for one in procfs.mounts() if _counts(one)}
    nearest = sorted(mounts.values(), key=lambda one: (one.point.count("/"), one.point))[:MOST_MOUNTS]
    with os.scandir("/") as entries:
        named = sorted((one for one in entries if one.name.isprintable()), key=lambda one: one.name)[:MOST_TOPS]
        tops = {one.path: _kind(one, one.path in mounts, for_root) for one in named}
    found = Disks(
        boot=procfs.boot_id(),
        architecture=os.uname().machine,
        packages=_packages(),
        tops=tops,
        mounts=tuple(Disk(one.point, one.kind, _export(one), "ro" in one.options) for one in nearest),
        own_paths=tuple(os.path.normpath(path) for path in own_paths),
        locks=run_places.identity(run_places.LOCKS),
        users=run_places.identity(run_places.USERS),
    )
    numbers = [(one.id, one.device, os.fsencode(one.root)) for one in nearest]
    return replace(found, stamp=_digest(msgspec.msgpack.encode((found, numbers))), kernel_mark=kernel_mark.own())


def _counts(mount: procfs.Mount) -> bool:
    if mount.point == "/":
        return True
    plain = mount.point.isprintable() and len(mount.point) <= LONGEST_PATH
    of_container = mount.kind == "nsfs" or (mount.kind in _IMAGES and is_within(mount.point, *_OF_CONTAINERS))
    return plain and not of_container and not is_within(mount.point, *KERNEL)


def _export(mount: procfs.Mount) -> str:
    servers = [option for option in mount.super_options if option.startswith("addr=")]
    if not servers or not mount.kind.startswith("nfs") or not _LOCAL_LOCKS.isdisjoint(mount.super_options):
        return ""
    return ascii((servers[0], mount.source.partition(":/")[2], mount.root))[: 2 * LONGEST_PATH]


def _kind(entry: os.DirEntry[str], mounted: bool, for_root: bool) -> str:
    if mounted or entry.path in KERNEL:
        return DIRECTORY
    with contextlib.suppress(OSError):
        if entry.is_symlink():
            return f"->{os.readlink(entry.path)!a}"[:LONGEST_PATH]
        if not entry.is_dir():
            return FILE
        info = entry.stat()
        if not (for_root or info.st_uid or info.st_mode & 0o022):
            if not info.st_mode & 0o011:
                return UNUSED
            with os.scandir(entry.path) as inside:
                return DIRECTORY if any(inside) else UNUSED
    return DIRECTORY


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:32]


def _packages() -> str:
    for database in (_DPKG, _APK, _PACMAN, *_RPM):
        with contextlib.suppress(OSError, subprocess.SubprocessError):
            if (info := os.stat(database)).st_size:
                return _listed(database, info.st_mtime_ns)
    return ""


@functools.lru_cache(maxsize=1)
def _listed(database: str, _changed_ns: int) -> str:
    if database == _PACMAN:
        lines = os.listdir(os.fsencode(database))
    elif database in _RPM:
        lines = sorted(subprocess.run(["rpm", "-qa"], capture_output=True, timeout=_RPM_S, check=True).stdout.split())
    else:
        records = (record.splitlines() for record in Path(database).read_bytes().split(b"\n\n"))
        lines = [b" ".join(line for line in record if line.startswith(_OF_A_PACKAGE)) for record in records]
    return _digest(b"\n".join(sorted(lines)))


def marks(question: AskMarks) -> Marks:
    """Look paths up, each in a thread of its own."""
    found = dict.fromkeys(question.paths, Mark())

    def look(path: str) -> None:
        try:
            if os.path.realpath(path) != path:
                raise FileNotFoundError
            inside = f"{path}/." if os.path.isdir(path) else path  # an automounter mounts only for a look inside
            syscalls.revalidate(inside)
            try:
                info = os.stat(inside)
            except PermissionError:
                info = os.stat(path)
            locked = stat.S_ISREG(info.st_mode) and witnesses.is_locked(path)
            found[path] = Mark(info.st_dev, info.st_ino, info.st_ctime_ns, stat.S_ISDIR(info.st_mode), locked)
        except OSError, ValueError:
            del found[path]

    threads = [threading.Thread(target=look, args=(path,), daemon=True) for path in found]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + _LOOK_S
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    return Marks(found.copy())


def work_of(command: Command) -> Work:
    """Find the files that a command starts from."""
    directory = os.path.realpath(command.directory)
    path = os.pathsep.join(os.path.join(directory, one) for one in command.path.split(os.pathsep))
    found = [_files_of(name, directory, path) for name in command.programs if "\0" not in name]
    programs = tuple(dict.fromkeys(file for files in found for file in files))
    return Work(
        directory,
        named=tuple(file for file in programs if is_within(file, *TEMPORARY))[:_MOST_NAMED],
        programs=tuple(file for file in programs if is_within(file, *LOCAL))[:_MOST_NAMED],
        home_lacks_program=not all(found),
        kept=TEMPORARY,
        data=in_use.data_directories(os.geteuid()),
    )


def _files_of(name: str, directory: str, path: str) -> tuple[str, ...]:
    """Return a program's file, what that links to, and the same for its interpreter; nothing if it is missing."""
    files: list[str] = []
    for _ in ("program", "interpreter"):
        if not (file := shutil.which(os.path.join(directory, name) if "/" in name else name, path=path)):
            break
        files += os.path.normpath(file), os.path.realpath(file)
        try:
            with open(os.open(file, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb", buffering=0) as opened:
                head = (opened.read(256) or b"").partition(b"\n")[0]
        except OSError:
            break
        if not head.startswith(b"#!") or b"\0" in head or not (words := os.fsdecode(head[2:]).split()):
            break
        name = words[1] if os.path.basename(words[0]) == "env" and len(words) > 1 else words[0]
    return tuple(files)


def lacks(programs: tuple[str, ...]) -> bool:
    """Return whether one of these files of the system is missing here."""
    return not all(os.path.exists(path) for path in programs if is_within(os.path.normpath(path), *LOCAL))
