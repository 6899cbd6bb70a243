"""Jobs whose records this engine cannot read.  They are listed, and their files stay for a version that can."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from omcore.common import stored
from omcore.handoff.journal import is_newer
from omcore.jobs.store import JOURNAL, META, HomeStore, Meta, valid_job_id
from omcore.types import JobId, JobState, JobView, Movable


def unreadable_jobs(store: HomeStore) -> Iterator[JobView]:
    """Yield the unreadable jobs as front ends show them, without node numbers."""
    for folder in sorted(store.root.iterdir()):
        job = JobId(folder.name)
        if valid_job_id(job) and (fault := _fault(store, folder)):
            meta = store.meta(job)
            name, command, user = (meta.name, meta.command, meta.user) if meta else (job[:8], (), "")
            note = f"unreadable: its {fault}. It may still run. To forget it and its output, delete {folder}"
            yield JobView(
                id=job,
                name=name,
                command=command,
                user=user,
                home=0,
                node=0,
                pid=0,
                state=JobState.LOST,
                note=note,
                movable=Movable.NO,
            )


def _fault(store: HomeStore, folder: Path) -> str:
    try:
        stored.decode((folder / META).read_bytes(), Meta)
        journal = (folder / JOURNAL).read_bytes()
    except FileNotFoundError:
        return ""  # the engine ended before the job began
    except OSError as error:
        return f"record cannot be opened: {error.strerror}"
    except stored.Unreadable as error:
        return f"{META} {stored.REASONS[error.text]}"
    if store.journal(JobId(folder.name)) is None:
        return f"{JOURNAL} {stored.REASONS[stored.NEWER if is_newer(journal) else stored.DAMAGED]}"
    return ""
