"""Process list rows, process details and job output."""

from __future__ import annotations

import msgspec

from omcore.types.ids import JobId, ProcKey


class ProcView(msgspec.Struct, frozen=True):
    """One row of a process list, as reported by the process's node."""

    key: ProcKey
    ppid: int
    user: str
    state: str  # one letter of /proc/PID/stat
    cpu_percent: float  # of one core
    rss_bytes: int
    cpu_time_s: float
    threads: int
    name: str  # comm
    command: str  # whole command line, cleaned; "[name]" for kernel threads
    tty: str = ""
    nice: int = 0
    job: JobId | None = None  # the job it belongs to
    root: bool = False  # it is that job's root
    disk_bps: int | None = None  # bytes per second read and written; None: not known
    net_bps: int | None = None  # bytes per second sent and received over TCP
    gpu_percent: int = 0  # of one GPU
    gpu_bytes: int = 0  # memory on GPUs
    container: str = ""  # e.g. "docker:3f2a9c1b77de"


class ProcDelta(msgspec.Struct, frozen=True):
    """Changes to nodes' process lists; with `full` they replace all earlier rows of these nodes."""

    nodes: tuple[int, ...]  # which nodes this speaks of
    changed: tuple[ProcView, ...] = ()
    gone: tuple[ProcKey, ...] = ()
    full: bool = False
    missing: tuple[int, ...] = ()  # asked, did not answer in time


class ProcSection(msgspec.Struct, frozen=True):
    """One section of a process's details, as lines of text."""

    title: str
    lines: tuple[str, ...]
    count: int  # total lines, including those omitted


class JobOutput(msgspec.Struct, frozen=True):
    """The next piece of what a job printed."""

    streams: tuple[tuple[int, bytes], tuple[int, bytes], tuple[int, bytes]]  # offset and bytes of out, err, terminal
    more: bool = False  # further bytes are there already
    ended: bool = False
    status: int | None = None  # as in `JobView`
    file: str = ""  # the output file that this is from
    unread: str = ""  # which such file cannot be read, and why
