"""The morning after: why the tasks of a list have failed."""

import asyncio
import sys
from functools import partial

import pytest

from omcore.client import connect
from omcore.language.failures import last_error
from omcore.protocol.codec import CHUNK
from omview.cli.root import run_cli
from tests.support.engines.kit import WAIT_S
from tests.support.queuekit import output, submit, tasks, wait

SINGULAR = f"""{sys.executable} -Sc 'print("start"); raise ValueError("matrix is singular")'"""


@pytest.mark.parametrize(
    ("printed", "line"),
    [
        (b"", ""),
        (b"10%\r20%\r\x1b[31mno\tmemory\x1b[0m\n\n", "no memory"),
        (b"Error in f() : singular\nCalls: f -> g\nExecution halted\n", "Error in f() : singular"),
        (b"java.io.IOException: full\n\tat A.main(A.java:3)\n\t... 2 more\n", "java.io.IOException: full"),
        (b"\xff\x1b]0;title\x07", "\ufffd\\x1b]0;title\\x07"),
    ],
)
def test_the_last_line_is_the_error_itself_and_stays_text(printed, line):
    assert last_error(printed) == line


@pytest.mark.criu
async def test_equal_errors_are_counted_and_a_failed_list_stays_in_sight(ash, work, monkeypatch, capfd):
    async def typed(words):
        assert await asyncio.to_thread(run_cli, words.split()) == 0
        return capfd.readouterr()

    for module in ("omcore.client", "omview.cli.logs"):
        monkeypatch.setattr(f"{module}.connect", partial(connect, ash.places.socket))

    across_chunks = f"(yes | head -c {CHUNK - 4}; echo the disk is full) >&2; exit 3"
    job = await submit(ash, work, [SINGULAR, "echo fine", SINGULAR, across_chunks, "exit 4"])
    await wait(ash, job)
    singular = "ValueError: matrix is singular"
    assert [task.error for task in await tasks(ash, job)] == [singular, "", singular, "the disk is full", ""]
    assert (await ash.client.task_output(job, 4, last_bytes=5)).streams[1][1] == b"full\n"
    counts = f"2 × {singular}\n1 × the disk is full\n1 × exit status 4\n"
    assert f"{counts}Each task asked for 1 core" in (await typed("tasks sweep --failed")).err
    assert counts in (await typed("why sweep")).out
    assert (await typed("why sweep.3")).out.splitlines()[1] == singular
    assert "sweep.2 succeeded on ash" in (await typed("why sweep.2")).out
    logs = (await typed("logs sweep --failed -n 1")).out
    assert [line.split()[1] for line in logs.splitlines() if line.startswith("==>")] == [f"sweep.{n}" for n in "1345"]
    assert f"start\n{singular}\n\n==> sweep.3 failed with exit status 1 on ash" in logs
    assert "1/5 done, 4 failed" in (await typed("jobs")).out
    await wait(ash, await submit(ash, work, ["true"]))
    assert "No jobs" in (await typed("jobs")).out
    assert "1/1 done" in (await typed("jobs sweep")).out


@pytest.mark.criu
async def test_what_python_prints_arrives_while_it_runs(ash, work, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    job = await submit(ash, work, [f"{sys.executable} -Sc 'import time; print(1); time.sleep(600)'"])
    async with asyncio.timeout(WAIT_S):
        while (await output(ash, job, 1))[0] != b"1\n":  # noqa: ASYNC110  # output has no event
            await asyncio.sleep(0.1)
    await ash.client.signal(job, 9)
    await wait(ash, job)
