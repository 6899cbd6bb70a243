"""Parts of a deputy that can be tested without adopting a program."""

from __future__ import annotations

import signal
from pathlib import Path
from unittest import mock

import pytest

from omcore.adoption import deputy
from omcore.adoption.deputy_output import CHUNK, Sink
from omcore.adoption.deputy_registry import DeputyRegistry
from omcore.types import JobId

pytestmark = pytest.mark.io


@pytest.mark.parametrize("number", [signal.SIGTTIN, signal.SIGTTOU, signal.SIGTSTP])
def test_a_stop_leaves_the_signal_handler_as_it_was(number: int) -> None:
    before = signal.signal(number, signal.SIG_IGN)
    try:
        with mock.patch("os.kill"):
            deputy.Deputy._stop(mock.Mock(screen=mock.Mock(fd=1)), number)
        assert signal.getsignal(number) == signal.SIG_IGN
    finally:
        signal.signal(number, before)


def test_queued_whole_lines_are_written_without_a_pause(tmp_path: Path) -> None:
    with open(tmp_path / "log", "wb", buffering=0) as file:
        sink = Sink(file.fileno())
        sink.put(0, b"line\n" * CHUNK)
        assert sink.write()
        assert sink.not_before == 0


async def test_a_deputy_that_dies_while_stopped_is_forgotten(tmp_path: Path) -> None:
    registry, job = DeputyRegistry(mock.Mock(homes={}, homes_store=mock.Mock(root=tmp_path))), JobId("job")
    registry._stopped.add(job)
    registry._died(job)
    assert not registry.stopped_itself(job)
