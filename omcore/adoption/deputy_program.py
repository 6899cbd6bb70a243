"""The deputy that replaces an adopted program: its code, and its settings for `omcore/host/injected/adopted.c`.

It runs from a file in memory, so its owner needs no access to omview's files.  That file is named after the job.
"""

from __future__ import annotations

import os
from pathlib import Path

from omcore.adoption import pod_image
from omcore.host import injected
from omcore.host.linux import procfs
from omcore.preflight.inventory import DEPUTY
from omcore.preflight.surroundings import Surroundings
from omcore.shim.protocol import DeputyProgram

_MOST_COMMAND_BYTES = 16 << 10
_FILE = f"/memfd:{DEPUTY} "


def program(surroundings: Surroundings, job: str, engine: Path) -> DeputyProgram:
    """Return the deputy for a frozen program.  `engine`: the socket for deputies.  Raises OSError."""
    found = procfs.stats(surroundings.pids)
    pipes = sorted(surroundings.further_pipes, key=lambda pipe: pipe.fd)
    settings = {
        "OMVIEW_DEPUTY_OF": job,
        "NAME": procfs.stat(surroundings.pid).name,
        "ENGINE": str(engine),
        "TERMINAL": "".join(map(str, surroundings.terminal_at)),
        "STREAMS": "".join(map(str, surroundings.pipe_fds)),
        "INPUT": "shared" if surroundings.shares_pipe else "own",
        "PLACE": "front" if pod_image.front_group(found) else "behind",
        "PIPES": "".join(f"{pipe.fd}{'r' if pipe.reads else 'w'}," for pipe in pipes),
    }
    command = procfs.read(surroundings.pid, "cmdline")[:_MOST_COMMAND_BYTES]
    return DeputyProgram(
        name=f"{DEPUTY} {job}".encode(),
        code=injected.deputy(),
        words=command.removesuffix(b"\0").split(b"\0"),
        environment=[os.fsencode(f"{name}={value}") for name, value in settings.items()],
        keeps=[[pipe.fd, *pipe.holder] for pipe in pipes],
    )


def job_behind(exe: str) -> str:
    """Return the job that a process with this executable claims to be the deputy of, or ""."""
    return exe.removeprefix(_FILE).removesuffix(procfs.DELETED) if exe.startswith(_FILE) else ""
