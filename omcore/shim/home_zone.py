"""Gives a pod that has its node's /etc the time zone of the job's home.

The C library reads the file /etc/localtime, but Java and Node take the zone's name from the target of that link.  So a
link is mounted on it, which leads to home's rules under their name.  TZ would show in the job's environment, and could
not be given to a program that runs already.
"""

from __future__ import annotations

import os

from omcore.host.linux import syscalls
from omcore.shim.file_mounts import cover_directory, read_only

_LOCAL_TIME, _NAME_FILE = "/etc/localtime", "/etc/timezone"
_PLACE = "/run/omview/zone"


def give(name: str, rules: bytes) -> list[str]:
    """Mount the zone, whose `name` may be unknown, and return the mount points; raises OSError."""
    usual = os.umask(0o022)
    try:
        return _mount_all(_lay_out(name, rules))
    finally:
        os.umask(usual)


def _lay_out(name: str, rules: bytes) -> dict[str, str]:
    """Make the files, and return them by the paths that they are to cover."""
    os.makedirs(_PLACE)
    # On a file system of their own they are not among the job's files in /run, which move with it.
    syscalls.mount("omview-zone", _PLACE, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, "mode=755")
    local_time, name_file = f"{_PLACE}/localtime", f"{_PLACE}/timezone"
    if name:
        os.makedirs(os.path.dirname(named := f"{_PLACE}/zoneinfo/{name}"))
        os.symlink(named, local_time)
    with open(local_time, "wb") as file:
        file.write(rules)
    with open(name_file, "wb") as file:
        file.write(f"{name}\n".encode() if name else b"")
    read_only(_PLACE)
    return {_LOCAL_TIME: local_time, _NAME_FILE: name_file}


def _mount_all(sources: dict[str, str]) -> list[str]:
    points = []
    if not os.path.lexists(_LOCAL_TIME):  # as in a container, which then has UTC
        cover_directory("/etc", set())
        os.mknod(_LOCAL_TIME)
        read_only("/etc")
        points.append("/etc")
    for target in filter(os.path.lexists, sources):
        mount = syscalls.copy_mounts(sources[target], follows=False)
        try:
            syscalls.attach_mounts(mount, target)
        finally:
            os.close(mount)
        points.append(target)
    return points
