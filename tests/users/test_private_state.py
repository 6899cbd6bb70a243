"""What the queue, saved jobs, workers and `omview batch` keep from other users."""

import lzma
import os
import stat
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from omcore.checkpoints.saved.file_format import SavedFile
from omcore.engine.allocation_engine import allocation_engine
from omcore.errors import Refused
from omcore.forwarding import fuse
from omcore.scheduling.queue import limits
from omview.batch import node_steps
from omview.batch.directory import BatchDirectory, BatchFacts
from tests.support.queuekit import queue, submit, wait

pytestmark = pytest.mark.io


@pytest.fixture(autouse=True)
def _usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.fixture
def saved(tmp_path):
    (path := tmp_path / "job").touch(0o600)
    path.write_bytes(lzma.decompress((Path(__file__).parents[1] / "checkpoints/saved/version-1.xz").read_bytes()))
    SavedFile(path).close()
    return path


def test_a_saved_file_of_another_user_is_refused(saved, monkeypatch):
    if os.geteuid():  # only root can give a file away
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    else:
        os.chown(saved, 65534, -1)
    with pytest.raises(Refused, match="belongs to another user"):
        SavedFile(saved)


@pytest.mark.parametrize("bits", [0o620, 0o602])
def test_a_saved_file_that_others_may_write_is_refused(saved, bits):
    saved.chmod(bits)
    with pytest.raises(Refused, match="Other users may write"):
        SavedFile(saved)


@pytest.mark.criu
async def test_only_the_engines_user_reads_the_queue(ash, work):
    await wait(ash, await submit(ash, work, ["true"]))
    assert (mode(ash.places.state), mode(ash.places.state / "queue.db")) == (0o700, 0o600)


@pytest.mark.criu
async def test_a_user_has_a_limited_number_of_queued_jobs(ash, monkeypatch):
    monkeypatch.setattr(limits, "MOST_OF_A_USER", 1)
    await queue(ash, "first")
    with pytest.raises(Refused, match="it is full"):
        await queue(ash, "second")


@pytest.mark.criu
async def test_a_user_over_the_quota_of_the_queue_is_refused_alone(ash, monkeypatch):
    engines_queue, full, other = ash.node.jobs.queue, 4001, 4002
    with monkeypatch.context() as patch:
        patch.setattr(engines_queue, "_jobs", SimpleNamespace(permissions=SimpleNamespace(system=True)))
        patch.setitem(engines_queue._arriving, full, 1 << 30)
        await engines_queue._make_space(other)
        with pytest.raises(Refused, match="quota"):
            await engines_queue._make_space(full)


@pytest.mark.skipif(not fuse.may_mount(), reason="no /dev/fuse")
def test_the_mount_of_a_worker_is_closed_to_other_users(tmp_path):
    script = f"import sys, {fuse.__name__} as f; f.mount('calls', sys.argv[1]); print(open('/proc/mounts').read())"
    mounts = subprocess.check_output(["unshare", "-Urm", sys.executable, "-c", script, tmp_path], text=True)
    (options,) = (line.split()[3].split(",") for line in mounts.splitlines() if line.startswith("calls "))
    assert {"nosuid", "nodev", "allow_other"} & set(options) == {"nosuid", "nodev"}


@pytest.mark.criu
async def test_the_keys_of_an_allocation_are_private_and_end_with_it():
    async with allocation_engine("node1", balance=False) as engine:
        state = engine.paths.state
        assert list(state.rglob("*.key"))
        assert (mode(state.parent), mode(state)) == (0o700, 0o700)
    assert not state.exists()


async def test_the_tokens_of_an_allocation_are_private_and_deleted(tmp_path, monkeypatch):
    (srun := tmp_path / "srun").write_text(
        '#!/bin/sh\nfor last; do :; done\n{ stat -c %a "$last"; echo "$@"; } >"$0.saw"\n'
    )
    srun.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    (directory := BatchDirectory(tmp_path / "saves")).take(BatchFacts("7", ""))

    async def invite():
        return "the-secret"

    async with node_steps.joined(SimpleNamespace(invite=invite), ["node2"], directory.path, print):
        assert not list(directory.path.glob("token-*"))
    bits, arguments = (tmp_path / "srun.saw").read_text().splitlines()
    assert (mode(directory.path), bits) == (0o700, "600")
    assert "the-secret" not in arguments
