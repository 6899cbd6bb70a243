"""What balancing leaves alone although a person could move it."""

from __future__ import annotations

from typing import Any

import pytest

from omcore.adoption.balancer_rules import TALKS, why_not_adopted, why_stays, why_worker_stays
from omcore.config import Config
from omcore.preflight.surroundings import PipePeer, StreamTarget, Surroundings
from omcore.types import Check, replace

NULL = StreamTarget("null")
PLAIN = Surroundings(7, name="awk", group=7, group_path="/user.slice/user-1000.slice/user@1000.service/tmux.scope")


def test_a_busy_program_of_a_person_is_taken() -> None:
    assert why_not_adopted(PLAIN, Config(), "ana", ordinary=True) == why_stays(PLAIN, (), 10.0) == ""


@pytest.mark.parametrize(
    ("facts", "word"),
    [
        ({"group_path": "/system.slice/cron.service"}, "service"),
        ({"group_path": "/user.slice/user@1000.service/app.slice/sync.service"}, "service"),
        ({"group_path": "/slurm/uid_1000/job_7"}, "batch"),
        ({"group_path": "/htcondor/slot1"}, "batch"),
        ({"nice": -1}, "priority"),
        ({"sockets": True}, "socket"),
        ({"ends": (StreamTarget("tty"), NULL, NULL), "tty_group": 7}, "foreground"),
        (
            {"ends": (StreamTarget("pipe", inode=3), NULL, NULL), "outside": {3: [PipePeer(6, "sh", True)]}},
            "shares its input",
        ),
        ({"worker": True}, "worker of a pool"),
        ({"stays": True}, "OMVIEW_STAY"),
        ({"traffic_bytes": 1 << 30}, "reads and writes"),
    ],
)
def test_each_guard_keeps_it(facts: dict[str, Any], word: str) -> None:
    surroundings = replace(PLAIN, **facts)
    assert word in (why_not_adopted(surroundings, Config(), "ana", ordinary=True) or why_stays(surroundings, (), 10.0))


def test_a_worker_leaves_if_its_tasks_are_long_and_small() -> None:
    def of_tasks(seconds: float, size: int = 100, unrest: float = 0.0) -> str:
        return why_worker_stays(3 * 50, 50 * size, 50 * seconds, unrest)

    assert why_stays(replace(PLAIN, worker=True, like_parent=True, traffic_bytes=1 << 30), (), 1.0) == ""
    assert [of_tasks(seconds) for seconds in (0.001, 0.02, 0.05, 1.0)] == [TALKS, TALKS, "", ""]
    assert of_tasks(0.1, size=1 << 20) == ""  # as those of GridSearchCV
    assert "reads and writes" in of_tasks(0.1, size=4 << 20)
    assert of_tasks(1.0, unrest=0.5) == TALKS
    assert [why_worker_stays(150, 9000, 1.0, 0.0, locks) for locks in (True, False)] == [TALKS, ""]


def test_what_would_lose_something_stays() -> None:
    assert why_stays(PLAIN, [Check(False, False, "tcp_listen", "it listens", loss=True)], 10.0) == "it listens"


def test_the_lists_of_the_admin_count() -> None:
    assert "adopt_users" in why_not_adopted(PLAIN, Config(), "root", ordinary=False)
    assert "adopt_users" in why_not_adopted(PLAIN, Config(adopt_users=("ben",)), "ana", ordinary=True)
    assert "adopt_programs" in why_not_adopted(PLAIN, Config(adopt_programs=("povray",)), "ana", ordinary=True)
    assert not why_not_adopted(PLAIN, Config(adopt_users=("root",), adopt_programs=("awk",)), "root", ordinary=False)
