"""Keeps a batch job's temporary files out of the places that Slurm deletes.  Blocking.

Sites delete TMPDIR with the allocation, and `job_container/tmpfs` empties /tmp as early as it sends SIGTERM.  A place
in which the script has put files already is left as it is, because the job would miss them.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
from pathlib import Path

from omcore.common.paths import make_private
from omcore.types import RunSpec, replace

SAVED = ("/tmp/", "/var/tmp/", "/dev/shm/")
"""The job's files below these are in each save."""


def _is_unused(directory: str, spec: RunSpec) -> bool:
    with contextlib.suppress(OSError):
        return not os.listdir(directory) and not Path(spec.cwd).is_relative_to(directory)
    return False


def choose_tmpdir(spec: RunSpec) -> str:
    """Return a TMPDIR that a new job can use in all its Slurm allocations, or "" to leave TMPDIR unchanged."""
    given = os.environ.get("TMPDIR", "/tmp")
    named = given != "/tmp" and any(given in word for word in spec.command)
    if named or not _is_unused(given, spec) or not os.access("/var/tmp", os.W_OK):
        return ""
    return f"/var/tmp/batch-{secrets.token_hex(8)}"


class Temporary:
    """A batch job's temporary directories during one allocation."""

    def __init__(self, tmpdir: str, spec: RunSpec) -> None:
        self._tmpdir = tmpdir
        self._given = os.environ.get("TMPDIR", "/tmp")
        self.spec = replace(spec, own_tmp=_is_unused("/tmp", spec))
        self._witness = Path(f"/tmp/omview-witness-{secrets.token_hex(8)}")
        self._watching = False
        with contextlib.suppress(OSError):
            self._witness.touch(0o600, exist_ok=False)
            self._watching = True
        if tmpdir:
            shutil.rmtree(tmpdir, ignore_errors=True)  # of an allocation that was killed
            make_private(Path(tmpdir))
            env = (*(one for one in spec.env if not one.startswith("TMPDIR=")), f"TMPDIR={tmpdir}")
            self.spec = replace(self.spec, env=env)

    @property
    def unsaved(self) -> str:
        """The job's TMPDIR if saving the job would omit the closed files in it, otherwise ""."""
        return "" if self._tmpdir or (self._given + "/").startswith(SAVED) else self._given

    @property
    def emptied(self) -> bool:
        """Whether Slurm has emptied the allocation's /tmp."""
        return self._watching and not self._witness.exists()

    def close(self, ended: bool) -> None:
        """Remove our TMPDIR.  An `ended` job's files first move to the script's TMPDIR; on OSError they stay."""
        with contextlib.suppress(OSError):
            self._witness.unlink()
        if os.path.isdir(self._tmpdir):
            for name in os.listdir(self._tmpdir) if ended else ():
                shutil.move(os.path.join(self._tmpdir, name), self._given)
            shutil.rmtree(self._tmpdir, ignore_errors=True)
