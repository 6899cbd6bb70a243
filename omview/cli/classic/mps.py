"""`mps`: runs the local ps and adds a node column after the PID."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator

from omcore.common import remedies
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.protocol.requests import Local
from omcore.types import JobView
from omview.cli.classic.arguments import Misuse, is_number, local, note
from omview.cli.classic.figures import ENDED, is_locked, jobs_by_pid, where

INFO = ("--ominfo", "--ominfol")
_WORD = re.compile(r" *\S+")


def mps(words: list[str]) -> int:
    """List processes as ps does with these options."""
    passed = [word for word in words if word not in (*INFO, "--no-headers")]
    # The heading tells where the PID is, so ps must print it.
    letters = passed[0] if passed and re.fullmatch(r"-?[aAcefhjlmnrsSuvwx]+", passed[0]) else ""
    if "h" in letters:
        passed[:1] = [letters.replace("h", "")] if letters.strip("-h") else []
    here = local(jobs=True)
    done = _ps(passed)
    lines = list(with_nodes(os.fsdecode(done.stdout).splitlines(), here, any(word in INFO for word in words)))
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() and "w" not in letters else None
    for line in lines[1:] if "h" in letters or "--no-headers" in words else lines:
        sys.stdout.buffer.write(f"{line[:width]}\n".encode(sys.getfilesystemencoding(), "replace"))
    sys.stdout.flush()
    away = {job.id for job in here.view.jobs if job.home == here.view.number != job.node and job.state not in ENDED}
    if unseen := away - set(here.stand_ins.values()):
        note(f"{len(unseen)} of this node's jobs run elsewhere and have no process here. See: omview jobs")
    return done.returncode


def _ps(words: list[str]) -> subprocess.CompletedProcess[bytes]:
    try:
        done = subprocess.run(["ps", *words], capture_output=True, check=False)
    except OSError as error:
        raise OmError(f"mps needs ps: {error.strerror}.", f"omview ps; or {remedies.install('procps')}") from error
    if done.returncode and done.stderr:
        raise Misuse(os.fsdecode(done.stderr).partition("\n")[0].removeprefix("error: "))
    return done


def with_nodes(lines: list[str], here: Local, more: bool) -> Iterator[str]:
    """Add the column N# to the output of ps, if that has a column PID; with `more` also moves and the lock."""
    heads = lines[0].split() if lines else []
    if "PID" not in heads:
        yield from lines
        return
    at, jobs = heads.index("PID"), jobs_by_pid(here)
    for row, line in enumerate(lines):
        cells = _WORD.findall(line)
        word = "".join(cells[at : at + 1]).strip()
        pid = int(word) if is_number(word) else 0
        job = jobs.get(pid)
        if job is not None and pid in here.stand_ins and job.node != here.view.number:
            _show_job(heads, cells, job)
        added = (where(job), job.moves, int(is_locked(job))) if job else (0, 0, 0) if pid else ("-", "-", "-")
        form = " {:>3} {:>5} {:>4}" if more else " {:>3}"
        cells.insert(at + 1, form.format(*(added if row else ("N#", "NMIGS", "LOCK"))))
        yield "".join(cells)


def _show_job(heads: list[str], cells: list[str], job: JobView) -> None:
    """Put a remote job's metrics and command into the ps row of its idle local stand-in."""
    minutes, seconds = divmod(int(job.cpu_s or 0), 60)
    for at, (head, cell) in enumerate(zip(heads, cells, strict=False)):
        long = f"{minutes // 60:02}:{minutes % 60:02}" if cell.count(":") == 2 else minutes
        figures = {
            "%CPU": f"{job.cpu_percent or 0:.1f}",
            "RSS": str((job.rss_bytes or 0) >> 10),
            "TIME": f"{long}:{seconds:02}",
        }
        if head in ("COMMAND", "CMD", "STARTED"):  # these have spaces, so later columns cannot be counted
            if head != "STARTED" and at == len(heads) - 1 and job.command:
                cells[at:] = [" " + clean(" ".join(job.command), 4096)]
            return
        if head in figures and job.rss_bytes is not None:
            cells[at] = f" {figures[head]}".rjust(len(cell))
