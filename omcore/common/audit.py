"""The audit log: one JSON object per line in `audit.log` (mode 0600), in at most five files of 10 MB.

Written by the engine, read by its owner.  Keys, tokens, environments and other people's command lines never get here:
callers give names, fingerprints, job ids and signal numbers.  A full disk stops the log, not the engine.

A flood of lines cannot rotate other lines away.  Each source (a user, a node, a kind of event) has a byte quota in
`audit.log`; the rest of its lines go to files of its own in `audit.d`.  Changes of permissions are kept there a
second time, in files that hold nothing else.
"""

from __future__ import annotations

import contextlib
import heapq
import json
import logging
import os
import stat
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from omcore.common.file_server import deferred
from omcore.common.text import clean
from omcore.common.writing import write_all

AUDIT = "audit.log"
MAX_BYTES = 10 * 1024 * 1024
FILES = 5
APART = "audit.d"
RIGHTS = "rights.log"
ALLOWANCE_BYTES, ALLOWANCE_PER_S = 256 * 1024, 1.0
"""At this pace one source needs more than a year to replace `audit.log`."""
SMALLER = 10  # a source's own files are smaller by this factor
CHANGES_RIGHTS = frozenset((
    "accepted", "expired", "forgotten", "frozen", "invitations revoked", "invited", "joined", "key exported",
    "key made", "key shared", "key taken", "left", "node key ended", "node key rotated", "renewed", "renumbered",
    "rights", "rotated", "turn over",
))  # fmt: skip
OFTEN_S = 1.0
"""Minimum interval between two lines that a non-member can cause."""

Value = str | int | float | bool | None

log = logging.getLogger(__name__)


class Audit:
    """Writes the audit log.  `clock` returns wall-clock seconds."""

    def __init__(
        self, state: Path, clock: Callable[[], float] = time.time, max_bytes: int = MAX_BYTES, files: int = FILES
    ) -> None:
        self._path = state / AUDIT
        self._clock = clock
        self._max_bytes = max_bytes
        self._files = files
        self._broken = False
        self._last: dict[str, float] = {}
        self._left_out: dict[str, int] = {}
        self._used: dict[str, tuple[float, float]] = {}  # bytes of each source's allowance, and when they were counted

    def note(self, event: str, **fields: Value) -> None:
        """Write one audit line with the time, the event and the fields; strings are sanitised."""
        self.note_of(event.replace(" ", "-"), event, **fields)

    def note_of(self, source: str, event: str, /, **fields: Value) -> None:
        """Write an audit line, charged to the quota of `source` (a user, node or event, as a file name; "": none)."""
        line: dict[str, Value] = {"time": round(self._clock(), 3), "event": event}
        line.update((name, clean(value, 400) if isinstance(value, str) else value) for name, value in fields.items())
        data = json.dumps(line).encode() + b"\n"
        self._write(source, event, data)

    @deferred
    def _write(self, source: str, event: str, data: bytes) -> None:
        try:
            if event in CHANGES_RIGHTS:
                self._append(self._path, data, self._max_bytes)
                self._append(self._separate_file(RIGHTS), data, self._max_bytes)
            elif not source or self._allowed(source, len(data)):
                self._append(self._path, data, self._max_bytes)
            else:
                self._append(self._separate_file(f"{source}.log"), data, self._max_bytes // SMALLER)
            self._broken = False
        except OSError as error:
            if not self._broken:  # once, or a full disk fills the engine's log as well
                log.error("audit not written error=%s", error)
            self._broken = True

    def note_seldom(self, event: str, **fields: Value) -> None:
        """Log an event that non-members can cause, at most once a second and with a count of the omitted lines."""
        now = self._clock()
        if 0.0 <= now - self._last.get(event, float("-inf")) < OFTEN_S:
            self._left_out[event] = self._left_out.get(event, 0) + 1
            return
        self._last[event] = now
        left_out = self._left_out.pop(event, 0)
        self.note(event, **fields, **({"left_out": left_out} if left_out else {}))

    def _allowed(self, source: str, size: int) -> bool:
        now = self._clock()
        used, at = self._used.get(source, (0.0, now))
        used = max(0.0, used - max(0.0, now - at) * ALLOWANCE_PER_S) + size
        if used <= ALLOWANCE_BYTES:
            self._used[source] = (used, now)
        return used <= ALLOWANCE_BYTES

    def _separate_file(self, name: str) -> Path:
        folder = self._path.with_name(APART)
        folder.mkdir(mode=0o700, exist_ok=True)
        return folder / name

    def _append(self, path: Path, data: bytes, max_bytes: int) -> None:
        fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        try:
            what = os.fstat(fd)
            if stat.S_IMODE(what.st_mode) & 0o077:
                os.fchmod(fd, 0o600)
            write_all(fd, data)
        finally:
            os.close(fd)
        if what.st_size + len(data) >= max_bytes:
            self._rotate(path)

    def _rotate(self, path: Path) -> None:
        for number in range(self._files - 1, 0, -1):
            source = _numbered(path, number - 1)
            with contextlib.suppress(FileNotFoundError):
                os.replace(source, _numbered(path, number))


def _numbered(path: Path, number: int) -> Path:
    return path.with_name(f"{path.name}.{number}") if number else path


def read_audit(state: Path, files: int = FILES) -> Iterator[dict[str, Value]]:
    """Return all lines of the audit log, oldest first, skipping malformed ones."""
    shared = list(_read(state / AUDIT, files))
    there = {json.dumps(line) for line in shared if line["event"] in CHANGES_RIGHTS}
    older = (line for line in read_rights(state) if json.dumps(line) not in there)
    names = {path.name.partition(".")[0] + ".log" for path in (state / APART).glob("*.log*")} - {RIGHTS}
    return heapq.merge(older, shared, *(_read(state / APART / name, files) for name in sorted(names)), key=_time)


def read_rights(state: Path) -> Iterator[dict[str, Value]]:
    """Return the audit lines that record changes of permissions, oldest first."""
    return _read(state / APART / RIGHTS, FILES)


def _time(line: dict[str, Value]) -> float:
    at = line.get("time")
    return at if isinstance(at, int | float) else 0.0


def _read(path: Path, files: int) -> Iterator[dict[str, Value]]:
    for number in range(files - 1, -1, -1):
        try:
            with open(_numbered(path, number), "rb") as file:
                for line in file:
                    with contextlib.suppress(ValueError):
                        found = json.loads(line)
                        if isinstance(found, dict) and isinstance(found.get("event"), str):
                            yield found
        except OSError:
            continue
