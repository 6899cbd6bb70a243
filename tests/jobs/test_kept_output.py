"""Output outlasts an absent home, and is kept within limits that show."""

import errno
import os
import random
import shutil
from unittest.mock import Mock

import pytest

from omcore.engine.node import job_manager, log_budget
from omcore.errors import Refused
from omcore.jobs.home import home_streams
from omcore.jobs.home.stream_files import LogFile
from omcore.scheduling.queue import large_output
from omcore.shim import stdio
from omcore.shim.namespaces import Host
from omcore.types import replace
from omview.cli import logs
from omview.cli.connect import view_with
from omview.cli.find import find_job
from tests.support.engines.kit import pair, spec
from tests.support.queuekit import GATE, output, submit, tasks, wait
from tests.support.waiting import until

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
    await logs._print_task(ash.client, job, 1, "sweep.1", 2, logs.Gaps())
    assert capfdbinary.readouterr() == (b"699999\n700000\n", b"e\n")


@pytest.mark.criu
async def test_the_last_error_is_found_at_the_end_of_a_large_log(ash, work):
    await wait(ash, job := await submit(ash, work, ["seq 300000 >&2; echo 'error: no luck' >&2; exit 1"]))
    assert [task.error for task in await tasks(ash, job)] == ["error: no luck"]
    assert (await output(ash, job, 1))[1] == NUMBERS[: NUMBERS.index(b"300001")] + b"error: no luck\n"


@pytest.mark.criu
async def test_a_detached_result_lasts_and_logs_fails_at_a_gap(ash, monkeypatch, capfdbinary):
    monkeypatch.setattr(job_manager, "KEEP_ENDED", 0)
    monkeypatch.setattr(logs.signal, "signal", lambda *_: None)
    await ash.client.start(replace(spec("seq", str(LAST), detach=True), name="friday"))
    await until(lambda: not ash.node.jobs.homes)
    await ash.reboot()
    job = find_job(await view_with(ash.client, "friday"), "friday")
    assert (job.status, b"".join([item.data async for item in ash.client.logs(job.id)]) == NUMBERS) == (0, True)
    assert sum([len(item.data) async for item in ash.client.logs(job.id, last_bytes=10)]) == 10
    (path,) = ash.places.state.glob("output/*/*/*")
    log = LogFile(path, 2 * MIB)
    log.shrink(MIB, log.end)
    log.close()
    capfdbinary.readouterr()
    await logs._print_job(ash.client, job, follow=False, last=1, polls=False)
    assert capfdbinary.readouterr() == (b"700000\n", b"")
    with pytest.raises(Refused, match="incomplete"):
        await logs._print_job(ash.client, job, follow=False, last=None, polls=False)
    out, err = capfdbinary.readouterr()
    assert out == NUMBERS[: MIB // 2] + NUMBERS[MIB // 2 - len(out) :]
    assert f"omview: {len(NUMBERS) - len(out):,} bytes of friday were not kept here".encode() in err


@pytest.mark.parametrize(
    ("is_result", "is_read", "is_whole"), [(True, True, True), (False, False, True), (False, True, False)]
)
def test_only_the_copy_of_what_a_reader_has_is_cut_and_it_never_stalls(
    tmp_path, monkeypatch, is_result, is_read, is_whole
):
    monkeypatch.setattr(home_streams, "COPY_BYTES", 2 * MIB)
    streams, reader, piece = home_streams.Terminal(tmp_path, 0, is_result=is_result), Mock(), b"x" * (1 << 16)
    if is_read:
        streams.attach(reader, (0, 0, 0))
    for at in range(0, 4 * MIB, len(piece)):
        streams.deliver("out", at, piece)
        streams.consumed(reader, "out", at + len(piece))
    streams.shrink("out", 0)
    assert streams.logs["out"].kept_bytes == (4 * MIB if is_whole else MIB)
    streams.deliver("out", 4 * MIB, piece)
    streams.no_room = "no room"
    if is_whole:
        with pytest.raises(OSError, match="no room"):
            streams.deliver("out", 4 * MIB + len(piece), piece)
    else:
        streams.deliver("out", 4 * MIB + len(piece), piece)
    streams.close()


def test_a_large_log_is_kept_whole_where_there_are_no_hard_links(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EPERM, "no links")))
    log, place = LogFile(tmp_path / "out", 4 * MIB), large_output.place_of(tmp_path, "job")
    log.append(data := b"0123456789" * 200_000)
    large_output._link({"out": log}, place, "job")
    log.close()
    assert (place / "job.out").read_bytes() == data


@pytest.mark.criu
async def test_a_detached_job_stalls_visibly_at_half_of_the_disk_and_loses_nothing(ash, work, monkeypatch):
    monkeypatch.setattr(log_budget, "AGAIN_S", 0.0)
    monkeypatch.setattr(log_budget, "MOST_BYTES", MIB)
    monkeypatch.setattr(log_budget, "WHOLE_SHARE", 0.0)
    command = f"cd {work}; seq 300000; {GATE}; seq 300001 {LAST}"
    job = (await ash.client.start(spec("sh", "-c", command, detach=True))).job
    await until(lambda: ash.node.jobs.homes[job].terminal.no_room)
    (work / "go").touch()
    await ash.until(lambda view: any(one.state_word == "stalled" and "half of" in one.note for one in view.jobs))
    monkeypatch.setattr(log_budget, "WHOLE_SHARE", 0.5)
    await ash.until(lambda view: [one.status for one in view.jobs] == [0])
    assert b"".join([item.data async for item in ash.client.logs(job)]) == NUMBERS
