"""The time that a sleeping thread has left is never judged too short."""

import asyncio
import os
from pathlib import Path

import pytest

from omcore.capture import clocks
from omcore.capture.tracing import interrupted_calls
from tests.support.waiting import until

pytestmark = pytest.mark.io


@pytest.mark.skipif(os.uname().machine != "x86_64", reason="other kernels restart such calls themselves")
async def test_a_sleep_whose_beginning_the_kernel_forgot_gets_all_its_time(monkeypatch: pytest.MonkeyPatch) -> None:
    ran = interrupted_calls._ran
    monkeypatch.setattr(interrupted_calls, "_ran", lambda thread: 0 if thread else ran(0))
    sleeper = await asyncio.create_subprocess_exec("perl", "-e", "syscall 7, 0, 0, 1000000")  # poll() for 1000 s
    try:
        await until(lambda: Path(f"/proc/{sleeper.pid}/syscall").read_text().startswith("7 "))
        clock = clocks.Clock(clocks.offset(), sleeper.pid)
        before = clock.now()
        (wait,) = interrupted_calls.Waits([sleeper.pid], clock).save([sleeper.pid])
    finally:
        sleeper.kill()
        await sleeper.wait()
    assert wait.ends_ns >= before + 1000 * 10**9
