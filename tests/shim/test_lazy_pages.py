"""A job whose pages stop coming is killed, and never sees zeros in their place.  A shell is the page daemon."""

import os
import signal

import pytest

from omcore.protocol.frames import STATUS_FD
from omcore.shim import exec, lazy_pages
from tests.shim.kit import echoes, exit_code

READY = f"echo >/proc/self/fd/{STATUS_FD}"


@pytest.fixture
def fetch(rig, image_dir, tmp_path):
    """Start a guardian.  What is written to `fetch.told` becomes the daemon's input."""

    def start(script):
        rig.connect("pages")
        argv = ["/bin/sh", "-c", f"exec <{tmp_path}/told; {script}"]
        return rig.job.pages.fetch(lambda more: exec.start_criu(argv, image_dir, None, more=more), image_dir)

    os.mkfifo(tmp_path / "told")
    start.told = rig.own(os.open(tmp_path / "told", os.O_RDWR))
    return start


def test_there_is_no_transfer_without_a_stream(rig):
    with pytest.raises(OSError, match="no stream has connected"):
        rig.job.pages.stream()


def test_a_daemon_that_fails_at_once_is_not_ready(rig, fetch):
    guardian = fetch("exit 1")
    assert not rig.job.pages.is_ready()
    assert exit_code(guardian) == 1


@pytest.mark.parametrize("status", [0, 1])
def test_the_job_lives_only_if_the_daemon_ends_well(rig, fetch, monkeypatch, status):
    monkeypatch.setattr(lazy_pages, "_DYING_S", 60)
    job, pages = rig.space.cat(), rig.job.pages
    guardian = fetch(f"{READY}; read status; exit $status")
    assert pages.is_ready()
    assert pages.begin()
    os.write(fetch.told, b"%d\n" % status)
    assert exit_code(guardian) == status
    assert pages.failed() == bool(status)
    assert exit_code(job.pid) == -signal.SIGKILL if status else echoes(job)


def test_the_faults_stay_held_while_the_daemon_ends(rig):
    daemon, held = rig.space.cat().pid, [os.open(os.devnull, os.O_RDONLY)]
    assert lazy_pages._hold(daemon, rig.own(os.pidfd_open(daemon)), held) == held
    os.close(held[0])
