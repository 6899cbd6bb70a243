"""What a machine without an engine says of itself: made sense of, or refused."""

from __future__ import annotations

import asyncio
import contextlib
from unittest.mock import AsyncMock

import pytest
from hypothesis import given
from hypothesis.strategies import binary, integers, lists, sampled_from, text

from omcore.engine.agentless import machine, parse
from omcore.engine.agentless.machine import NONSENSE, Gauge, Rows
from omcore.engine.agentless.parse import MachineFacts, ProcessNames, ToldHost
from omcore.errors import PeerUnreachable
from omcore.host.linux.proc import PAGE_BYTES
from omcore.host.sensors.session_scan import SessionSensor
from omcore.types import Connection

FACTS = MachineFacts(2, 4096, "Linux 6.1 x86_64", "little", "10.0.0.7 50000 10.0.0.1 22")
STAT = "{pid} ({comm}) {state} {ppid} {pid} {pid} {tty} {pid} 0 0 0 0 0 {ticks} 0 0 0 20 0 1 0 {start} 1000000 {pages}"
LOAD = [
    "/proc/stat:cpu  100 0 0 900 0 0 0 0 0 0",
    "/proc/loadavg:0.10 0.20 0.30 5/200 999",
    "/proc/uptime:1000.00 900.00",
    "/proc/net/dev:Inter-|   Receive",
    "/proc/net/dev: face |bytes",
    "/proc/net/dev:  eth0: 1000 0 0 0 0 0 0 0 2000 0 0 0 0 0 0 0",
    "/proc/meminfo:MemTotal:       1000 kB",
    "/proc/meminfo:MemAvailable:    400 kB",
]


def line(
    pid: int, comm: str = "sh", state: str = "S", ppid: int = 1, tty: int = 0, ticks: int = 0, start: int = 9
) -> str:
    values = {"pid": pid, "comm": comm, "state": state, "ppid": ppid, "tty": tty, "ticks": ticks, "start": start}
    return f"/proc/{pid}/stat:" + STAT.format(pages=10, **values)


def test_a_load_is_measured_as_an_engine_there_would() -> None:
    sample = Gauge(FACTS).read(LOAD)
    assert (sample.load, sample.cores, sample.uptime_s) == (1.0, 2.0, 1000.0)  # 4 runnable on 2 cores: 2 wait
    assert (sample.mem_total_bytes, sample.mem_used_bytes) == (1000 << 10, 600 << 10)


@pytest.mark.parametrize(
    "row",
    [
        "/proc/loadavg:nan nan nan x/1 1",
        "/proc/uptime:-5 0",
        "/proc/uptime:nan 0",
        "/proc/uptime:inf 0",
        f"/proc/meminfo:MemTotal: {'9' * 30} kB",
        f"/proc/meminfo:MemTotal: {'9' * 5000} kB",
        "/proc/stat:cpu",
    ],
)
def test_figures_that_cannot_be_are_refused(row: str) -> None:
    start = row.partition(":")[0] + (":MemTotal" if "MemTotal" in row else "")
    with pytest.raises(NONSENSE):
        Gauge(FACTS).read([row if each.startswith(start) else each for each in LOAD])


def test_a_name_with_a_line_break_speaks_for_no_other_process() -> None:
    path, _, text = line(7, comm="a) R 1\n1 (b").partition(":")
    stats = parse.processes([f"{path}:{part}" for part in text.split("\n")], 4096)
    assert list(stats) == [7]
    assert stats[7].name == "a) R 1\n1 (b"


def test_pages_are_counted_in_those_of_this_machine() -> None:
    assert parse.processes([line(7)], 4 * PAGE_BYTES)[7].rss_pages == 40


@pytest.mark.parametrize(
    "bad",
    [
        line(7, ticks=1 << 60),
        line(7, state="SS"),
        "/proc/7/stat:7",
        "/proc/x/stat:" + line(7),
        "/proc/-1/stat:" + line(7),
    ],
)
def test_what_is_no_process_is_refused(bad: str) -> None:
    with pytest.raises(NONSENSE):
        parse.processes([bad], 4096)


def test_a_list_tells_what_changed_and_cleans_every_name() -> None:
    rows = Rows(3)
    stats = parse.processes([line(7), line(8)], 4096)
    assert rows.unknown(stats) == [7, 8]
    names = parse.names(["/proc/7/cmdline:vi\0\x1b]0;x\x07", "/proc/7:1000 a\x1bna", "/proc/8:0 root"])
    changed, gone = rows.update(stats, names, 10.0)
    assert [(row.key.pid, row.user, row.command) for row in changed] == [
        (7, "a\\x1bna", "vi \\x1b]0;x\\x07"),
        (8, "root", "[sh]"),
    ]
    assert gone == ()
    stats = parse.processes([line(7, ticks=100), line(9)], 4096)
    assert rows.unknown(stats) == [9]
    changed, gone = rows.update(stats, ProcessNames(), 12.0)
    assert [(row.key.pid, row.cpu_percent) for row in changed] == [(7, 50.0), (9, 0.0)]
    assert changed[0].command == "vi \\x1b]0;x\\x07"
    assert [key.pid for key in gone] == [8]


def test_a_pid_that_is_used_again_is_another_process() -> None:
    rows = Rows(3)
    rows.update(parse.processes([line(7, start=9)], 4096), ProcessNames(), 10.0)
    changed, gone = rows.update(parse.processes([line(7, start=11)], 4096), ProcessNames(), 12.0)
    assert ([row.key.start for row in changed], [key.start for key in gone]) == ([11], [9])


def test_who_is_logged_in_comes_out_of_processes_and_tables() -> None:
    pts2 = 136 << 8 | 2
    lines = [line(1, "init", ppid=0), line(5, "sshd"), line(6, "sshd", ppid=5), line(7, "sshd", ppid=6)]
    stats = parse.processes([*lines, line(8, "bash", ppid=7, tty=pts2), line(9, "vi", ppid=8, tty=pts2)], 4096)
    to_name, to_ask = parse.of_logins(stats)
    assert to_name == {1, 5, 6, 7, 8, 9}
    assert to_ask == {5, 6, 7, 8, 9}  # each of these lines leads a session
    names = ["/proc/7/cmdline:sshd: ana@pts/2", "/proc/9/cmdline:vi\0x", "/proc/8/cmdline:-bash"]
    names += [f"/proc/{pid}:{1000 if pid > 6 else 0} {'ana' if pid > 6 else 'root'}" for pid in to_name]
    host = ToldHost(stats, parse.names(names), "little", 1000.0)
    host.hear(
        [
            "/proc/8/environ:SSH_CONNECTION=10.0.0.7 50000 10.0.0.1 22",
            "/dev/pts/2:990",
            "now 1000",
            "who ana pts/2 2026-01-01 10:00 (cedar\x1b)",
            "what was never asked",
        ]
    )
    (one,) = SessionSensor(host).read(3, 5.0)
    assert (one.user, one.tty, one.ssh, one.idle_s, one.count, one.origin) == (
        "ana",
        "pts/2",
        True,
        10.0,
        2,
        "cedar\\x1b",
    )
    assert one.came_by == Connection("10.0.0.1", 22, "10.0.0.7", 50000)


LINES = lists(
    sampled_from([*LOAD, line(7), "/proc/7/fd/3 -> socket:[9]", "/proc/net/tcp: 0: 0100007F:D6FB 0100007F:9AFE 01"])
    | text(max_size=40)
    | binary(max_size=40).map(lambda data: f"/proc/7/stat:{data!r}")
    | integers().map(lambda number: f"cores {number}")
)


@given(LINES)
def test_whatever_is_said_it_is_understood_or_refused(lines: list[str]) -> None:
    for read in (
        parse.machine,
        Gauge(FACTS).read,
        lambda lines: parse.processes(lines, 4096),
        parse.names,
        ToldHost({}, ProcessNames(), "little", 0.0).hear,
    ):
        with contextlib.suppress(*NONSENSE):
            read(lines)


def test_a_process_gets_its_new_name_after_exec() -> None:
    rows = Rows(3)
    rows.update(parse.processes([line(7, "sh")], 4096), ProcessNames(), 10.0)
    changed, _ = rows.update(parse.processes([line(7, "sleep")], 4096), ProcessNames(), 12.0)
    assert [row.name for row in changed] == ["sleep"]


async def test_a_machine_that_came_back_is_reported_lost_again(monkeypatch: pytest.MonkeyPatch) -> None:
    cut, events = PeerUnreachable("The connection was cut."), []
    login = AsyncMock()
    login.ask.side_effect = [[], LOAD, cut, cut, [], LOAD, cut, asyncio.CancelledError]
    monkeypatch.setattr(machine.Login, "open", AsyncMock(return_value=login))
    monkeypatch.setattr(parse, "machine", lambda _: FACTS)
    monkeypatch.setattr(machine, "AGAIN_S", (0.0, 0.0))
    monkeypatch.setattr(machine, "SOON_S", 0.0)
    with pytest.raises(asyncio.CancelledError):
        await machine.WatchedMachine(1, "ash", "ash", lambda kind, _: events.append(kind)).run()
    assert events == ["lost", "back", "lost"]
