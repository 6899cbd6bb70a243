"""The files of /etc by which a job looks up hosts, users and groups on its node, also if the rest of /etc is home's."""

from __future__ import annotations

import contextlib
import grp
import os
import pwd
from pathlib import Path

from omcore.types import Account

_NAMES = ("resolv.conf", "hosts", "hostname", "machine-id", "nsswitch.conf", "passwd", "group")


def node_names(owner: Account | None) -> dict[str, bytes]:
    """Return these files by path, with the owner's entries added: home's system may lack a module such as sssd's."""
    files = {}
    for name in _NAMES:
        with contextlib.suppress(OSError):
            files[f"/etc/{name}"] = Path("/etc", name).read_bytes()
    with contextlib.suppress(KeyError):
        user = pwd.getpwuid(owner.uid if owner else os.geteuid())
        _add(files, "/etc/passwd", user.pw_name, (user.pw_uid, user.pw_gid, user.pw_gecos, user.pw_dir, user.pw_shell))
    for gid in sorted({owner.gid, *owner.groups} if owner else {os.getegid(), *os.getgroups()}):
        with contextlib.suppress(KeyError):
            group = grp.getgrgid(gid)
            _add(files, "/etc/group", group.gr_name, (gid, ",".join(group.gr_mem)))
    return files


def _add(files: dict[str, bytes], path: str, name: str, fields: tuple[object, ...]) -> None:
    lines = files.get(path, b"").splitlines()
    if not any(line.startswith(os.fsencode(f"{name}:")) for line in lines):
        files[path] = b"\n".join((*lines, os.fsencode(":".join(map(str, (name, "x", *fields)))), b""))
