"""Decides which closed files in /tmp, /var/tmp and /dev/shm are saved with a job.  Blocking.

A save takes all files that the user has written there since the job began, because Linux does not record who wrote a
file.  `omcore.checkpoints.recovery.files.tmp` decides which of them are put back.
"""

from __future__ import annotations

import contextlib
import stat
from collections.abc import Iterator
from pathlib import Path

from omcore.capture.temp_files.home_search import IMAGES_PREFIX, listing, place_of
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.saved.file_format import Label, is_saved_job
from omcore.checkpoints.saved.marks import mark_of
from omcore.files import scratch
from omcore.jobs.info import About, checked_about
from omcore.protocol.codec import unpack
from omcore.types import replace

_LEAST_SAVE_BYTES = 1 << 16


def choose(job: scratch.Question) -> tuple[list[str], int]:
    """Return the scratch files that a save leaves out, and the size of the rest.

    Left out are the files that other programs use, and earlier saves: each would otherwise hold all before it.
    """
    used, entries = scratch.files_of(job)
    others, root, size = list(used), f"/proc/{job.pid}/root", 0
    for entry in entries:
        with contextlib.suppress(OSError):
            path, large = Path(root + entry.path), entry.size > _LEAST_SAVE_BYTES
            if path.name.startswith(IMAGES_PREFIX) or (large and not entry.used and is_saved_job(path)):
                others.append(entry.path)
            else:
                size += entry.takes
    return others, size


def with_places(restart: Restart, label: Label, path: Path) -> Restart:
    """Add to the options of a resume what the rollback of its temporary files must know."""
    return replace(
        restart,
        began_ns=restart.at_ns - int(checked_about(unpack(label.about, About)).age_s * 1e9),
        private=label.apart,
        from_save=True,
        same_places=tuple(place for place, words in scratch.places().items() if label.places.get(place) == words),
        hidden=(*restart.hidden, *_ours_beside(path)),
    )


def _ours_beside(path: Path) -> Iterator[str]:
    """Yield the saves beside this one and what belongs to them.  A later one could pass for the job's work."""
    for name, info in listing(str(path.parent)):
        if not place_of(name) and Path(name).suffix != path.suffix:
            continue  # each look may cost a call to a file server
        with contextlib.suppress(OSError):
            file, large = Path(name), stat.S_ISREG(info.st_mode) and info.st_size > _LEAST_SAVE_BYTES
            if file.name.startswith(IMAGES_PREFIX) or (large and is_saved_job(file)):
                yield from (name, str(mark_of(file)), f"{name}.set-aside")
