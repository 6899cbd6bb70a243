"""On a machine with one engine for all, users adopt their own programs, and nobody else does."""

from __future__ import annotations

import contextlib
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from omcore.host.linux import cgroups
from tests.support.pods.kit import CRIU
from tests.support.systemkit import in_own_world

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's"),
    pytest.mark.xdist_group("adopt"),
]

SCENES = "tests.support.scenes.adoptscenes"


@pytest.fixture
def group() -> Iterator[Path]:
    """A control group, as systemd has one for each login: below the topmost one nobody makes others unprivileged."""
    place = Path(cgroups.group_of(os.getpid()).directory, f"omtest-{os.getpid()}")
    place.mkdir()
    yield place
    until_gone = time.monotonic() + 20
    while place.exists():
        with contextlib.suppress(OSError):  # what was in it is just ending
            place.rmdir()
        assert time.monotonic() < until_gone, (place / "cgroup.procs").read_text()


def test_a_users_program_becomes_her_job(group: Path) -> None:
    """With no more privileges than the unit gives the engine."""
    in_own_world(SCENES, "a_users_program_becomes_her_job", limited=True, group=group)


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("runuser"), reason="needs runuser")
def test_su_does_not_see_its_program_stop() -> None:
    in_own_world(SCENES, "su_does_not_see_its_program_stop", limited=True)


@pytest.mark.long
def test_root_adopts_for_its_owner() -> None:
    in_own_world(SCENES, "root_adopts_for_its_owner")


@pytest.mark.long
def test_an_engine_that_dies_over_it_loses_nothing() -> None:
    in_own_world(SCENES, "an_engine_dies_over_it", "/run", "/var/lib", "/var/cache", "/dev/shm")


@pytest.mark.long
def test_a_process_of_her_job_goes_alone() -> None:
    """With no more privileges than the unit gives the engine."""
    in_own_world(SCENES, "a_process_of_her_job_goes_alone", limited=True)


@pytest.mark.long
def test_balancing_takes_a_program_of_her_shell(group: Path) -> None:
    in_own_world(SCENES, "balancing_takes_a_program_of_her_shell", limited=True, group=group)


@pytest.mark.long
def test_balancing_sends_her_program_only_where_may_host_allows(group: Path) -> None:
    in_own_world(SCENES, "balancing_sends_her_program_only_where_may_host_allows", limited=True, group=group)
