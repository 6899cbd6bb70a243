"""What the queue keeps of a task whose output has gone to files."""

from __future__ import annotations

import contextlib

from omcore.errors import OmError
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.output_files import NOTHING, files_of, with_files
from omcore.jobs.ownership import as_owner
from omcore.jobs.registry import Jobs
from omcore.language.failures import TAIL_BYTES, last_error
from omcore.scheduling.queue.store import Written
from omcore.types import OutputFiles


async def written_by(jobs: Jobs, home: HomeJob, *, has_failed: bool) -> Written | None:
    """Return the files of a run that has ended, and their last line of error; None if it had no files."""
    meta, error = home.meta, ""
    if (files := files_of(meta.cwd, meta.output, meta.errors)) is None:
        return None
    if has_failed and (errors := files_of(meta.cwd, meta.errors or meta.output)):
        with contextlib.suppress(OmError):  # the owner's account is gone
            owner = as_owner(jobs, meta.uid, meta.user)
            tail = await with_files(NOTHING, OutputFiles(errors.out), owner, (0, 0, 0), TAIL_BYTES)
            error = last_error(tail.streams[0][1])
    return Written(files, error)
