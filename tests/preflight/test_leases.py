"""Looking at a program opens no file on which it has a write lease: the signal for that would end it."""

import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from omcore.checkpoints.recovery.files import rollback, saved_files
from omcore.checkpoints.recovery.files.file_plan import Restart
from omcore.checkpoints.recovery.files.nearby import Nearby
from omcore.checkpoints.recovery.files.saved_files import Saved, SavedFiles
from omcore.checkpoints.recovery.files.spares import Spares
from omcore.errors import Refused
from omcore.preflight.connections import stdin_at_eof
from omcore.preflight.findings import examine

pytestmark = pytest.mark.io

HOLDER = """
import ctypes, fcntl, os, sys
asked = os.dup(0)
os.close(0)
fcntl.fcntl(os.open(sys.argv[1], os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_WRLCK)
assert ctypes.CDLL(None).mmap(None, 4096, 5, 2, 0, None) != -1
if sys.argv[2] == "parent" and os.fork():
    sys.exit(os.wait()[1])
if sys.argv[2] != "descriptor":
    os.close(0)
print(os.getpid(), flush=True)
os.read(asked, 1)
"""


@contextmanager
def holder(path, through="descriptor"):
    path.write_bytes(bytes(4096))
    words = [sys.executable, "-c", HOLDER, path, through]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        yield int(program.stdout.readline())
    assert program.returncode == 0


@pytest.mark.parametrize(
    ("through", "key"), [("descriptor", "mapped_lease"), ("mapping", "mapped_lock"), ("parent", "mapped_lease")]
)
def test_leased_code_is_refused_without_being_read(tmp_path, through, key):
    with holder(tmp_path / "code", through) as pid:
        examine(pid, glance=True)
        assert key in examine(pid).holds


def test_a_leased_input_is_not_opened(tmp_path):
    with holder(tmp_path / "input") as pid:
        assert not stdin_at_eof(pid)


def test_a_checkpoint_does_not_read_a_neighbours_leased_file(tmp_path):
    saved_files._leased.cache_clear()
    (tmp_path / "log").write_text("1\n")
    (images := tmp_path / ".images").mkdir()
    with holder(tmp_path / "leased"):
        taken = Spares(os.getpid(), 0, images, 0, 1 << 20).take(Nearby("", 0, True).record([str(tmp_path)]))
        assert [os.path.basename(file.path) for file in taken if file.copied] == ["log"]


@pytest.mark.parametrize("use", ["reads", "appends"])
def test_listing_checkpoints_keeps_a_lease_that_the_job_took_later(tmp_path, use):
    saved_files._leased.cache_clear()
    files = SavedFiles((Saved(os.path.realpath(tmp_path / "file"), use, 4096, digest=b"earlier"),), {})
    with holder(tmp_path / "file"), pytest.raises(Refused, match="while a program has a lease"):
        rollback.foresee(rollback.Foresight(Restart("", (), same_node=True, as_is=False, running=True), files))
