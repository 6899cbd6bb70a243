"""What a job still needs of its home's processes, and so would lose if the home were rebooted.

A drain frees an adopted job of its home unless a pipe or a file passes through its deputy, or somebody waits for that.
The hang-ups of a shutdown must not reach a job that has been freed, even where no systemd announces them.
"""

from __future__ import annotations

import fcntl
import os
import signal
import termios
from collections.abc import Iterable

from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.host.linux.kernel.yama import ANCESTOR
from omcore.host.linux.proc import stat, tty_name
from omcore.jobs.home.home_job import HomeJob
from omcore.preflight.process_state import controls_jobs
from omcore.types import JobView
from omcore.types.balance import DependentJob

_TAKE_IN_ORPHANS = ("systemd", ANCESTOR)
_IN_FOREGROUND = "it runs in the foreground of an omview command there"


def dependent_jobs(homes: Iterable[HomeJob], queued: Iterable[JobView]) -> tuple[DependentJob, ...]:
    """Return the jobs and lists of this home that need one of its processes."""
    found = [DependentJob(home.id, home.meta.name, why) for home in homes if (why := _need(home))]
    lists = (view for view in queued if view.queue and view.queue.in_foreground)
    return (*found, *(DependentJob(view.id, view.name, _IN_FOREGROUND) for view in lists))


def _need(home: HomeJob) -> str:
    """Return how a job depends on this node's processes, as in "bash 12 waits for it"; "" if it does not."""
    meta, terminal = home.meta, home.terminal
    if (home.end is not None and not home.suspended) or meta.part_of or meta.task_of:
        return ""
    if meta.ties.home_ports:
        return f"it uses the service at port {meta.ties.home_ports[0]} there"
    if home.streams.descriptors.has_deputy:
        return _relayed(home) or _waiting_parent(meta.deputy) or _typed_ahead(meta.deputy)
    if terminal.attached and not (meta.deputy or meta.detached):
        return _IN_FOREGROUND
    if terminal.feeders and 0 not in meta.tty and terminal.eof_at is None:
        return "its input comes from a program there"
    return ""


def has_left_drained_home(home: HomeJob) -> bool:
    """Return whether an adopted job runs elsewhere while its home is drained."""
    context, meta = home.context, home.meta
    return context.settings.drain and bool(meta.deputy) and not meta.part_of and home.runner != context.me


def outlives_terminal(home: HomeJob) -> bool:
    """Return whether the end of an adopted job's terminal is to be hidden from the job."""
    return has_left_drained_home(home) and not _relayed(home)


def outlives_signal(home: HomeJob, signum: int) -> bool:
    """Return whether a signal for an adopted job's deputy ends only that.  A waiting parent would go on too early."""
    if signum not in (signal.SIGHUP, signal.SIGTERM) or not outlives_terminal(home):
        return False
    return signum == signal.SIGHUP or not _waiting_parent(home.meta.deputy)


def _relayed(home: HomeJob) -> str:
    """Name a pipe or file that a job's deputy serves.  It has closed all others."""
    pid, links = home.meta.deputy, []
    try:
        links = [os.readlink(f"/proc/{pid}/fd/{fd}") for fd in sorted(os.listdir(f"/proc/{pid}/fd"))]
    except PermissionError:
        return "" if home.meta.tty == (0, 1, 2) else f"its streams may pass through its deputy {pid} there"
    except OSError:  # it has just ended, or closed its connection
        return f"its streams may pass through its deputy {pid} there" if stat(pid) else ""
    if any(link.startswith("pipe:") for link in links):
        return "it is connected to a program there by a pipe"
    file = next((link for link in links if link.startswith("/") and not link.startswith("/dev/")), "")
    return file and f"its deputy there writes {clean(file, 120)}"


def _typed_ahead(pid: int) -> str:
    """Say if input waits in a deputy's terminal.  It stays there until the job reads it."""
    deputy = stat(pid)
    if deputy is None or deputy.front != deputy.pgid or not (name := tty_name(deputy.tty)).startswith("pts/"):
        return ""
    try:
        with open(os.open(f"/dev/{name}", os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK), "rb", buffering=0) as terminal:
            is_waiting = any(fcntl.ioctl(terminal, termios.FIONREAD, bytes(4)))
    except OSError:  # the window has closed
        return ""
    return f"what was typed ahead waits in its terminal {name} there" if is_waiting else ""


def _waiting_parent(pid: int) -> str:
    """Name the parent of a deputy, if that may have more to do when the job has ended."""
    deputy = stat(pid)
    parent = stat(deputy.ppid) if deputy and deputy.ppid > 1 else None
    if deputy is None or parent is None or parent.name in _TAKE_IN_ORPHANS:
        return ""
    if deputy.tty and deputy.sid == pid:  # its parent is the window
        return ""
    is_in_background = deputy.sid == parent.sid and deputy.front != deputy.pgid
    if is_in_background and controls_jobs(procfs.status_or_empty(deputy.ppid)):
        return ""
    return f"{clean(parent.name, 30)} {deputy.ppid} waits for it there"
