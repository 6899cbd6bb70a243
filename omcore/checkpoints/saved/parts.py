"""Saves and restores the state of a job's parts that is not in their CRIU images.

A part is frozen before its job, because a worker can stop only while the job answers its forwarded calls.  Output and
signals in transit between them are buffered at the home, and are saved too.  A resumed part gets a new ID, but its
deputy still uses the old one.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterable
from pathlib import Path

from omcore.capture import criu_images, image_entries, saved_streams
from omcore.capture.criu_fields import FileEntry, Remap
from omcore.capture.temp_files.home_search import RUN, place_of
from omcore.checkpoints.saved import workspace
from omcore.checkpoints.saved.file_format import SavedPart
from omcore.common.text import clean
from omcore.errors import IN_A_MOMENT, TRANSIENT, CheckpointFailed
from omcore.handoff.records import Record
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.info import About, checked_about
from omcore.jobs.registry import Jobs
from omcore.jobs.store import Meta
from omcore.protocol.codec import pack, unpack
from omcore.protocol.frames import STREAMS
from omcore.types import replace

_OUTPUT = "unread-{}.img"


def describe(part: HomeJob, of: int, needs: bytes, apart: tuple[str, ...], images: Path) -> SavedPart:
    """Describe a part, and add unread output to its images.  The part and its deputy must both be frozen."""
    with workspace.opened(images) as fd:
        signals = part.terminal.signals_after(saved_streams.ENTRY.read(criu_images.read_relay(fd)).signals)
    starts = []
    for stream in STREAMS:
        start, data = part.terminal.unread(stream)
        (images / _OUTPUT.format(stream)).write_bytes(data)
        starts.append(start)
    return SavedPart(
        known_as=part.meta.known_as or part.id,
        of=of,
        deputy=part.meta.deputy,
        about=pack(part.about()),
        needs=needs,
        apart=apart,
        output_starts=(starts[0], starts[1], starts[2]),
        signals=signals,
        deputy_signals=part.deputy_signals,
    )


def check_files(pid: int, in_image: Iterable[str], images: Path) -> None:
    """Raise if the rest of the job, which ran a moment longer, has changed a file that the part has open.  Blocking.

    CRIU would then refuse to restore the part.
    """
    with workspace.opened(images) as fd:
        deleted = {remap.file_id for remap in image_entries.read(fd, Remap)}
        files = image_entries.regular_files(image_entries.read(fd, FileEntry))
    for file in files:
        path = file.path
        if file.id in deleted or place_of(path) in (*in_image, RUN) or path.startswith(("/proc/", "/dev/pts/")):
            continue
        with contextlib.suppress(FileNotFoundError):
            info = os.stat(f"/proc/{pid}/root{path}")
            if file.size in (None, info.st_size) and file.mode in (None, info.st_mode):
                continue
        raise CheckpointFailed(
            f"{clean(path, 200)} changed while its parts were frozen one by one", IN_A_MOMENT, code=TRANSIENT
        )


def write_down(jobs: Jobs, saved: SavedPart, record: Record, of: Meta, images: Path) -> Meta:
    """Register a resumed part at this home, with its pending output and signals, as `launching`; raises OSError."""
    about = checked_about(unpack(saved.about, About))
    name = f"{of.name}/{saved.deputy}"
    meta = Meta(
        id=record.job,
        name=name,
        command=about.command,
        user=of.user,
        uid=of.uid,
        cwd=about.cwd,
        started=time.time() - about.age_s,
        tty=about.tty,
    )
    meta = replace(meta, locked=about.locked, ties=of.ties, files=of.files, wishes=of.wishes)
    meta = replace(meta, part_of=of.id, deputy=saved.deputy, known_as=saved.known_as, began=saved.output_starts)
    jobs.homes_store.save(meta, True)
    home = jobs.new_home(meta, jobs.context.me, record.token)
    home.deputy_signals = saved.deputy_signals
    for stream in STREAMS:
        home.terminal.logs[stream].append((images / _OUTPUT.format(stream)).read_bytes())
    for signum in saved.signals:
        home.terminal.signal(signum)
    return meta
