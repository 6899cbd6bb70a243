"""A file of commands run as jobs, so many at a time: lines whole, failures kept, none lost."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from pathlib import Path

import pytest

from omcore.errors import Refused, UsageError
from omcore.jobs.start import JobStarter
from omcore.protocol.messages import NextTask
from omcore.scheduling.queue import series
from omcore.types import Resources, RunSpec, replace
from omview.cli.list_file import filled_in, read_commands
from omview.cli.list_reader import DIFFERS
from omview.cli.run_each import Each
from omview.cli.run_queue import Rules
from tests.support.engines.commands import each, run
from tests.support.engines.kit import Engine, attached, pair, spec
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]


async def test_all_run_their_lines_stay_whole_and_failures_are_named(
    ash: Engine, capfd: pytest.CaptureFixture[str]
) -> None:
    lines = [f"printf {n}; printf x; echo {n}" for n in range(8)]
    work = each([*lines, "exit 3", "kill -9 $$", "printf half >&2"], at_once=3)
    await run(ash, work)
    out, err = capfd.readouterr()
    assert sorted(out.split()) == [f"{n}x{n}" for n in range(8)]
    assert "half" in err.splitlines()
    assert (len(work.tally.done), work.tally.failed) == (9, ["exit 3", "kill -9 $$"])
    assert "omview: exit 3: exit status 3\n" in err
    assert "omview: kill -9 $$: ended by SIGKILL\n" in err
    assert "11 commands in " in work.tally.summary("")


async def test_output_to_a_file_gets_no_newline_that_the_tasks_have_not_written(ash, capfd):
    await run(ash, each(["printf 1", "printf 2"], at_once=1))
    assert capfd.readouterr().out == "12"


@pytest.mark.parametrize(
    "start", ["head -c 3000000 /dev/zero | tr '\\0' a", "printf 'a\\0\\na'"], ids=["long", "binary"]
)
async def test_no_other_task_gets_into_a_long_line_or_into_binary_output(ash, work, capfd, start):
    gate = "until test -e {}; do sleep 0.05; done".format
    first = f"{start}; head -c 2000000 /dev/zero | tr '\\0' a; touch {work}/half; {gate(work / 'go')}; echo z"
    running, printed = asyncio.create_task(run(ash, each([first, f"{gate(work / 'half')}; echo b"], at_once=2))), []
    await until(lambda: printed.append(capfd.readouterr().out) or "b" in printed[-1])
    (work / "go").touch()
    await running
    whole = await asyncio.to_thread(subprocess.check_output, ["bash", "-c", first], text=True)
    is_whole = "".join(printed) + capfd.readouterr().out == f"b\n{whole}"  # pytest would take minutes to compare them
    assert is_whole


async def test_never_more_than_the_bound_run_and_input_is_empty(ash: Engine, tmp_path: Path) -> None:
    begin, end = tmp_path / "begin", tmp_path / "end"
    line = f"cat; echo >> {begin}; while ! test -e {tmp_path}/go; do sleep 0.01; done; echo >> {end}"
    work = each([line] * 5, at_once=2)
    running = asyncio.create_task(run(ash, work))
    await until(lambda: begin.exists() and len(begin.read_text()) == 2)
    await until(lambda: work.tally.running == 2)
    assert (len(begin.read_text()), end.exists()) == (2, False)
    (tmp_path / "go").touch()
    await running
    assert (len(work.tally.done), len(begin.read_text())) == (5, 5)


async def test_j_lines_run_at_once_although_the_cores_are_reserved(ash: Engine, tmp_path: Path) -> None:
    cores = int(ash.node.jobs.reservations.usage().capacity.cores)
    await ash.client.start(replace(spec("sleep", "1000", detach=True), queue=Resources(cores)))
    await until(lambda: ash.node.jobs.reservations.reserved().cores == cores)
    count = cores + 3
    work = each([f"cd {tmp_path}; echo >>up; until [ $(wc -l <up) = {count} ]; do sleep 0.01; done"] * count, count)
    await run(ash, work)
    assert len(work.tally.done) == count


async def test_short_lines_print_once_and_leave_no_list(ash: Engine, capfd: pytest.CaptureFixture[str]) -> None:
    work, before = each([f"echo {n}; echo same >&2" for n in range(60)], at_once=1), len(ash.node.jobs.queue.entries)
    await run(ash, work)
    out, err = capfd.readouterr()
    assert (out.split(), err.split()) == ([str(n) for n in range(60)], ["same"] * 60)
    assert len(ash.node.jobs.queue.entries) == before


async def test_a_short_line_is_not_printed_again_when_the_next_is_lost_on_its_way(
    ash: Engine, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    order_for, lost = series.Series.order_for, []

    def lose_every_third(*arguments):
        if (order := order_for(*arguments)).task % 3:
            return order
        lost.append(order)
        return NextTask(order.job, order.after)

    monkeypatch.setattr(series.Series, "order_for", lose_every_third)
    await run(ash, each([f"echo {n}" for n in range(10)], at_once=1))
    assert lost
    assert capfd.readouterr().out.split() == [str(n) for n in range(10)]


@pytest.mark.parametrize(
    ("first", "retries", "wanted", "done"),
    [("same", 0, "same\nhalf a line\n", True), ("other", 0, "other\nsame\nhalf a line\n", False)]
    + [("other", 1, "other\nhalf\nsame\nhalf a line\n", True)],
)
async def test_a_line_that_a_reboot_interrupts_is_done_only_if_its_output_is_there_once(
    ash, birch, work, capfd, first, retries, wanted, done
):
    await pair(ash, birch)
    (work / "word").write_text(first)
    gate = f"until test -e {work}/go; do sleep 0.05; done"
    sweep = each([f"printf '%s\\nhalf' $(cat {work}/word); {gate}; echo ' a line'"], on="birch", retries=retries)
    running, printed = asyncio.create_task(run(ash, sweep)), []
    await until(lambda: printed.append(capfd.readouterr().out) or any(printed))
    (work / "word").write_text("same")
    await birch.reboot()
    (work / "go").touch()
    await running
    out, err = capfd.readouterr()
    assert ("".join(printed) + out, sweep.tally.done == {1}, DIFFERS in err) == (wanted, done, not done)


@pytest.mark.parametrize("status", [0, 1])
async def test_the_status_of_a_list_is_known_to_those_who_wait_for_it_after_it_was_deleted(ash, work, status):
    running = asyncio.create_task(run(ash, each([f"until test -e {work}/go; do sleep 0.05; done; exit {status}"])))
    await until(lambda: ash.node.jobs.queue.entries)
    (job,) = ash.node.jobs.queue.entries
    (work / "go").touch()
    await running
    assert job not in ash.node.jobs.queue.entries
    ended = await ash.client.wait(job)
    assert (ended.status, ended.queue.in_foreground) == (status, True)


async def test_a_list_for_an_unknown_node_is_refused(ash: Engine) -> None:
    with pytest.raises(UsageError, match="There is no node 'nowhere'"):
        await run(ash, each(["true", "true"], on="nowhere"))


async def test_a_line_that_no_node_can_start_fails(ash: Engine, capfd: pytest.CaptureFixture[str]) -> None:
    work = Each(["true", "true"], replace(spec(), cwd="/no/such/place"), Rules(1), "-")
    await run(ash, work)
    assert work.tally.bad == {1, 2}
    assert "/no/such/place" in capfd.readouterr().err


async def test_a_bug_in_a_start_fails_the_line_once(
    ash: Engine, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(JobStarter, "_for_runner", lambda *_: 1 / 0)
    work = each(["true"])
    await run(ash, work)
    assert (work.tally.bad, "omview has a bug (ZeroDivisionError" in capfd.readouterr().err) == ({1}, True)
    assert caplog.text.count("a task did not start") == 1
    caplog.clear()


async def test_after_an_interrupt_none_begins_and_none_is_forgotten(ash: Engine) -> None:
    work = each(["sleep 1000", "true", "false"], at_once=1)
    running = asyncio.create_task(run(ash, work))
    await ash.until(lambda view: any(job.state == "running" and job.pid for job in view.jobs))
    os.kill(os.getpid(), signal.SIGINT)
    await running
    assert work.stopping
    assert work.tally.failed == ["sleep 1000", "true", "false"]


def test_blank_lines_and_comments_are_no_commands(tmp_path: Path) -> None:
    file = tmp_path / "commands"
    file.write_text("# first\n\necho 1\n  # indented\n  echo '#2'\n")
    assert read_commands(str(file)) == ["echo 1", "  echo '#2'"]
    file.write_text("# nothing\n")
    with pytest.raises(UsageError, match="There is no command"):
        read_commands(str(file))
    file.write_bytes(b"echo gr\xfcn")
    with pytest.raises(UsageError, match="not UTF-8"):
        read_commands(str(file))
    file.write_bytes("\ufeff# first\r\necho 'a\u2028b\x0cc'\r\n".encode())  # as editors of other systems save it
    assert read_commands(str(file)) == ["echo 'a\u2028b\x0cc'"]
    file.write_bytes(b"# first\recho 1 \\\r  2\recho 3\r")
    assert read_commands(str(file)) == ["echo 1 \\\n  2", "echo 3"]
    file.write_bytes(b"true\r\n\r\nif true; then\r\n")
    with pytest.raises(UsageError, match="line 3: `fi` is missing. Nothing was run"):
        read_commands(str(file))
    with pytest.raises(UsageError, match="cannot be read: No such file"):
        read_commands(str(tmp_path / "none"))


async def test_the_best_node_is_where_there_is_room_and_what_was_placed_counts_at_once(
    ash: Engine, birch: Engine
) -> None:
    await pair(ash, birch)
    await ash.client.set_node("ash", ("speed", "4"))
    await ash.until(lambda view: view.nodes[0].sample.speed == 4.0)
    first = await ash.client.best(0, 9)
    assert [place.name for place in first] == ["ash", "birch"]
    assert first[0].pace < first[1].pace
    chosen = (ash.node.placement.find("best", 0) for _ in range(1000))
    assert next(chosen) == ash.node.me
    assert birch.node.me in chosen  # both see this machine's load, and the higher it is, the more jobs fill ash
    await ash.client.set_node("birch", ("block", "on"))
    await ash.until(lambda view: view.nodes[1].info.settings.block)
    assert [place.name for place in await ash.client.best(0, 9)] == ["ash"]
    with pytest.raises(Refused, match="No node with 8388608 MiB to spare"):
        await ash.client.run(RunSpec(("true",), "/", (), on="best", mem_bytes=1 << 43)).__anext__()
    with pytest.raises(UsageError):
        await ash.client.best(-1, 1)
    job = await attached(ash.client.run(spec("/bin/sleep", "1000", on="best", detach=True)))
    assert ash.node.jobs.homes[job].runner == ash.node.me


async def test_a_reader_that_leaves_is_no_internal_error(ash: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> None:
        raise BrokenPipeError

    monkeypatch.setattr(Each, "_write", broken)
    with pytest.raises(BrokenPipeError):
        await run(ash, each(["echo a"]))


@pytest.mark.parametrize(("template", "before"), [(("printf", "%s|", "<{}"), "<"), (("printf", "%s|"), "")])
def test_each_line_of_a_template_is_one_argument_that_stays_text(tmp_path: Path, template, before) -> None:
    values = ["1", " two  words ", "$(touch x); `id` 'a\" \\", "# no comment", "*", "~", "{}", "=ls", "grün"]
    (tmp_path / "values").write_text("\n \n".join(values))
    commands = filled_in(str(tmp_path / "values"), template, (warnings := []).append)
    assert warnings == ["` two  words ` ends with a blank, which stays a part of the argument."]
    printed = subprocess.check_output(["bash", "-c", "\n".join(commands)], cwd=tmp_path, text=True)
    assert printed == "".join(f"{before}{value}|" for value in values)
