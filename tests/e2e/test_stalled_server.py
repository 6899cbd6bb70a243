"""Engines whose state is on a file server that stops answering."""

import json
import random
import select
import signal
import subprocess
import time
from contextlib import contextmanager

import psutil
import pytest

from omcore.common.file_server import WAIT_S
from omcore.setup import lab
from omcore.setup.lab.cluster_plan import HOST_ROOT
from tests.support.lab.cluster import SECONDS, counted, finish
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]


@pytest.fixture(scope="module")
def homes(shared):
    (home := shared / "home").mkdir(exist_ok=True)
    for made in lab_of_three(shared, str(home)):
        for node in ("node1", "node2"):
            old, new = f"{HOST_ROOT}/state", f"{home}/{made.name}-{node}"
            line = f"omview serve --stop && mv {old} {new} && ln -s {new} {old} && omview serve --daemon"
            done = made.on(node, "sh", "-c", line)
            assert done.returncode == 0, done.stderr
        yield made


def is_stopped(process):
    return process.status() == psutil.STATUS_STOPPED


@contextmanager
def stall(homes):
    children = (one for host in lab.status(homes.name).hosts for one in psutil.Process(host.pid).children())
    servers = [one for one in children if "omcore.setup.lab.cached_view" in one.cmdline()]
    assert len(servers) == 3
    for one in servers:
        one.suspend()
    try:
        # other threads answer until the first has taken the signal
        wait_for(lambda: all(map(is_stopped, servers)))
        yield
    finally:
        for one in servers:
            one.resume()


def states(homes, node):
    return [one["state"] for one in json.loads(homes.omview(node, "nodes", "--json").stdout)]


def test_engines_answer_and_jobs_lose_nothing(homes):
    here, away = homes.ticker("here"), homes.ticker("away", 7, "--on", "node2")
    killed = homes.ticker("killed")
    with stall(homes):
        homes.until("here", note="its output waits: the file server does not answer")
        homes.stop("away")
        late = homes.start("node1", "--on", "node2", "--", "echo", "late")
        for words in (["kill", "killed"], ["ps"], ["jobs"]):
            done = homes.omview("node2", *words)
            assert done.returncode == 0, done.stderr
        assert states(homes, "node1") == states(homes, "node3") == ["up"] * 3
    assert finish(late) == (0, b"late\n", b"")
    homes.until("here", note=None)
    homes.migrate("here", "node2")
    homes.stop("here")
    for job, wanted in ((here, [0]), (away, [7]), (killed, [-signal.SIGTERM, 128 + signal.SIGTERM])):
        status, out, _ = finish(job)
        assert status in wanted
        counted(out)


@pytest.mark.long
def test_nobody_is_called_lost_and_a_command_says_why_it_gives_up(homes):
    job = homes.ticker("kept", 0, "--on", "node2", "--checkpoint", "1h")
    assert homes.omview("node1", "checkpoint", "kept").returncode == 0
    with stall(homes):
        late, until = homes.start("node1", "--", "true"), time.monotonic() + 2 * SECONDS
        while late.poll() is None and time.monotonic() < until:
            for node in ("node1", "node2", "node3"):
                assert "lost" not in states(homes, node)
            time.sleep(1)  # the CPU is for what is awaited
        assert b"The file server of node1 does not answer." in finish(late)[2]
    assert homes.omview("node1", "checkpoint", "kept").returncode == 0
    homes.stop("kept")
    counted(finish(job)[1])


@pytest.mark.long
@pytest.mark.parametrize(
    "verbs", [("migrate JOB node2", "migrate JOB node1"), ("checkpoint JOB",)], ids=["moves", "saves"]
)
def test_a_stall_may_begin_at_any_moment(homes, verbs):
    job, dice = homes.ticker(name := verbs[0].split()[0], 0, "--checkpoint", "1h"), random.Random(1)
    orders = "".join(f"omview {verb.replace('JOB', name)} >&2 && echo; " for verb in verbs)
    words = homes.words("node1", "sh", "-c", f"until [ -e {homes.shared}/stop-{name} ]; do {orders} done")
    with subprocess.Popen(words, stdout=subprocess.PIPE, bufsize=0) as busy:
        try:
            for _ in range(6):
                assert select.select([busy.stdout], [], [], SECONDS)[0], "no order succeeds any more"
                time.sleep(dice.random())  # the moment
                with stall(homes):
                    time.sleep(2 * WAIT_S)  # its length
                    assert busy.stdout.read(4096)
            assert select.select([busy.stdout], [], [], SECONDS)[0]
        finally:
            homes.stop(name)
    status, out, _ = finish(job)
    assert status == 0
    counted(out)


@pytest.mark.long
def test_an_engine_that_is_told_to_stop_answers_until_the_server_is_back(homes):
    below = psutil.Process(lab.status(homes.name).host("node2").pid).children()
    (engine,) = (one for one in below if "serve" in one.cmdline())
    with stall(homes):
        engine.terminate()
        until = time.monotonic() + 5 * WAIT_S
        while time.monotonic() < until:
            assert "lost" not in states(homes, "node1") + states(homes, "node2")
    engine.wait(SECONDS)
    assert homes.omview("node2", "serve", "--daemon").returncode == 0
