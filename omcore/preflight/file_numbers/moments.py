"""Finds the moments at which any program may be about to compare device numbers.  Blocking.

Every move to or from a view of home's files changes them, so there weaker signs count than in `compared_numbers.py`:

    an open directory  `shutil.rmtree` and `git clone` compare each entry with what they make or open next
    a call of stat()   its result is compared with that of the next one, as in `test -ef` and `os.path.samefile`

SQLite counts everywhere.  It orders the connections of one process by these numbers.  So one that is opened after a
move does not exclude an earlier one, and closing it releases the other's locks.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator

from omcore.capture.temp_files.home_search import place_of
from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import NATIVE
from omcore.preflight.file_numbers.compared_numbers import held_files
from omcore.preflight.job_facts import ComparedFile

_VIEW = "omview-home"  # the source of its mounts
_STAT_CALLS = {b"%d" % NATIVE[name] for name in ("stat", "lstat", "fstat", "newfstatat", "statx") if name in NATIVE}


def is_in_stat(pid: int) -> bool:
    """Return whether a thread waits in a call of the stat() family, or was stopped as that returned."""
    with contextlib.suppress(OSError):  # it has ended, or may not be traced
        for thread in procfs.threads(pid):
            with contextlib.suppress(OSError):
                if procfs.read(pid, f"task/{thread}/syscall").partition(b" ")[0] in _STAT_CALLS:
                    return True
    return False


def momentary_files(pids: Iterable[int], databases: Iterable[str], worker: bool = False) -> list[ComparedFile]:
    """Return the files whose numbers these processes may have in hand.  Never raises."""
    found: list[ComparedFile] = []
    lasting = {path for path in databases if not place_of(path)}  # a copy of the others is refused
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended, or may not be read
            found += _of_process(pid, lasting, worker)
    return found


def _of_process(pid: int, databases: set[str], worker: bool) -> Iterator[ComparedFile]:
    files = [(one.path, one.info) for one in held_files(pid) if stat.S_ISDIR(one.info.st_mode) or one.path in databases]
    if is_in_stat(pid):  # its directory stands for the file
        files.append((os.readlink(f"/proc/{pid}/cwd"), os.stat(f"/proc/{pid}/cwd")))
    if not files:
        return
    owner = f"{clean(procfs.stat(pid).name, 40)} {pid}"
    views = [mount for mount in procfs.mounts(pid) if mount.source == _VIEW]
    for path, info in files:
        passing, in_view = stat.S_ISDIR(info.st_mode), procfs.mount_of(info.st_dev, views) is not None
        yield ComparedFile(owner, path, info.st_dev, info.st_ino, passing, faint=(passing or worker) and not in_view)
