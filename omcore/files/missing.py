"""Compares the files that a job uses on another node with this machine's.  Blocking; runs as the job's owner."""

from __future__ import annotations

import stat

from omcore.preflight.needs import NeededFile, Needs, differs, same_file, same_time

_COMPARED_BYTES = 64 * 2**20  # larger files without a build-id are compared by size alone


def has_all(needs: Needs) -> bool:
    """Return whether this machine has an equal of each file that the job reads, and the very files that it writes."""
    return all(
        differs(file) is None and (same_file(file) if file.inode else not _doubtful(file)) for file in needs.files
    )


def _doubtful(file: NeededFile) -> bool:
    """Return whether a file matches only by size, which CRIU accepts."""
    plain = stat.S_ISREG(file.mode) and not file.build_id
    return plain and 0 < file.size <= _COMPARED_BYTES and not same_time(file)
