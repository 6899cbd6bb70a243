"""Work that waits for a silent node, its home or a disk says so, and continues when the cause is gone."""

import asyncio
import errno
import sqlite3

import pytest

from omcore.jobs.home.stream_files import LogFile
from omcore.scheduling.queue import store
from omview.cli import resolve
from omview.cli.decisions import _note
from omview.cli.doubts import say_doubts
from omview.cli.wait import _obstacle
from omview.widgets.glance.list_lines import _counts
from tests.support.engines.kit import pair, spec
from tests.support.queuekit import GATE, lines, output, row, runs_through, submit, tasks, wait
from tests.support.waiting import until

pytestmark = pytest.mark.criu


async def test_a_list_names_its_silent_node_and_one_command_frees_all(ash, birch, work, capsys):
    await pair(ash, birch)
    job = await submit(ash, work, [f"echo x >>log; {GATE}"] * 2, on="birch")
    single = (await ash.client.start(spec("sleep", "600", on="birch", detach=True))).job
    await until(lambda: len(lines(work / "log")) == 2 and not any(h.launching for h in ash.node.jobs.homes.values()))
    await birch.close()
    await until(lambda: row(ash, job).stalled and row(ash, single).doubt)
    shown = row(ash, job)
    assert (shown.state_word, shown.queue.words, shown.queue.left_s) == ("stalled", "0/2 done, 2 stalled", None)
    say_doubts(ash.node.jobs.jobs.home_views())
    assert "sweep.1" not in (listed := capsys.readouterr().out)
    for text in (listed, _note(shown), _obstacle(shown)):
        assert "stalled" in text
        assert "omview resolve all off birch" in text
    on_screen_1 = ["".join(text for text, _ in part) for part in _counts(shown, shown.queue, look=None)]
    assert on_screen_1 == ["0/2 done", "! 2 stalled"]
    view = await ash.client.snapshot()
    await resolve._all_off(ash.client, view, next(node for node in view.nodes if node.name == "birch"), yes=True)
    await until(lambda: row(ash, job).queue.waiting == 2)
    assert (row(ash, job).stalled, row(ash, single).state_word) == (False, "lost")
    (work / "go").touch()
    await birch.reboot()
    assert await runs_through(ash, job)
    again = "an earlier run on birch was interrupted by a reboot or another failure"
    assert [(task.runs, task.note.partition("; ")[0]) for task in await tasks(ash, job)] == [(2, again)] * 2


async def test_a_runner_shows_the_list_of_a_silent_home_and_advises_no_takeover(ash, birch, work):
    await pair(ash, birch)
    job = await submit(ash, work, [f"echo early; {GATE}"], on="birch")
    await until(lambda: any(copy.streams.acked[0] for copy in birch.node.jobs.copies.values()))
    await ash.close()
    (work / "go").touch()
    view = await birch.until(lambda view: [one.state_word for one in view.jobs] == ["stalled"] * 2)
    found = {one.name: one for one in view.jobs}
    assert (found["sweep"].id, found["sweep.1"].doubt.choices) == (job, ())
    assert "its home ash is not responding" in found["sweep"].note
    assert "it has ended" in found["sweep.1"].note
    await ash.reopen()
    assert (await wait(ash, job)).status == 0


async def test_output_that_waits_for_the_disk_is_named_until_there_is_room(ash, work, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(LogFile, "append", full)
        job = await submit(ash, work, [f"echo result; {GATE}"])
        await until(lambda: row(ash, job).stalled)
        assert row(ash, job).note == "its output waits: No space left on device"
    await until(lambda: (row(ash, job).state_word, row(ash, job).note) == ("running", ""))
    (work / "go").touch()
    await wait(ash, job)
    assert await output(ash, job, 1) == (b"result\n", b"")


async def test_a_full_disk_does_not_lengthen_the_pause_between_starts(ash, work, monkeypatch):
    tries = []

    def full(*_):
        tries.append(1)
        raise sqlite3.OperationalError("database or disk is full")

    monkeypatch.setattr("omcore.scheduling.queue.dispatch.AVOID_S", 0.05)
    with monkeypatch.context() as patch:
        patch.setattr(store, "_begin", full)
        job = await submit(ash, work, ["true"])
        await until(lambda: len(tries) > 14)  # with doubling pauses, that takes minutes
        assert row(ash, job).stalled
        assert "disk is full" in row(ash, job).note
    async with asyncio.timeout(30):
        assert (await wait(ash, job)).status == 0
