"""A worker's CPU time includes what it has used on earlier nodes."""

import struct

import pytest

from omcore.shim.trapped import cpu_times
from omcore.shim.trapped.quick_clock import QuickClocks
from tests.shim.kit import ON_X86
from tests.shim.trapped.kit import Trap

pytestmark = ON_X86


@pytest.mark.parametrize(
    ("call", "missing"),
    [
        (("times", 8), [10, 20, 100, 200]),
        (("getrusage", 0), [10, 20]),
        (("getrusage", 1), [1, 2]),
        (("getrusage", -1), [100, 200]),
        (("getrusage", 7), []),
        (("clock_gettime", cpu_times.PROCESS_CLOCK), [30]),
        (("clock_gettime", cpu_times.THREAD_CLOCK), [3]),
        (("clock_gettime", ~0 << 3 | 1), [10]),
        (("clock_gettime", ~0 << 3 | 3), []),
    ],
)
def test_each_call_lacks_its_own_share(space, call, missing):
    trap = Trap(space)
    assert cpu_times.CpuTimes([[trap.pid, 1, 2, 10, 20, 100, 200]]).missing(trap.at(*call)) == missing


@pytest.mark.parametrize(("result", "expected"), [(0, (3, 100_000_000)), (-22, (1, 600_000_000))])
def test_time_is_added_only_to_a_call_that_has_succeeded(space, result, expected):
    trap = Trap(space)
    caller = trap.at("clock_gettime", cpu_times.PROCESS_CLOCK, struct.pack("2q", 1, 600_000_000))
    trap.set(result=result)
    cpu_times.add(caller, [1_500_000_000])
    assert struct.unpack("2q", caller.memory(caller.arguments[1], 16)) == expected


@pytest.mark.parametrize(("name", "is_needed"), [("clock_gettime", True), ("getrusage", False)])
def test_only_frequent_reads_of_the_cpu_clock_get_the_quick_one(space, name, is_needed):
    clocks, caller = QuickClocks([], cpu_times.CpuTimes([])), Trap(space).at(name, cpu_times.PROCESS_CLOCK)
    assert not clocks.is_needed(caller)
    assert any(clocks.is_needed(caller) for _ in range(1000)) == is_needed
