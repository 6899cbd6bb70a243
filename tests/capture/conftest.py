"""The fixtures of `tests/support/capturekit.py`."""

import os
from pathlib import Path

import pytest

from omcore.capture import pod_processes
from tests.support.capturekit import Children, Images, Kept

_YAMA = Path("/proc/sys/kernel/yama/ptrace_scope")


@pytest.fixture
def images(tmp_path):
    made = Images(tmp_path / "images")
    yield made
    os.close(made.fd)


@pytest.fixture
def keep():
    kept = Kept()
    yield kept
    kept.close()


@pytest.fixture
def children():
    if _YAMA.exists() and int(_YAMA.read_text()) > (1 if os.geteuid() else 2):
        pytest.skip("Yama forbids tracing a child")
    started = Children()
    yield started
    started.end()


@pytest.fixture
def fifo(tmp_path, keep):
    """Opens one named pipe, without blocking."""
    os.mkfifo(tmp_path / "fifo")
    return lambda flags: keep(os.open(tmp_path / "fifo", flags | os.O_NONBLOCK))


@pytest.fixture
def unborrowable(monkeypatch):
    """No descriptor can be borrowed, as when its process has just closed it."""
    monkeypatch.setattr(pod_processes, "borrow", lambda pid, fd: -1)
