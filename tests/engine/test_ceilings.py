"""No fixed rate, window or poll holds back work that was admitted.  Each test stops the timer or empties the bucket."""

import asyncio
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

from omcore.jobs.registry import Jobs
from omcore.jobs.runner import streams
from omcore.keys.guard import MessageVerdict
from omcore.monitor import named_jobs
from omcore.protocol import frames, messages, requests
from omcore.protocol.input_window import InputWindow
from omcore.protocol.messages import Rate
from omcore.runtime.rates import rate_of
from omcore.scheduling.queue import batch_store, batches
from omcore.scheduling.queue.dependencies import Dependencies
from omcore.types import OutputFiles, replace
from omview.cli.slurm.batch_jobs import BatchJob
from omview.cli.slurm.values import folded
from omview.terminal.delivery import Deliveries
from omview.terminal.input_feed import read_piece
from tests.support.engines import parts
from tests.support.engines.kit import attached, heard, pair, spec
from tests.support.queuekit import GATE, batch, batch_rows, output, submit, wait
from tests.support.waiting import WAIT_S, until

pytestmark = [pytest.mark.io, pytest.mark.criu]
NEVER_S = 3600.0
PRINTS_MUCH = """
import os, time
print('a 9 ', flush=True)
while not os.path.exists('stop'):
    time.sleep(0.01)
print('x' * 5_000_000)
"""


def allow_only(monkeypatch, rate, count):
    """Let a rate admit so many messages, and no more."""
    monkeypatch.setattr(rate, "_value_", (float(count), 1e-9))


def dropped(*engines):
    return sum(
        count for one in engines for (_, why), count in one.node.guard.dropped.items() if why is MessageVerdict.RATE
    )


async def test_a_long_stream_waits_for_no_timer_and_no_rate(ash, birch, monkeypatch):
    await pair(ash, birch)
    stream = ash.client.run(spec("cat", on="birch"))
    await attached(stream)
    monkeypatch.setattr(streams, "FLUSH_S", NEVER_S)
    allow_only(monkeypatch, Rate.JOB, 20)
    pieces, window, printed = heard(ash, messages.StreamOut, monkeypatch), InputWindow(), 0
    async with asyncio.timeout(WAIT_S):
        while printed < 60 * frames.BULK:
            if isinstance(item := await anext(stream), requests.Output):
                stream.send(requests.Consumed("out", printed := item.offset + len(item.data)))
            elif isinstance(item, requests.InputState):
                window.acknowledge(item.taken, item.typed, item.again)
            while window.numbered and not window.full:
                window.add(bytes(frames.BULK))
                for offset, data in window.take_unsent():
                    stream.send(requests.Input(offset, data))
    assert not dropped(ash, birch)
    assert 20 < len(pieces) < pieces[-1].offset / frames.MAX_DATA


async def test_only_the_streams_of_a_shared_job_and_awaited_answers_are_free(ash, birch, monkeypatch):
    await pair(ash, birch)
    job = await attached(ash.client.run(spec("sleep", "600", detach=True)))
    for rate in (Rate.JOB, Rate.TALK):
        allow_only(monkeypatch, rate, 2)
    for message in (
        messages.StreamOut(job, 0, 0, "out", 0, b"x"),
        messages.StreamAck(job, "out", 1),
        messages.Answer(1, b""),
    ):
        before = dropped(ash)
        for _ in range(10):
            ash.node.packets._take(birch.node.me, messages.PEER.encode(message))
        assert dropped(ash) >= before + 8


def test_a_busy_pipe_is_read_in_large_pieces(monkeypatch):
    reader, writer = os.pipe()
    read = os.read

    def refilled(fd, size):
        data = read(fd, size)
        os.write(writer, bytes(len(data)))
        return data

    os.write(writer, bytes(frames.MAX_DATA))
    with monkeypatch.context() as patch:
        patch.setattr(os, "read", refilled)
        size = len(read_piece(reader))
    os.close(reader)
    os.close(writer)
    assert 2 * frames.MAX_DATA < size <= frames.BULK


@pytest.fixture
def holds(monkeypatch):
    """The jobs for which questions are held.  None of those is answered before their end."""
    found, until_ended = [], Jobs.until_ended

    async def for_ever(jobs, awaited, seconds):
        if held := [job for job in awaited if job in jobs.homes or job in jobs.queued]:
            found.append(held)
        await until_ended(jobs, held, NEVER_S)

    monkeypatch.setattr(Jobs, "until_ended", for_ever)
    monkeypatch.setattr(named_jobs, "ANSWER_S", NEVER_S)
    return found


@pytest.mark.parametrize("is_list", [False, True])
@pytest.mark.parametrize("at_home", [False, True])
async def test_one_held_question_tells_of_an_end(ash, birch, work, holds, is_list, at_home):
    await pair(ash, birch)
    if is_list:
        job = await submit(ash, work, [GATE, GATE])
    else:
        job = (await ash.client.start(replace(spec("sh", "-c", GATE, detach=True), cwd=str(work)))).job

    async def looks():
        return [found[job].status async for found in (ash if at_home else birch).client.watch(job)]

    async with asyncio.timeout(WAIT_S):
        waiting = asyncio.create_task(looks())
        await until(lambda: holds)
        (work / "go").touch()
        assert (await waiting, holds) == ([None, 0], [[job]])


async def test_a_question_about_an_array_is_held_until_its_end(ash, work, holds):
    number = (await batch(ash, work, GATE, indexes=(1, 2))).number
    async with asyncio.timeout(WAIT_S):
        asking = asyncio.create_task(batch_rows(ash, numbers=(number,), hold_s=1.0))
        await until(lambda: holds)
        (work / "go").touch()
        assert [row.state for row in await asking] == ["done", "done"]


async def test_what_comes_after_a_job_waits_for_no_tick(ash, work, monkeypatch):
    monkeypatch.setattr(Dependencies, "tick", lambda _: None)
    first = (await ash.client.start(replace(spec("sh", "-c", GATE, detach=True), cwd=str(work)))).job
    second = await submit(ash, work, ["true"], after=(first,))
    (work / "go").touch()
    assert (await wait(ash, second)).status == 0


async def test_the_output_of_a_list_comes_with_its_pages(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    lines = ["echo a; echo b >&2", "true", "seq 20000", *["head -c 40000 /dev/urandom | tee $OMVIEW_TASK"] * 6]
    await wait(ash, job := await submit(ash, work, lines))
    await birch.client.snapshot()
    allow_only(monkeypatch, Rate.ORDER, 0)
    found = [whole and whole.streams[:2] async for _, whole in birch.client.tasks_with_output(job)]
    assert found[:3] == [((0, b"a\n"), (0, b"b\n")), ((0, b""), (0, b"")), None]
    assert [out for (_, out), _ in found[3:]] == [(work / str(number)).read_bytes() for number in range(4, 10)]
    assert await output(birch, job, 3) == (b"".join(b"%d\n" % n for n in range(1, 20001)), b"")
    assert not dropped(ash)


async def test_small_output_files_come_with_the_pages_too(ash, work):
    files = OutputFiles(str(work / "out-%a"))
    await wait(ash, job := (await batch(ash, work, "echo $OMVIEW_TASK", indexes=(1, 2), output=files)).job)
    assert [whole.streams[0][1] async for _, whole in ash.client.tasks_with_output(job)] == [b"1\n", b"2\n"]


@pytest.mark.parametrize(
    ("request_", "rate"),
    [
        (requests.AskTasks("0" * 32), Rate.READ),
        (requests.AskPlan("0" * 32), Rate.TALK),
        (requests.Signal("0" * 32, 9), Rate.ORDER),
        (requests.Retry("0" * 32), Rate.ORDER),
    ],
)
def test_only_forwarded_questions_leave_the_rate_of_orders(request_, rate):
    assert rate_of(messages.Forward(requests.CONTROL.encode(request_))) is rate


async def test_the_waiting_tasks_of_an_array_come_as_a_few_rows(ash, work):
    first = (await batch(ash, work, GATE)).number
    indexes = (*range(1, 3001), *range(5000, 6000, 7), 4000, 3999)
    number = (await batch(ash, work, "true", indexes=indexes, after_ok=(first,))).number
    await ash.client.steer_batch(requests.SteerBatch(number, "cancel", index=10))
    rows = await batch_rows(ash, numbers=(number,), unended=True, folded=("waiting",))
    spans = [BatchJob(msgspec.to_builtins(row)).indexes for row in rows]
    assert spans == [range(1, 10), range(11, 3001), range(5000, 6000, 7), range(4000, 4001), range(3999, 4000)]
    assert folded(spans).startswith("1-9,11-3000,3999-4000,5000,5007,")


async def test_folded_rows_continue_on_the_next_page(ash, work, monkeypatch):
    for module in (batch_store, batches):
        monkeypatch.setattr(module, "PAGE_ROWS", 2)
    first = (await batch(ash, work, GATE)).number
    number = (await batch(ash, work, "true", indexes=(1, 2, 3, 7, 8, 9, 20, 21), after_ok=(first,))).number
    rows = await batch_rows(ash, numbers=(number,), folded=("waiting",))
    assert [(row.index, row.more) for row in rows] == [(1, 2), (7, 2), (20, 1)]


async def test_a_part_that_prints_much_gets_it_all_through_its_deputy(ash, birch, work):
    await pair(ash, birch)
    async with parts.job(ash, work, f'cd $1; {sys.executable} -c "{PRINTS_MUCH}" a & echo $! >a.pid; wait') as made:
        await made.works("a")
        await made.send("a", "birch")
    assert made.said == b"a 9 \n" + b"x" * 5_000_000 + b"\n"


def test_a_reader_that_does_not_block_is_waited_for_without_a_timer(monkeypatch):
    monkeypatch.setattr(time, "sleep", None)
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with open(reader, "rb") as pipe, ThreadPoolExecutor() as pool:
        got = pool.submit(pipe.read)
        try:
            Deliveries().open("out", writer).write(0, bytes(5_000_000))
        finally:
            os.close(writer)
        assert len(got.result()) == 5_000_000
