"""Neither ended jobs nor idle callers use up an engine's descriptors."""

import asyncio
import os
import socket
from contextlib import ExitStack, suppress
from types import SimpleNamespace

import pytest

from omcore.capture.temp_files.home_search import DEPUTIES_SOCKET
from omcore.engine.node.deputy_server import SPARE_CONNECTIONS
from omcore.moves.parts.deputy_listeners import UNANSWERED
from omcore.moves.parts.tunnel import PAUSE_S, Tunnels
from tests.support.engines.kit import attached, pair, spec
from tests.support.engines.parts import job
from tests.support.waiting import until

pytestmark = pytest.mark.io


def open_below(place):
    found = []
    for fd in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            found.append(os.readlink(f"/proc/self/fd/{fd}"))
    return [path for path in found if path.startswith(f"{place}/")]


@pytest.mark.criu
@pytest.mark.slow
async def test_an_ended_job_keeps_no_file_open(ash):
    place = ash.node.jobs.jobs.homes_store.root
    one = await attached(ash.client.run(spec("sh", "-c", "echo said; exec sleep 600", detach=True)))
    await until(lambda: ash.node.jobs.homes[one].terminal.logs["out"].end)
    assert open_below(place)
    ash.node.jobs.homes[one].signal(9)
    for _ in range(2):
        await until(lambda: not open_below(place))
        assert (await ash.client.output(one)).streams[0] == (0, b"said\n")
        await until(lambda: not open_below(place))
        await ash.revive()


@pytest.mark.criu
@pytest.mark.slow
@pytest.mark.long
async def test_idle_callers_get_few_connections(root, ash, birch, monkeypatch):
    await pair(ash, birch)
    counts, add = {True: [], False: []}, Tunnels.add

    def counted(ends, *more):
        add(ends, *more)
        counts[ends.to_home].append(len(ends.open))

    monkeypatch.setattr(Tunnels, "add", counted)
    async with job(ash, root) as made:
        pid = await made.works("bb")
        await made.send("bb", "birch")
        await made.goes_on("bb")
        with ExitStack() as callers:
            for _ in range(80):
                caller = callers.enter_context(socket.socket(socket.AF_UNIX))
                await asyncio.to_thread(caller.connect, f"/proc/{pid}/root{DEPUTIES_SOCKET}")
            await until(lambda: len(counts[True]) > 2 * UNANSWERED + 1 and len(counts[False]) > SPARE_CONNECTIONS)
            await made.goes_on("bb")
        assert max(counts[False]) == 2 + SPARE_CONNECTIONS
        assert max(counts[True]) <= 2 + SPARE_CONNECTIONS + UNANSWERED
        await made.send("ccc", "birch")
        await made.goes_on("ccc")
    assert made.complete("a", "bb", "ccc") == ["status 1", "status 2", "status 3"]


def test_one_users_deputies_do_not_delay_those_of_another():
    ends = Tunnels(SimpleNamespace(post=None, now=lambda: 0.0), to_home=True)
    assert max(ends.next_turn(1000) for _ in range(500)) == pytest.approx(500 * PAUSE_S)
    assert ends.next_turn(1001) == pytest.approx(2 * PAUSE_S)
