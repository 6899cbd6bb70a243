"""The start of a server or a view (`service/`), by `standalone.py`.

It reads its task as one line of JSON, and answers {"ready"} or {"failed"}.
"""

from __future__ import annotations

import json
import os
import resource
import signal
import sys

import msgspec

from omcore.files.service import owners
from omcore.files.service.process import ServerTask, ViewTask
from omcore.users import cgroups

# Each side does without the other's code, which takes 3 MiB.
lazy from omcore.files.service.server.main import Server
lazy from omcore.files.service.view.main import View
lazy from omcore.files.service.view.mounter import Mounter

_MOST_FILES = 1 << 20


def main() -> None:
    """Read a task from stdin, leave the engine, and be a server or a view accordingly."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, _MOST_FILES), hard))
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    os.umask(0o077)
    task = msgspec.json.decode(sys.stdin.buffer.readline(), type=ServerTask | ViewTask)
    if os.fork():
        os._exit(0)
    try:
        service = _service(task)
    except OSError as error:
        print(json.dumps({"failed": f"{error.strerror or error} {error.filename or ''}".rstrip()}), flush=True)
        return
    service.run()
    os._exit(0)  # a thread may hang in a dead mount


def _service(task: ServerTask | ViewTask) -> Server | View:
    _ = View if isinstance(task, ViewTask) else Server  # loaded now, since the owner may be unable to read omview
    if task.owner:
        cgroups.enter(list(task.owner.cgroups), task.owner.uid)
    mounter = Mounter(task.owner) if isinstance(task, ViewTask) else None
    if task.owner:
        task = owners.enter(task, task.owner)
    if isinstance(task, ServerTask):
        return Server(task)
    assert mounter is not None
    return View(task, mounter)
