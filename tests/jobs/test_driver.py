"""The loop that carries out what a handoff machine says."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from omcore.handoff.inputs import CancelRequested, Input
from omcore.handoff.machine import StateMachine, Timer, Timing
from omcore.handoff.messages import Message
from omcore.handoff.outputs import DiskBad, Output
from omcore.jobs.handoff_driver import Driver
from omcore.types import JobId, NodeId

JOB = JobId("a" * 32)


class Script(StateMachine):
    """Says what it is told to say."""

    def __init__(self, *answers: list[str]) -> None:
        super().__init__(JOB, NodeId("1" * 64), Timing())
        self.answers = list(answers)

    def handle(self, event: Input, now: float, jitter: float = 0.0) -> list[Output]:
        return [DiskBad(JOB, word) for word in self.answers.pop(0)]

    def expired(self, timer: Timer) -> None:
        self.emit(DiskBad(JOB, timer.value))

    def voice(self) -> list[tuple[NodeId, Message]]:
        return []


def driven(machine: StateMachine, act: Callable[[str], bool | None]) -> Driver:
    def acted(action: Output) -> bool | None:
        assert isinstance(action, DiskBad)
        return act(action.error)

    return Driver(machine, acted, asyncio.get_running_loop().time)


async def test_what_is_said_meanwhile_waits_its_turn() -> None:
    done: list[str] = []

    def act(word: str) -> None:
        if word == "a":
            driver.feed(CancelRequested())
        done.append(word)

    driver = driven(Script(["a", "b"], ["c"]), act)
    driver.feed(CancelRequested())
    assert done == ["a", "b", "c"]


async def test_what_cannot_be_done_yet_holds_up_all_that_follows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omcore.jobs.handoff_driver.RETRY_S", 0.001)
    tried: list[str] = []
    over = asyncio.Event()

    def act(word: str) -> bool:
        tried.append(word)
        if word == "c":
            over.set()
        return word != "b" or tried.count("b") > 2

    driver = driven(Script(["a", "b"], ["c"]), act)
    driver.feed(CancelRequested())
    assert tried == ["a", "b"]
    driver.feed(CancelRequested())
    assert tried == ["a", "b", "b"]
    async with asyncio.timeout(10):
        await over.wait()
    assert tried == ["a", "b", "b", "b", "c"]


async def test_an_output_that_fails_holds_up_nothing() -> None:
    done: list[str] = []
    over = asyncio.Event()

    def act(word: str) -> None:
        done.append(word)
        if word == "a":
            raise ValueError(word)
        over.set()

    driver = driven(Script(["a", "b"]), act)
    with pytest.raises(ValueError, match="a"):
        driver.feed(CancelRequested())
    async with asyncio.timeout(10):
        await over.wait()
    assert done == ["a", "b"]


async def test_timers_wake_it_until_it_is_closed() -> None:
    done: list[str] = []
    over = asyncio.Event()

    def act(word: str) -> None:
        done.append(word)
        over.set()

    machine = Script([], [])
    machine.timers = ((Timer.READY, asyncio.get_running_loop().time() + 0.001),)
    driver = driven(machine, act)
    driver.feed(CancelRequested())
    async with asyncio.timeout(10):
        await over.wait()
    assert done == ["ready"]
    machine.timers = ((Timer.GRANT, asyncio.get_running_loop().time() + 0.001),)
    driver.feed(CancelRequested())
    driver.close()
    await asyncio.sleep(0.01)
    assert done == ["ready"]
