"""omview's private CRIU: a small file system in a directory of this user, run by its own dynamic loader.

This module knows its layout and versions, and replaces it safely.  `omcore.setup.local.criu` fetches it.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from omcore.common.stored import replace_file
from omcore.errors import OmError

MINIMUM = (4, 2)  # older ones cannot dump sockets on current kernels
NEWEST_TESTED = (4, 2, 1)  # omview reads and edits CRIU's images, and any release may change them
BY_HAND = "install CRIU 4.2 or newer yourself and set OMVIEW_CRIU to its path"
WANTED_S = 7 * 86400.0  # then the user has evidently found another way
Say = Callable[[str], None]


class NoCriu(OmError):
    """CRIU could not be installed; the hint says what to do about it."""

    title = "No CRIU"


def dotted(version: tuple[int, ...]) -> str:
    """Format a version: (4, 2, 1) becomes "4.2.1"."""
    return ".".join(map(str, version))


def untested(version: tuple[int, ...]) -> str:
    """Return a warning if this CRIU is newer than any that omview was tested with, else ""."""
    if version <= NEWEST_TESTED:
        return ""
    return f"CRIU {dotted(version)} is newer than {dotted(NEWEST_TESTED)}, the newest that this omview was tested with"


def note_wanted(prefix: Path, wanted: tuple[int, ...]) -> None:
    """Leave word for `omview doctor --fix` that a job was refused because it needs this CRIU or a newer one."""
    with suppress(OSError):
        prefix.parent.mkdir(parents=True, exist_ok=True)
        replace_file(prefix.with_suffix(".wanted"), dotted(wanted).encode(), sync=False, mode=0o644)


def noted_wanted(prefix: Path) -> tuple[int, ...]:
    """Return the version of the last `note_wanted`; () if there was none lately."""
    note = prefix.with_suffix(".wanted")
    try:
        return tuple(map(int, note.read_text().split("."))) if time.time() - note.stat().st_mtime < WANTED_S else ()
    except OSError, ValueError:
        return ()


def prefix_command(prefix: Path, name: str = "usr/sbin/criu") -> tuple[str, ...]:
    """Return the command that runs a program installed in `prefix` with the libc there; () if either is missing."""
    root = prefix / "root"
    program = root / name
    libraries = sorted(root.glob("usr/lib/*/libc.so.6"))
    if not program.is_file() or not libraries:
        return ()
    folder = libraries[0].parent
    loaders = sorted(folder.glob("ld-linux*.so.*")) + sorted(root.glob("usr/lib*/ld-linux*.so.*"))
    if not loaders:
        return ()
    return (str(loaders[0]), "--library-path", str(folder), str(program))


def prefix_version(prefix: Path) -> tuple[int, ...]:
    """Return the version of the CRIU under this prefix, (4, 2, 1); () when there is none that runs."""
    return version(prefix_command(prefix))


def version(command: tuple[str, ...]) -> tuple[int, ...]:
    """Return the version that `criu --version` prints; () if it does not run."""
    if not command:
        return ()
    try:
        done = subprocess.run([*command, "--version"], capture_output=True, text=True, timeout=20, check=False)
    except OSError, subprocess.TimeoutExpired:
        return ()
    found = re.search(r"^Version: (\d+(?:\.\d+)*)", done.stdout, re.MULTILINE)
    return tuple(int(part) for part in found[1].split(".")) if found and done.returncode == 0 else ()


@contextmanager
def workshop(target: Path) -> Iterator[Path]:
    """Yield a scratch directory beside the target, under a lock; remove the leftovers of killed callers.

    Raises NoCriu if the target is the CRIU of another architecture that shares this home directory.
    """
    target.parent.mkdir(parents=True, exist_ok=True)
    with open(target.parent / ".criu.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for left in target.parent.glob(".criu-*"):
            shutil.rmtree(left, ignore_errors=True)
        kinds = _kind(target / "root/usr/sbin/criu"), _kind(Path(sys.executable))
        if all(kinds) and kinds[0] != kinds[1]:
            raise NoCriu(f"{target} is for machines of another architecture, which have the same home", BY_HAND)
        with tempfile.TemporaryDirectory(prefix=".criu-", dir=target.parent) as scratch:
            yield Path(scratch)


def settle(scratch: Path, target: Path) -> None:
    """Replace the CRIU installation at `target` with the new one, `criu` in the scratch directory.

    One that worked stays as TARGET-VERSION: pods that have mounted it could not dump their jobs without its files.
    """
    for folder, _, _ in os.walk(scratch / "criu"):
        os.chmod(folder, 0o755)  # regardless of umask: all users of a system engine run it
    before = prefix_version(target)
    if before >= MINIMUM:
        aside = target.with_name(f"{target.name}-{dotted(before)}")
        shutil.rmtree(aside, ignore_errors=True)
        target.rename(aside)
    elif target.exists():
        target.rename(scratch / "old")  # goes with the scratch directory
    (scratch / "criu").rename(target)


def _kind(program: Path) -> bytes:
    """Return the ELF class, byte order and machine of a program; b"" if the file is no program."""
    try:
        with open(program, "rb") as file:
            head = file.read(20)
    except OSError:
        return b""
    return head[4:6] + head[18:] if head.startswith(b"\x7fELF") else b""
