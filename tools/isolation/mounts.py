"""Replaces the directories in which the programs of a machine meet, and keeps visible what the tests run from."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

from omcore.host.linux import syscalls
from tests.support import covering

OUTDATED_VARIABLES = ("TMPDIR", "XDG_RUNTIME_DIR")
"""They name directories that are hidden now, or that other runs use too."""

_ON_DISK = ("/tmp", "/var/tmp")
"""These stay on the machine's kind of file system, which omview tells apart from a tmpfs."""
_IN_MEMORY = {"/dev/shm": "mode=1777", "/run": "mode=755"}
_NAME_SERVICES = ("/etc/resolv.conf", "/run/nscd", "/run/nslcd", "/run/systemd/resolve", "/run/systemd/userdb")
"""Without these, the C library may find no host and no account."""


@contextlib.contextmanager
def empty_directories() -> Iterator[dict[str, str]]:
    """Make an empty directory for each place on a disk, and delete it afterwards.

    Leave this outside of the mount namespace.  Inside, the clone may be mounted below one of them.
    """
    with contextlib.ExitStack() as stack:
        directories = {}
        for place in _ON_DISK:
            # A job that saves the machine's /tmp leaves names with this prefix alone.
            private = stack.enter_context(tempfile.TemporaryDirectory(prefix="omview-test-", dir=place))
            directories[place] = f"{private}/empty"
            _make_directory(directories[place], 0o1777)
        yield directories


def replace_shared_places(directories: dict[str, str]) -> None:
    """Mount the `empty_directories`, and a new /dev/shm, /run and /proc.  The caller has new namespaces."""
    syscalls.mount("", "/", flags=syscalls.MS_REC | syscalls.MS_SLAVE)
    cwd = os.getcwd()
    kept = {path: syscalls.copy_mounts(str(path)) for path in _needed_below([*_ON_DISK, *_IN_MEMORY])}
    files = {path for path in kept if path.is_file()}
    for place, directory in directories.items():
        syscalls.mount(directory, place, flags=syscalls.MS_BIND)
    for place, options in _IN_MEMORY.items():
        syscalls.mount("tmpfs", place, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, options)
    syscalls.mount("proc", "/proc", "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
    _make_directory("/run/lock", 0o1777)
    _make_directory("/run/user", 0o755)
    if os.geteuid() != 0:  # without it, an engine's sockets would be in the home directory, which all runs share
        _make_directory(f"/run/user/{os.geteuid()}", 0o700)
        _hide_terminal_group()
    for path, copy in kept.items():
        _make_mount_point(path, is_file=path in files)
        syscalls.attach_mounts(copy, str(path))
        os.close(copy)
    os.chdir(cwd)


def _hide_terminal_group() -> None:
    """Take the group tty out of /etc/group.  The user namespace lacks it, so sshd could not give a terminal to it."""
    lines = Path("/etc/group").read_bytes().splitlines(keepends=True)
    Path("/run/group").write_bytes(b"".join(line for line in lines if not line.startswith(b"tty:")))
    syscalls.mount("/run/group", "/etc/group", flags=syscalls.MS_BIND)


def _needed_below(places: list[str]) -> list[Path]:
    """Return what the tests need and these places would hide.  Parents come before their children."""
    programs = [*os.get_exec_path(), os.environ.get("OMVIEW_CRIU", "")]
    wanted: list[str | Path] = [*covering.needed(), Path.home(), Path.cwd(), *programs, *_NAME_SERVICES]
    existing = {Path(path).resolve() for path in wanted if os.path.exists(path)}
    hiding = {Path(place).resolve() for place in places}
    return sorted(path for path in existing if hiding.intersection(path.parents))


def _make_mount_point(path: Path, is_file: bool) -> None:
    for parent in reversed(path.parents):
        if not parent.exists():
            _make_directory(parent, 0o755)
    if path.exists():
        return
    if is_file:
        path.touch()
    else:
        path.mkdir()


def _make_directory(path: str | Path, mode: int) -> None:
    os.mkdir(path)
    os.chmod(path, mode)  # whatever the umask
