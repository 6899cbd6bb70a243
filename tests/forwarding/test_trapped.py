"""A worker's calls that depend on the place give what they give on one machine."""

import asyncio
import subprocess
import sys

import pytest

from omcore.errors import OmError
from tests.support.engines.kit import meet
from tests.support.tiers import long_except
from tests.support.workers.kit import MARKS, PROGRAMS, again_in_a_moment, job

pytestmark = [*MARKS, pytest.mark.shares_engines]
STAY_AWAY = (
    *("relatives", "group", "signals_all_the_time", "clocks", "hot_clock", "directory_lock", "var_lock", "kept_lock"),
    *("seeks_in_output", "inherited_log", "background", "looks", "debugger", "temporary_files"),
)
RETURN = (
    *("connects", "sends_datagram", "abstract_socket", "listens", "unknown_call"),
    *("maps_temporary_file", "maps_deleted_file"),
)


async def plainly(place, scene):
    (place := place / "plain").mkdir()
    (place / "go").touch()
    command = [sys.executable, PROGRAMS / "places.py", scene]
    done = await asyncio.to_thread(subprocess.run, command, cwd=place, capture_output=True, text=True, timeout=60)
    assert not done.returncode, done.stderr
    assert "Traceback" not in done.stderr
    return 0, [line for line in done.stderr.splitlines() if not line.startswith("worker ")]


@pytest.mark.parametrize("scene", long_except(STAY_AWAY + RETURN, "relatives", "clocks", "looks", "connects"))
async def test_it_is_as_on_one_machine(work, ash, birch, scene):
    await meet(ash, birch)
    async with job(ash, work, "places.py", scene) as made:
        await made.send(*await made.workers(), "birch")
        (made.place / "go").touch()
        assert await made.end() == await plainly(work, scene)
        assert (made.returns(), made.notices) == (int(scene in RETURN), [])


@pytest.mark.long
async def test_a_worker_moves_to_a_node_whose_probe_of_the_kernel_was_cut_off(work, ash, birch):
    await meet(ash, birch)
    birch.node.jobs.jobs.probed.add(cache := birch.places.runtime / "criu.kdat")
    cache.unlink(missing_ok=True)
    async with job(ash, work, "places.py", "relatives") as made:
        await made.send(*await made.workers(), "birch")
        (made.place / "go").touch()
        assert await made.end() == await plainly(work, "relatives")


@pytest.mark.long
@pytest.mark.parametrize(
    "scene",
    [
        "background",
        "signals_all_the_time",
        "clocks",
        "hot_clock",
        "kept_lock",
        "inherited_log",
        "seeks_in_output",
        "looks",
    ],
)
async def test_also_after_both_have_moved_on(work, ash, birch, scene):
    await meet(ash, birch)
    async with job(ash, work, "places.py", scene) as made:
        part = await made.send(*await made.workers(), "birch")
        for moved, to in (part, "ash"), (made.id, "birch"), (part, "birch"), (part, "ash"):
            await again_in_a_moment(lambda moved=moved, to=to: ash.client.migrate(moved, to))
        (made.place / "go").touch()
        assert await made.end() == await plainly(work, scene)


OWN_FILTER = """
import ctypes, os, struct, time
if os.fork():
    os.wait()
else:
    print("worker", os.getpid(), flush=True)
    while not os.path.exists("go"): time.sleep(0.01)
    allow, libc = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000)), ctypes.CDLL(None)
    assert not libc.prctl(22, 2, struct.pack("HP", 1, ctypes.addressof(allow)), 0, 0)
    while not os.path.exists("stop"): print("away", os.getpid(), flush=True), time.sleep(0.05)
    print(open("/proc/self/status").read().partition("Seccomp_filters:")[2].split()[0], os.getppid() > 1)
"""


async def test_a_filter_of_the_program_is_never_dropped(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", OWN_FILTER) as made:
        (pid,) = await made.workers()
        part = await made.send(pid, "birch")
        (made.place / "go").touch()
        await made.works_away(pid)
        with pytest.raises(OmError, match="seccomp"):
            await ash.client.migrate(part, "ash")
        assert await made.end() == (0, ["2 True"])
