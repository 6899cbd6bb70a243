"""A worker's calls on the rest of its job are made by its deputy, and no others."""

import pytest

from omcore.shim.trapped.relatives import Relatives
from tests.shim.kit import ON_X86
from tests.shim.trapped.kit import Trap

pytestmark = ON_X86
FAR = 5_000_000  # above every PID, so not in the pod


@pytest.fixture
def root(space):
    return Trap(space)


@pytest.mark.parametrize(
    ("call", "made"),
    [
        (("getppid",), [["getppid"]]),
        (("kill", FAR, 15), [["kill", FAR, 15, 0]]),
        (("kill", -FAR, 15), [["kill", -FAR, 15]]),
        (("kill", 0, 15), [["kill", 0, 15]]),
        (("kill", -1, 15), []),
        (("getpriority", 0, FAR), [["getpriority", 0, FAR, 0]]),
        (("rt_sigqueueinfo", FAR, 10, b"i" * 128), [["rt_sigqueueinfo", FAR, 10, b"i" * 128]]),
        (("setpgid", 0, 0), [["setpgid", 0, 0]]),
        (("setpgid", 0, FAR), []),
    ],
)
def test_a_call_of_the_root(root, call, made):
    assert Relatives(root.pid, group=FAR).for_deputy(root.at(*call)) == made


def test_calls_among_the_workers_own_processes_stay_in_the_pod(space, root):
    relatives, child = Relatives(root.pid, group=FAR), Trap(space)
    for call in (("getppid",), ("setpgid", 0, 0), ("kill", root.pid, 15), ("kill", -root.pid, 15), ("kill", 0, 15)):
        assert relatives.for_deputy(child.at(*call)) == []


def test_a_root_that_has_left_its_jobs_group_signals_only_its_own(root):
    relatives = Relatives(root.pid, group=FAR)
    relatives.for_deputy(root.at("setpgid", 0, 0))
    assert relatives.for_deputy(root.at("kill", 0, 15)) == []
