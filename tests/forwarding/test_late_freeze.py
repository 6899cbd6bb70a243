"""When a freeze lasts too long, the log names the step that was late."""

import os
import signal

import pytest

from omcore.errors import MigrationError
from omcore.handoff.machine import Timer
from omcore.pods.control.pod import Pod
from tests.support.engines.kit import meet
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, job

pytestmark = MARKS


@pytest.mark.parametrize(("step", "before", "lines"), [("rehearse", "dump", 1), ("restore", "receive", 2)])
async def test_the_log_names_the_late_step(root, ash, birch, monkeypatch, caplog, step, before, lines):
    real, stuck = getattr(Pod, step), []

    async def hang(pod, *arguments):
        monkeypatch.setattr(Pod, step, real)
        os.kill(pod.shim_pid, signal.SIGSTOP)
        stuck.append(pod)
        (source,) = (copy for copy in ash.node.jobs.copies.values() if copy.record.move)
        source.machine._arm(Timer.MAX_FREEZE, 0)
        source._driver._arm(0)
        return await real(pod, *arguments)

    await meet(ash, birch)
    async with job(ash, root, "connected.py", "unix", "echo") as made:
        monkeypatch.setattr(Pod, step, hang)
        try:
            with pytest.raises(MigrationError, match="longer than allowed"):
                await ash.client.move_part(made.id, *await made.workers(), "birch")
            late = [text for text in caplog.messages if text.startswith("freeze late")]
            assert len(late) == lines
            for words in (f"ended=[{before} ", f"Pod.{step}:", f"{stuck[0].shim_pid} 'omview-pod'"):
                assert words in late[0]
            await until(lambda: stuck[0].link.pidfd < 0)
            assert await made.end() == (0, ["exact"])
        finally:
            for pod in stuck:
                await pod.retire()
