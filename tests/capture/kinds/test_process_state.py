"""State of processes and descriptors is the same after moves and after a rollback: as root and as an ordinary user."""

from __future__ import annotations

import os
import shutil

import pytest

from omcore.host.linux import kernel
from tests.support.pods.kit import CRIU
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import process_state

LONG = pytest.mark.long
SCENES = {
    "terminal_files": [],
    "pager": [LONG],
    "epoll": [],
    "stops": [],
    "start_times": [],
    "leases": [],
    "finished_connection": [],
    "half_closed_connection": [LONG],
    "connection_that_shares_its_port": [
        LONG,
        pytest.mark.skipif(kernel.VERSION < (6, 3), reason="no IP_LOCAL_PORT_RANGE"),
    ],
    "unread_datagrams": [],
    "socket_options": [],
    "peek_offsets": [LONG],
    "process_directories": [],
    "unnamed_file_and_idle_pipe": [],
    "deleted_files": [],
    "closed_listener": [],
    "abandoned_connection": [LONG],
    "timers_that_run_out": [],
    "signals_that_end_waits": [],
    "restored_twice": [LONG],
    "java": [LONG, pytest.mark.skipif(not shutil.which("javac"), reason="no Java")],
}
pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


ALSO_AS_ROOT = ("epoll", "start_times", "finished_connection")
"""The quick tests run the other scenes only as an ordinary user, who has fewer rights."""
AS_ROOT = [
    pytest.param(scene, marks=[*marks, *([] if scene in ALSO_AS_ROOT or os.geteuid() else [LONG])])
    for scene, marks in SCENES.items()
]


@pytest.mark.parametrize("scene", [*AS_ROOT, "psutil"])
async def test_it_is_the_same(scene: str) -> None:
    await getattr(process_state, scene)()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can save a process under seccomp")
async def test_a_process_in_the_strict_mode_of_seccomp_survives() -> None:
    await process_state.strict_mode()


@pytest.mark.parametrize("scene", [pytest.param(scene, marks=[*marks, *AS_USER]) for scene, marks in SCENES.items()])
def test_it_is_the_same_for_an_ordinary_user(scene: str) -> None:
    run_as_user("process_state", scene)
