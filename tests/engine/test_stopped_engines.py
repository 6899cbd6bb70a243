"""Real engines as processes of their own: one that stood still for a while is not given up, one that is killed is."""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY
from tools.bench import net as bench_net

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]

COUNT = 4
FROZEN_S = 3.0
SETTLED_S = 8.0  # longer than a suspicion of four nodes lives


@pytest.fixture
def engines(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[bench_net.Engine]]:
    monkeypatch.setattr(bench_net, "address", lambda number: f"127.78.{os.getpid() % 250}.{number}")
    root = Path(tempfile.mkdtemp(prefix="omfrozen"))
    try:
        running = bench_net.start(bench_net.prepare(root, COUNT, discover=False))
        try:
            for engine in running:
                bench_net.wait_for(partial(bench_net.sees_all, engine, COUNT), 60.0)
            yield running
        finally:
            bench_net.stop(running)
    finally:
        shutil.rmtree(root)


def test_an_engine_stopped_for_three_seconds_is_not_given_up_and_gives_nobody_up(
    engines: list[bench_net.Engine],
) -> None:
    for victim in engines[2], engines[1]:  # the second while the first one has hardly come back
        victim.child.send_signal(signal.SIGSTOP)
        time.sleep(FROZEN_S)
        victim.child.send_signal(signal.SIGCONT)
    time.sleep(SETTLED_S)
    assert bench_net.false_losses(engines, ()) == []
    bench_net.kill(engines, victim)  # and this is what a death looks like in the same logs
    assert bench_net.false_losses(engines, [victim.number]) == []
