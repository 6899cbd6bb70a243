"""Finds the files that a destination lacks, and which can be shipped.  Blocking; runs as the job's owner."""

from __future__ import annotations

import stat

import msgspec

from omcore.common.text import clean
from omcore.preflight.needs import NeededFile, Needs, differs, same_file, same_time, summed, unchecked
from omcore.preflight.obstacles import WRITTEN
from omcore.types import Check

COMPARED_BYTES = 64 * 2**20
"""Larger files without a build-id are compared by size alone, as they are without `--files ship`."""
_SHARE = "A copy of the file would diverge. Let it work on home's files: omview migrate --files home"


class Lacking(msgspec.Struct, frozen=True):
    """What a destination lacks: `paths` to ship unless their content is already here, and `checks` for the user."""

    paths: tuple[str, ...] = ()
    checks: tuple[Check, ...] = ()


def find_lacking(needs: Needs) -> Lacking:
    """Compare a job's files with this machine's.  Of those that differ, only read-only ones can be shipped."""
    paths: list[str] = []
    checks: list[Check] = []
    for file in needs.files:
        check = differs(file)
        if _is_written(file):
            if check is not None or not same_file(file):
                text = f"{clean(file.path, 200)} is open for writing, and is not the same file here"
                checks.append(Check.refusal(WRITTEN, text, _SHARE))
        elif check is None:
            if _doubtful(file):
                paths.append(file.path)
        elif file.size >= 0 and stat.S_ISREG(file.mode):
            paths.append(file.path)
        else:
            checks.append(
                Check(
                    False,
                    check.fatal,
                    check.code,
                    check.text,
                    "Only files can be taken along. Let it work on home's files: omview migrate --files home",
                )
            )
    return Lacking(tuple(paths), summed("file", (*checks, *unchecked(needs))))


def _doubtful(file: NeededFile) -> bool:
    """Return whether a file matches only by size, which CRIU accepts, and is small enough to compare by content."""
    plain = stat.S_ISREG(file.mode) and not file.build_id
    return plain and 0 < file.size <= COMPARED_BYTES and not same_time(file)


def _is_written(file: NeededFile) -> bool:
    return file.inode != 0
