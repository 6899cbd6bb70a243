"""Judges what a job holds already by the rules for its calls on another node: see `shim/trapped/home_rules.py`."""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Iterable, Iterator

import msgspec

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.common.text import clean
from omcore.host.linux import file_calls, procfs
from omcore.preflight.job_facts import Findings, Holding
from omcore.preflight.obstacles import MAPPING_AWAY
from omcore.preflight.table import Fate, row_of
from omcore.types import Check, PlaceTable

_WATCH, _LOCK = "watch_away", "directory_lock"
_MOST = 16


class Meeting(msgspec.Struct, frozen=True):
    """Something by which a job meets other programs only on one kernel.  `key` is the code of its check."""

    key: str
    owner: str
    path: str
    on_network: bool


def meetings_of(findings: Findings) -> tuple[Meeting, ...]:
    """Return a job's meetings, one of each kind for each directory of the first two levels.  Blocking."""
    directories = {file.path for file in findings.files if stat.S_ISDIR(file.mode)}
    held = [(_LOCK, lock) for lock in findings.locks if lock.thing in directories]
    watchers = list(findings.holds.get("fd inotify", ()))
    held += [(_WATCH, Holding(watchers[0].owner, path)) for path in findings.watched if path]
    held += [
        (MAPPING_AWAY, mapping) for mapping in findings.written_mappings if _may_be_shared(findings, mapping.thing)
    ]
    if not held:
        return ()
    network = NetworkMounts()
    samples = {(key, *one.thing.split("/")[:3]): (key, one) for key, one in held}
    return tuple(
        Meeting(key, clean(one.owner, 40), clean(one.thing, 300), bool(network.kind_at(one.thing)))
        for key, one in list(samples.values())[:_MOST]
    )


def _may_be_shared(findings: Findings, path: str) -> bool:
    """Return whether a mapped file is locked, or older than the job.  Nothing tells who has created it."""
    if path.endswith("-shm"):  # SQLite's locks keep other machines out
        return False
    with contextlib.suppress(OSError):  # the job has ended, or has removed the file
        start_s = procfs.stat(findings.root_pid).start / os.sysconf("SC_CLK_TCK")
        age_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME) - int(start_s * 1e9)
        birth_ns = file_calls.status(-1, os.fsencode(f"/proc/{findings.root_pid}/root{path}")).birth
        return birth_ns < time.time_ns() - age_ns or path in findings.record_locks
    return False


def checks_on_leaving(meetings: Iterable[Meeting], table: PlaceTable | None) -> Iterator[Check]:
    """Yield what speaks against leaving home for a node on which the job has this table."""
    for one in meetings:
        if not (one.on_network or (table is not None and table.is_at_home(one.path))):
            continue
        if one.key == MAPPING_AWAY:
            text = f"{one.owner} has mapped {one.path}, and is lost if another machine changes the same bytes"
            yield Check.warning(MAPPING_AWAY, text, "Leave it at home if another program uses that file.")
        else:
            row = row_of(one.key)
            text = row.text.format(owner=one.owner, thing=one.path)
            yield Check(False, row.fate is Fate.REFUSED, row.code, text, row.hint, loss=row.fate is Fate.LOST)
