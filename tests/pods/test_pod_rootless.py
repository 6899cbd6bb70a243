"""Pods of an ordinary user: the same moves without any privilege of the host."""

from __future__ import annotations

import pytest

from omcore.files.home_mount import prefix_of
from omcore.host.criu import find_criu
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.tiers import long_except
from tests.support.userkit import OPEN_FUSE

pytestmark = [pytest.mark.io, *AS_USER]


SCENARIOS = [
    "counting",
    "numbered",
    "scratched",
    "terminal",
    "undone",
    "privileges",
    "doctored",
    "threads",
    "shared",
    "replaced",
    "probed",
    "system_v",
    "system_v_memory",
    "breaking_out",
    "own_net",
    "brought",
    "homes_files",
    "two_workers_at_once",
]
ALWAYS = "terminal", "undone", "privileges", "doctored", "breaking_out", "own_net", "two_workers_at_once"


@pytest.mark.parametrize("scenario", long_except(SCENARIOS, *ALWAYS))
def test_an_ordinary_user_needs_no_privilege(scenario: str) -> None:
    if scenario == "homes_files" and not prefix_of(find_criu()):
        pytest.skip("home's /usr needs the CRIU of omview doctor --fix")
    run_as_user("podrootless", scenario, machine=OPEN_FUSE if scenario == "homes_files" else "")
