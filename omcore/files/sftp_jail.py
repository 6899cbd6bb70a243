"""Runs `sftp-server` in a mount namespace that hides what guests may not see; started by `home_worker.py`.

Run with `python -I -S`.  OMVIEW_HIDE lists the paths that appear empty, and OMVIEW_SFTP is the server's command line.
For an ordinary user it creates a user namespace with the same uid, which grants no further access.
"""

from __future__ import annotations

import ctypes
import json
import os
import stat
import sys

_NEWNS, _NEWUSER = 0x00020000, 0x10000000
_RDONLY, _NOSUID, _NODEV, _NOEXEC, _BIND, _REC, _SLAVE = 1, 2, 4, 8, 0x1000, 0x4000, 0x80000
_OWN = ("/sys", "/dev", "/run", "/proc")  # a pod has its own of these; /proc is needed until the end

_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int, what: str) -> None:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), what)


def _mount(source: str, target: str, kind: str, flags: int, data: str) -> None:
    args = [text.encode() if text else None for text in (source, target, kind, data)]
    _check(_libc.mount(args[0], args[1], args[2], ctypes.c_ulong(flags), args[3]), target)


def hide(paths: list[str]) -> None:
    """Mount an empty directory or /dev/null over each path; raises OSError."""
    uid, gid = os.getuid(), os.getgid()
    if uid:
        _check(_libc.unshare(_NEWUSER), "unshare")
        for name, text in (("setgroups", "deny"), ("uid_map", f"{uid} {uid} 1"), ("gid_map", f"{gid} {gid} 1")):
            with open(f"/proc/self/{name}", "w", encoding="ascii") as file:
                file.write(text)
    _check(_libc.unshare(_NEWNS), "unshare")
    _mount("none", "/", "", _REC | _SLAVE, "")  # what the automounter mounts later must arrive here
    found = {}
    for path in paths:
        try:
            fd = os.open(path, os.O_PATH | os.O_CLOEXEC)
        except OSError:
            continue  # there is none
        found[fd] = stat.S_ISDIR(os.fstat(fd).st_mode)
    null = os.open("/dev/null", os.O_PATH | os.O_CLOEXEC)
    for fd, directory in found.items():
        if directory:
            flags = _RDONLY | _NOSUID | _NODEV | _NOEXEC
            _mount("omview-mask", f"/proc/self/fd/{fd}", "tmpfs", flags, "size=4k,mode=555")
        else:
            _mount(f"/proc/self/fd/{null}", f"/proc/self/fd/{fd}", "", _BIND, "")
    for path in _OWN:
        _mount("omview-mask", path, "tmpfs", _NOSUID | _NODEV | _NOEXEC, "size=4k,mode=555")
        if path == "/dev":  # sftp-server cannot do without
            os.close(os.open("/dev/null", os.O_WRONLY | os.O_CREAT | os.O_EXCL))
            _mount(f"/proc/self/fd/{null}", "/dev/null", "", _BIND, "")


def main() -> None:
    """Hide the private paths, set no_new_privs, and execute sftp-server."""
    command = json.loads(os.environ["OMVIEW_SFTP"])
    hide(json.loads(os.environ["OMVIEW_HIDE"]))
    _check(_libc.prctl(38, ctypes.c_ulong(1), 0, 0, 0), "no_new_privs")
    os.execve(command[0], command, {"HOME": "/", "LC_ALL": "C"})


if __name__ == "__main__":
    try:
        main()
    except OSError as error:
        sys.exit(f"{error.filename}: {error.strerror}")
