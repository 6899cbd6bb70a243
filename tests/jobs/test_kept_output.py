"""Output outlasts an absent home, and is kept within limits that show."""

import os
import random
import shutil

import pytest

from omcore.engine.node import job_manager, log_budget
from omcore.jobs.home.stream_files import LogFile
from omcore.shim import stdio
from omcore.shim.namespaces import Host
from omcore.types import replace
from omview.cli import logs
from omview.cli.connect import view_with
from omview.cli.find import find_job
from tests.support.engines.kit import pair, spec, until
from tests.support.queuekit import GATE, output, submit, tasks, wait

MIB = 1 << 20
LAST = 700_000
NUMBERS = b"".join(b"%d\n" % n for n in range(1, LAST + 1))


def pieces(log):
    offset = log.kept_from(0)
    while data := log.read(offset, MIB):
        yield offset, data
        offset = log.kept_from(offset + len(data))


def test_a_log_keeps_its_beginning_and_end_also_when_reopened_shrunk_and_rewound(tmp_path):
    data, log = random.Random(1).randbytes(12 * MIB), LogFile(tmp_path / "out", 4 * MIB)
    log.append(data)
    log.trim(log.end)
    log.close()
    log = LogFile(tmp_path / "out", 4 * MIB)
    assert list(pieces(log)) == [(at * MIB, data[at * MIB :][:MIB]) for at in (0, 1, 10, 11)]
    assert log.shrink(0, log.end) == 3 * MIB
    assert [piece for _, piece in pieces(log)] == [data[: MIB // 2], data[-MIB // 2 :]]
    assert (tmp_path / "out").stat().st_blocks * 512 < 2 * MIB
    log.rewind(100)
    log.append(b"again")
    assert list(pieces(log)) == [(0, data[:100] + b"again")]
    log.close()


def test_a_full_spool_blocks_visibly_and_loses_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(stdio, "AFTER_S", 0.0)
    monkeypatch.setattr(stdio, "MOST_BYTES", MIB)
    relay, host, written, got = stdio.Relay([]), Host(), bytearray(), bytearray()
    stream, dice = relay.streams["out"], random.Random(2)
    while not relay.output_waits:
        written += (piece := dice.randbytes(50_000))
        os.write(relay.job_fds[1], piece)
        while not stream.full and stream.read():
            relay.tend_spools(host, str(tmp_path), ended=False)
    assert MIB < stream.made < 2 * MIB
    while len(got) < len(written):
        got += stream.kept
        stream.sent = stream.buffered
        stream.acknowledge(stream.sent)
        if not stream.full:
            stream.read()
    relay.tend_spools(host, str(tmp_path), ended=False)
    assert (got == written, relay.output_waits, stream.spool.stored) == (True, False, 0)
    relay.close()


@pytest.mark.criu
async def test_a_task_runs_on_without_its_home_and_its_large_output_stays_a_file(ash, birch, work, capfdbinary):
    await pair(ash, birch)
    job = await submit(ash, work, [f"echo e >&2; {GATE}; seq {LAST}; touch printed"], on="birch")
    await until(lambda: any(copy.streams.acked[1] for copy in birch.node.jobs.copies.values()))
    await ash.close()
    (work / "go").touch()
    await until((work / "printed").exists)
    await birch.revive()
    await birch.until(lambda view: [one.state_word for one in view.jobs] == ["stalled"] * 2)
    await ash.reopen()
    assert (await wait(ash, job)).status == 0
    await ash.close()
    shutil.rmtree(ash.places.state / "jobs")
    await ash.reopen()
    assert await output(ash, job, 1) == (NUMBERS, b"e\n")
    assert sum(path.stat().st_size for path in ash.places.state.glob("queue.db*")) < MIB
    capfdbinary.readouterr()
    await logs._print_task(ash.client, job, 1, "sweep.1", 2)
    assert capfdbinary.readouterr() == (b"699999\n700000\n", b"e\n")


@pytest.mark.criu
async def test_the_last_error_is_found_at_the_end_of_a_large_log(ash, work):
    await wait(ash, job := await submit(ash, work, ["seq 300000 >&2; echo 'error: no luck' >&2; exit 1"]))
    assert [task.error for task in await tasks(ash, job)] == ["error: no luck"]
    assert (await output(ash, job, 1))[1] == NUMBERS[: NUMBERS.index(b"300001")] + b"error: no luck\n"


@pytest.mark.criu
async def test_a_detached_result_lasts_and_logs_marks_what_the_budget_has_cut(ash, monkeypatch, capfdbinary):
    monkeypatch.setattr(job_manager, "KEEP_ENDED", 0)
    monkeypatch.setattr(logs.signal, "signal", lambda *_: None)
    await ash.client.start(replace(spec("seq", str(LAST), detach=True), name="friday"))
    await until(lambda: not ash.node.jobs.homes)
    await ash.reboot()
    job = find_job(await view_with(ash.client, "friday"), "friday")
    assert (job.status, b"".join([item.data async for item in ash.client.logs(job.id)]) == NUMBERS) == (0, True)
    assert sum([len(item.data) async for item in ash.client.logs(job.id, last_bytes=10)]) == 10
    monkeypatch.setattr(log_budget, "MOST_BYTES", MIB)
    monkeypatch.setattr(log_budget, "AGAIN_S", 0.0)
    (path,) = ash.places.state.glob("output/*/*/*")
    await until(lambda: path.stat().st_blocks * 512 < 2 * MIB)
    capfdbinary.readouterr()
    await logs._print_job(ash.client, job, follow=False, last=None)
    out, err = capfdbinary.readouterr()
    assert out == NUMBERS[: MIB // 2] + NUMBERS[MIB // 2 - len(out) :]
    assert f"omview: {len(NUMBERS) - len(out):,} bytes were not kept here".encode() in err
