"""Real engines share their events, moves and gauges, pass job output on, renice, and serve metrics."""

from __future__ import annotations

import asyncio
import json
import os
import re
import socket
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest
from prometheus_client import Metric
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from omcore.client.metrics import render
from omcore.errors import RemoteProtocolError, UsageError
from omcore.host.linux.procfs import start_of
from omcore.host.sensors.gpus import GpuSensor
from omcore.language.fields import NODES
from omcore.language.query import parse
from omcore.monitor import events, gauges, metrics, news
from omcore.monitor.events import EventFile, LineKind, LogLine
from omcore.protocol import messages
from omcore.types import (
    ClusterView,
    DecisionView,
    EventView,
    Gauges,
    GpuView,
    JobId,
    ProcKey,
    QueueView,
    Resources,
    Rule,
    Step,
    Weighed,
    replace,
)
from tests.support import demo
from tests.support.engines.kit import Engine, attached, meet, spec
from tests.support.gpukit import AMD, card
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]

DOCS = Path(__file__).parents[2] / "docs/reference"
parsed: Callable[[str], Iterable[Metric]] = text_string_to_metric_families


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(news, "WATCHED_S", 0.1)


def kinds(view: ClusterView) -> list[str]:
    return [event.kind for event in view.events if event.subject == "sleep"]


@pytest.mark.criu
async def test_events_and_moves_of_another_node_outlive_it_and_a_restart(ash: Engine, birch: Engine) -> None:
    await meet(ash, birch)
    job = await attached(birch.client.run(spec("/bin/sleep", "1000", detach=True)))
    assert (await birch.client.migrate(job, "ash")).ok
    view = await ash.until(lambda view: kinds(view) == ["moved", "started"])
    assert len(view.moves) == 1
    await birch.close()
    await ash.revive()
    view = await ash.until(lambda view: True)
    assert (kinds(view), [(move.job, move.step) for move in view.moves]) == (["moved", "started"], [(job, Step.DONE)])
    assert [event.node for event in (await ash.client.past(3600, 60)).events if event.kind == "moved"] == [2]
    assert [move.job for move in (await ash.client.past(3600, 60, 0.0, True)).moves] == [job]


async def test_a_node_catches_up_in_pages_while_nobody_looks(ash: Engine, birch: Engine) -> None:
    texts = [str(number) for number in range(news.PAGE + 5)]
    for text in texts:
        birch.node.cluster.event("started", "sleep", text)
    await meet(ash, birch)
    await until(lambda: len(ash.node.journal.file.latest(1000, LineKind.EVENT)) == len(texts))
    assert sorted(one.text for one in (await ash.client.past(3600, 60)).events if one.node) == sorted(texts)


async def test_a_member_that_only_looks_gets_gpus_but_no_events_and_no_programs(
    ash: Engine, birch: Engine, root: Path
) -> None:
    card(root, "card0", AMD)
    ash.node.gauging.gpus = GpuSensor(str(root))
    ash.node.cluster.event("started", "sleep", "on ash")
    await birch.client.join(await ash.client.invite(look=True))
    await ash.until(lambda view: bool(view.nodes[0].gauges and view.nodes[0].gauges.programs is not None))
    busy = parse("gpu>50", NODES)
    assert busy is not None
    view = await birch.until(lambda view: [node.name for node in view.nodes if busy(node)] == ["ash"])
    told = await birch.node.context.ask(ash.node.me, messages.AskNews(0, True), messages.News, 10)
    assert (kinds(view), told.events, told.gauges and told.gauges.programs) == ([], (), None)


async def test_large_decisions_come_in_pages_and_are_found_by_job_and_time(ash: Engine, birch: Engine) -> None:
    weighed = (Weighed(JobId("a" * 32), 1.0, 1, None, "\x1b" + "x" * 900, "job7" * 20),) * 40
    for hour in range(news.PAGE):
        one = DecisionView(9, 3600.0 * hour, Rule.BALANCE, 2.0, "", JobId(f"{hour:032}"), f"job{hour}", 1)
        birch.node.decisions.keep(replace(one, weighed=weighed))
    await meet(ash, birch)
    await ash.until(lambda _: len(ash.node.journal.file.latest(1000, LineKind.SENT)) == news.PAGE)
    (found,) = (await ash.client.decisions(job="job7")).decisions
    assert (found.node, round(found.age_s / 3600), found.weighed[0].why[:5]) == (2, 7, "\\x1bx")
    assert (await ash.client.decisions(age_s=2.5 * 3600)).decisions[0].name == "job3"
    assert not (await ash.client.decisions(everybody=False)).decisions


def test_jobs_that_were_left_alone_push_out_no_move(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(events.MOST_LINES, LineKind.LEFT, 2)
    file, left = EventFile(tmp_path), DecisionView(1, 0.0, Rule.BALANCE, 2.0, "")
    file.add([LogLine(0, at, at, left if at > 1 else replace(left, dest=2)) for at in range(1, 9)], 9.0)
    assert [line.serial for line in file.own_after(0, 99)] == [1, 7, 8]
    file.close()


async def test_gpus_travel_in_the_load_board(ash: Engine, birch: Engine, root: Path) -> None:
    card(root, "card0", AMD)
    ash.node.gauging.gpus = GpuSensor(str(root))
    ash.node.gauging.look()
    await meet(ash, birch)
    told = (await birch.until(lambda view: view.nodes[0].sample.gpu is not None)).nodes[0].gpu
    assert told == ash.node.sample.gpu


def test_news_of_others_are_bounded_and_cleaned() -> None:
    event = EventView(5, -9.0, "set", "\x1b[2J", "x" * 9000)
    (line,) = news.checked_lines(messages.News(None, 5, (event, replace(event, serial=3))), 2, 4, 100.0)
    assert (line.at, line.what) == (100.0, EventView(0, 0.0, "set", "\\x1b[2J", "x" * 399 + "…"))
    with pytest.raises(RemoteProtocolError):
        news.checked_lines(messages.News(None, 2**63), 2, 0, 100.0)
    with pytest.raises(RemoteProtocolError):
        gauges.checked(Gauges((GpuView("x", 256.0),)))


async def test_output_and_niceness_of_a_job_from_another_node(ash: Engine, birch: Engine) -> None:
    await meet(ash, birch)
    job = await attached(birch.client.run(spec("sh", "-c", "echo one two; exec sleep 1000", detach=True)))
    await until(lambda: birch.node.jobs.homes[job].terminal.logs["out"].end == 8)
    pid = (await ash.until(lambda view: any(one.pid for one in view.jobs))).jobs[0].pid
    assert (await ash.client.output(job)).streams[0] == (0, b"one two\n")
    assert (await ash.client.output(job, last_bytes=4)).streams[0] == (4, b"two\n")
    await ash.client.renice(ProcKey(2, pid, start_of(pid)), 19)
    assert os.getpriority(os.PRIO_PROCESS, pid) == 19
    assert "renice" in [line.get("what") for line in birch.audit()]
    with pytest.raises(UsageError, match="has ended"):
        await ash.client.renice(ProcKey(2, pid, start_of(pid) + 1), 19)


async def get(port: int, path: str) -> str:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {path} HTTP/1.1\r\nAccept: application/openmetrics-text\r\n\r\n".encode())
    answer = (await reader.read()).decode()
    writer.close()
    return answer


async def test_metrics_are_served_for_the_node_and_for_the_cluster(ash: Engine, birch: Engine) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ash.config = replace(ash.config, metrics=f"127.0.0.1:{port}")
        await ash.again()
        await ash.until(lambda view: any("Address already in use" in text for text in view.warnings))
    await ash.again()
    await meet(ash, birch)
    for path, names in (("/metrics", ["ash"]), ("/metrics/cluster", ["ash", "birch"])):
        families = {one.name: one for one in parsed((await get(port, path)).partition("\r\n\r\n")[2])}
        assert [sample.labels["node"] for sample in families["omview_node_load"].samples] == names
    assert (await get(port, "/")).startswith("HTTP/1.1 404")


async def test_idle_connections_do_not_keep_a_scrape_out(ash):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    ash.config = replace(ash.config, metrics=f"127.0.0.1:{port}")
    await ash.again()
    await ash.names("ash")
    idle = [await asyncio.open_connection("127.0.0.1", port) for _ in range(metrics.MOST_CONNECTIONS)]
    assert "omview_node_load" in await get(port, "/metrics")
    assert idle[0][0].at_eof()
    for _, writer in idle:
        writer.close()


def test_the_page_names_every_metric_and_the_board_no_other() -> None:
    first, *others = demo.view().nodes
    nodes = [replace(first, gauges=replace(first.gauges, reserved=Resources())), *others]
    jobs = [replace(demo.JOBS[0], cpu_s=1.0), replace(demo.JOBS[1], queue=QueueView(True, waiting=1))]
    text = render(nodes, jobs)[0].decode()
    names = {sample.name for family in parsed(text) for sample in family.samples}
    assert set(re.findall(r"omview_\w+", (DOCS / "metrics.md").read_text())) == names
    assert set(re.findall(r"omview_\w+", str(json.loads((DOCS / "grafana.json").read_text())))) <= names
