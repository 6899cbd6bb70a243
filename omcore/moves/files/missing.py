"""What of a job's needs a destination lacks, and what of that can be taken along. Blocking, as the job's owner."""

from __future__ import annotations

import stat

import msgspec

from omcore.common.text import clean
from omcore.moves.preflight.needs import NeededFile, Needs, differs, same_file, same_time, summed, unchecked
from omcore.types import Check

COMPARED_BYTES = 64 * 2**20
"""Larger files without a build-id are taken for the same by their size, as without `ship`."""
_SHARE = "What is written to must not exist twice. Let it work on home's files: omview migrate --files home"


class Lacking(msgspec.Struct, frozen=True):
    """`paths`: must come along, unless the content turns out to be here; `checks`: what is worth knowing."""

    paths: tuple[str, ...] = ()
    checks: tuple[Check, ...] = ()


def find_lacking(needs: Needs) -> Lacking:
    """Compare the job's files with this machine's; the fixed ones that differ can come along, others not."""
    paths: list[str] = []
    checks: list[Check] = []
    for file in needs.files:
        check = differs(file)
        if _is_written(file):
            if check is not None or not same_file(file):
                text = f"{clean(file.path, 200)} is open for writing, and is not the same file here"
                checks.append(Check(False, True, "file_written", text, _SHARE))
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
    """Equal by size alone: CRIU would take it, whatever is in it. Its content decides, where that is no great work."""
    plain = stat.S_ISREG(file.mode) and not file.build_id
    return plain and 0 < file.size <= COMPARED_BYTES and not same_time(file)


def _is_written(file: NeededFile) -> bool:
    return file.inode != 0
