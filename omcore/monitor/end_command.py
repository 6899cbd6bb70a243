"""Runs the command of the setting `on_end` once, with the rights of whoever calls this.  Blocking."""

from __future__ import annotations

import contextlib
import os
import pwd
import shlex
import signal
import subprocess
import tempfile

import msgspec

from omcore.common.text import clean
from omcore.errors import OmError

WITHIN_S = 30.0
_PATH = "/usr/local/bin:/usr/bin:/bin"


class EndNotice(msgspec.Struct, frozen=True):
    """What the command is told."""

    command: str
    record: bytes  # for its standard input
    variables: dict[str, str]
    for_another_user: bool  # who must not see the engine's environment


def run(notice: EndNotice) -> None:
    """Run the command in its user's home directory; raises OmError if it fails."""
    environment = dict(os.environ)
    if notice.for_another_user:
        environment = {"PATH": _PATH, "HOME": "/"}
        with contextlib.suppress(KeyError):
            user = pwd.getpwuid(os.getuid())
            environment |= {"HOME": user.pw_dir, "USER": user.pw_name, "LOGNAME": user.pw_name}
    home = environment.get("HOME", "/")
    # Files, unlike pipes, keep nobody waiting for what the command leaves in the background.
    with tempfile.TemporaryFile() as record, tempfile.TemporaryFile() as errors:
        record.write(notice.record)
        record.seek(0)
        try:
            words = [home + word[1:] if word.startswith("~/") else word for word in shlex.split(notice.command)]
            program = subprocess.Popen(
                words,
                stdin=record,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                cwd=home if os.access(home, os.X_OK) else "/",
                env=environment | notice.variables,
                start_new_session=True,
            )
        except (OSError, ValueError) as error:
            raise OmError(f"it cannot be started: {clean(str(error), 200)}") from error
        try:
            status = program.wait(WITHIN_S)
        except subprocess.TimeoutExpired:
            os.killpg(program.pid, signal.SIGKILL)
            program.wait()
            raise OmError(f"it was killed after {WITHIN_S:g} s") from None
        if status:
            errors.seek(max(0, os.fstat(errors.fileno()).st_size - 1000))
            last = errors.read().decode(errors="replace").strip().rpartition("\n")[2]
            raise OmError(": ".join(filter(None, (f"it ended with status {status}", clean(last, 200)))))
