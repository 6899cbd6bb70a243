"""Checksums a job's files in a separate process that runs as the job's owner; started by `checksums.py`.

It runs through `standalone.py`. One JSON line in: {"root", "paths", "account",
"max_bytes"}; one out: {"files": [[path, size, mode, digest]...]} or {"failed": [path, text]}.

`root` is /proc/PID/root: a job in a pod sees mounts that nobody else sees. No component of a path may be a symbolic
link (the kernel reports resolved paths), so nothing outside of that root can be named.
"""

from __future__ import annotations

import functools
import hashlib
import json
import os
import stat
import sys

from omcore.common.credentials import become
from omcore.files.regular_files import Unfit, open_below
from omcore.host.linux import procfs

DIGEST_BYTES, PERSON = 28, b"omview-file"
_CHUNK = 1 << 20
_leased = functools.cache(procfs.leased)


def summed(root: str, path: str, room: int) -> tuple[str, int, int, str]:
    """Return path, size, permission bits and digest of one file. Raises Unfit."""
    if ".." in path.split("/") or not path.startswith("/"):
        raise Unfit(path, "is not an absolute path")
    try:
        directory = os.open(root, os.O_PATH | os.O_DIRECTORY)
        try:
            fd = open_below(directory, path, _leased())
        finally:
            os.close(directory)
    except OSError as error:
        raise Unfit(path, f"cannot be read: {error.strerror}") from None
    with open(fd, "rb", buffering=0) as file:
        info = os.fstat(fd)
        if not stat.S_ISREG(info.st_mode):
            raise Unfit(path, "is not a regular file")
        if stat.S_IMODE(info.st_mode) & ~0o777:
            raise Unfit(path, "is a setuid program")
        if info.st_size > room:
            raise Unfit(path, "exceeds the size limit for shipped files")
        digest = hashlib.blake2b(digest_size=DIGEST_BYTES, person=PERSON)
        done = 0
        while data := file.read(_CHUNK):
            digest.update(data)
            done += len(data)
        if done != info.st_size:
            raise Unfit(path, "changes while it is read")
    return path, done, stat.S_IMODE(info.st_mode), digest.hexdigest()


def main() -> None:
    """Read a checksum task from stdin, and print the result."""
    task = json.loads(sys.stdin.readline())
    if task["account"]:
        become(*task["account"])
    room, files = task["max_bytes"], []
    try:
        for path in task["paths"]:
            files.append(summed(task["root"], path, room))
            room -= files[-1][1]
    except Unfit as unfit:
        print(json.dumps({"failed": [unfit.path, unfit.text]}))
    else:
        print(json.dumps({"files": files}))
