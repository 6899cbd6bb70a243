"""In each of the five ways of moving, every scene of carried state is exact, or is refused as listed and unharmed."""

from __future__ import annotations

import os
import platform
import re
import shutil
import sys
from pathlib import Path

import pytest

from omcore.forwarding import fuse
from omcore.host.linux import kernel
from tests.generated.as_user import ANY_USER, run_as
from tests.support.adoptkit import CAN_ADOPT
from tests.support.engines.kit import pair
from tests.support.scenes import carried, memorykit, process_state, timing, ways

pytestmark = [pytest.mark.io, pytest.mark.shares_engines, *CAN_ADOPT]

SCENES = {
    name: getattr(module, name)
    for module in (carried, memorykit, process_state, timing)
    for name in ways.scenes_of(module)
}
ROOT = os.geteuid() == 0
X86 = platform.machine() == "x86_64"
POSSIBLE = {
    **dict.fromkeys(("sleeping", "transfers", "interrupted_sleeps", "sleeps_that_run_out"), X86),
    **dict.fromkeys(("sleep_in_the_c_library", "cpu_clocks", "peak_of_children"), X86),
    "java": shutil.which("javac"),
    "strict_mode": ROOT,
    "connection_that_shares_its_port": kernel.VERSION >= (6, 3),
    "wide": Path("/proc/sys/vm/overcommit_memory").read_text() != "2\n",
}
SHORT = {
    ("handlers_of_timers", "part"),
    ("killed_children", "adoption"),
    ("handler_for_children", "adoption"),
    ("handlers_while_it_computes", "plain"),
    ("alarm_comes_once", "adoption"),
    ("orphans_of_its_children", "part"),
    ("deleted_working_directory", "saved"),
    ("opened_links", "saved"),
    ("peek_offsets", "saved"),
    ("epoll", "streamed"),
    ("opened_links", "separate"),
}
"""These run with the short tests."""

WITH_INNER_TCP = ("half_closed_connection", "peek_offsets", "connection_that_shares_its_port")
WITH_TERMINALS = ("hangups", "terminals", "pager")
OF_WHOLE_JOBS = {
    "held_outside": "deleted_shared:",
    # The two engines share a network, in which the original still has its ports.
    **dict.fromkeys(("unread_datagrams", "socket_options"), "port_taken:"),
    **dict.fromkeys(WITH_INNER_TCP, "one_network:"),
}
RETURNED = ("abandoned_connection", "deleted_files", "closed_listener")
"""After its first move the worker returns to its job's node for a file in /tmp, and keeps that open."""
REFUSED = {
    "plain": OF_WHOLE_JOBS,
    "separate": OF_WHOLE_JOBS,
    "streamed": OF_WHOLE_JOBS | dict.fromkeys(("leases", "unnamed_file_and_idle_pipe"), "not_streamed:"),
    "part": {
        **dict.fromkeys(WITH_TERMINALS, "terminal:"),
        **dict.fromkeys((*WITH_INNER_TCP, "socket_options"), "tcp_inside:"),
        **dict.fromkeys(("locks", "leases"), "lock:"),
        **dict.fromkeys(RETURNED, "transient: .* together with its job"),
        "segments": "sysv:",
        "pipe_end_in_a_socket": "worker_holds:",
        "unread_datagrams": "port_taken:",
        "unnamed_file_and_idle_pipe": "fifo:",
    },
    "adoption": {
        **dict.fromkeys(WITH_INNER_TCP, "one_network:"),
        "socket_options": "port_taken:",
        "leases": "lock_stays:",
        "segments": "sysv:",
        "unread_datagrams": "transient: .* has not yet read a datagram",
    },
    "saved": {
        "held_outside": "deleted_shared:",
        "leases": ".* has a lease on",
    },
}
"""By way and scene, the pattern with which each "code: text" of its refusals begins.  No other case may be refused."""
MOVES_ANYWAY = {
    **{(scene, "adoption"): 1 for scene in (*WITH_INNER_TCP, "socket_options")},
    ("pager", "part"): 3,
    **{(scene, "part"): 1 for scene in RETURNED},
}
"""How many moves of a refused case succeed, if any do.  Of the two programs of `pager`, only one makes a terminal."""


def case(scene: str, way: str):
    marks = [pytest.mark.skipif(not POSSIBLE.get(scene, True), reason="not on this machine, or not for this user")]
    if way == "separate":
        marks.append(pytest.mark.skipif(not fuse.may_mount(), reason="home's files need /dev/fuse"))
    return pytest.param(scene, way, marks=marks if (scene, way) in SHORT else [*marks, pytest.mark.long])


@pytest.mark.parametrize(("scene", "way"), [case(scene, way) for way in ways.NAMES for scene in SCENES])
async def test_it_is_exact_or_refused(scene, way, ash, birch):
    await pair(ash, birch)
    with (taken := ways.Way(way, ash, birch)).taken():
        await SCENES[scene]()
    refusals = taken.refusals
    if expected := REFUSED[way].get(scene):
        assert refusals, "it is no longer refused: take it out of REFUSED"
        assert [one for one in refusals if not re.match(expected, one)] == []
        assert taken.moves == MOVES_ANYWAY.get((scene, way), 0)
    else:
        assert refusals == []


def test_every_listed_case_exists():
    listed = {(scene, way) for way, scenes in REFUSED.items() for scene in scenes}
    assert {scene for scene, _ in listed} <= set(SCENES)
    assert set(MOVES_ANYWAY) <= listed
    assert not listed & SHORT, "the short tests must really move"


@pytest.mark.timeout(1800)  # it runs all scenes, each with the usual limit
@pytest.mark.skipif(not ROOT, reason="as an ordinary user all the other tests are this")
@pytest.mark.parametrize(
    "chosen", ["adoption and (handler or killed)", *(pytest.param(way, marks=pytest.mark.long) for way in ways.NAMES)]
)
def test_an_ordinary_user_has_the_same(chosen):
    words = ["-q", "-p", "no:cacheprovider", "-m", "", "-k", f"exact_or_refused and {chosen}"]
    assert run_as(ANY_USER, [sys.executable, "-m", "pytest", __file__, *words]) == 0
