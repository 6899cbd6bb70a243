"""Fixtures for the tests that run the shim's code in their own process."""

import contextlib
import os

import pytest

from omcore.shim import stdio
from omcore.shim.namespaces import Host
from tests.shim.kit import Clock, LoosePty, Space
from tests.shim.pod_kit import Rig


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def space(monkeypatch, tmp_path):
    monkeypatch.setattr(stdio, "Pty", LoosePty)
    with contextlib.closing(Space(monkeypatch, tmp_path)) as space:
        yield space


@pytest.fixture
def clock(monkeypatch):
    return Clock(monkeypatch)


@pytest.fixture
def image_dir(tmp_path):
    (tmp_path / "images").mkdir()
    fd = os.open(tmp_path / "images", os.O_RDONLY | os.O_DIRECTORY)
    yield fd
    os.close(fd)


@pytest.fixture
def pod_host():
    host = Host()
    yield host
    for fd in vars(host).values():
        os.close(fd)


@pytest.fixture
def relay():
    with contextlib.closing(stdio.Relay([])) as relay:
        yield relay


@pytest.fixture
def tty_relay(space):
    with contextlib.closing(stdio.Relay([0, 1, 2])) as relay:
        yield relay


@pytest.fixture
def rig(space, pod_host, tmp_path, stack):
    return Rig(space, pod_host, tmp_path, stack)
