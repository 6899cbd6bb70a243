"""How a program of `standalone.py` refuses an engine of another build: each in the way that its engine expects errors.

These answers must stay readable for the last release.  None of the programs has touched a job by then.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable

from omcore.protocol import frames


def _pod_server(text: str) -> None:
    """Say nothing.  The engine then starts a shim directly, and hears that one's refusal."""


def _shim(text: str) -> None:
    sys.stdin.buffer.read()
    os.write(1, text.encode())


def _holder(text: str) -> None:
    reply = frames.pack({"ok": False, "text": text, "hint": "", "log": "", "transient": True})
    splitter = frames.Splitter()
    while data := os.read(0, frames.MAX_DATA):
        for _ in splitter.feed(data):
            os.write(0, frames.frame(frames.K_REPLY, reply))


def _home_files(text: str) -> None:
    sys.stdin.buffer.readline()
    print(json.dumps({"failed": text}))
    print(text, file=sys.stderr)  # for a mount, the engine reads only its pod's log


REFUSALS: dict[str, Callable[[str], None]] = {
    "adoption.holder": _holder,
    "files.home_worker": _home_files,
    "shim.fork_server": _pod_server,
    "shim.main": _shim,
}
