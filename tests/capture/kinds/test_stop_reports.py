"""Which children count as continued, when they change between the two looks at a running tree."""

import os
import signal
import subprocess

import pytest

from omcore.capture.kind import ProcessTree
from omcore.capture.kinds.signals.stop_reports import StopReports
from omcore.host.linux import procfs
from tests.support.waiting import until

pytestmark = pytest.mark.io


@pytest.fixture
def family():
    """The PIDs of a parent that collects no report, and of its child."""
    script = "sleep 600 & echo $!; exec sleep 600"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE, start_new_session=True) as parent:
        try:
            yield parent.pid, int(parent.stdout.readline())
        finally:
            os.killpg(parent.pid, signal.SIGKILL)


async def send(child, signals):
    for number in signals:
        os.kill(child, number)
        await until(lambda number=number: (procfs.stat(child).state == "T") == (number == signal.SIGSTOP))


@pytest.mark.parametrize(
    ("before", "between", "continued"),
    [
        ((), (), False),
        ((signal.SIGSTOP,), (), False),
        ((signal.SIGSTOP,), (signal.SIGCONT,), True),
        ((signal.SIGSTOP, signal.SIGCONT), (), True),
        ((signal.SIGSTOP, signal.SIGCONT), (signal.SIGSTOP,), False),
    ],
)
async def test_a_child_that_runs_again_at_the_second_look_is_reported(family, before, between, continued):
    parent, child = family
    reports = StopReports()
    await send(child, before)
    reports.collect(ProcessTree(parent, rootless=False, tasks=procfs.stats(family)))
    await send(child, between)
    reports.collect_again(ProcessTree(parent, rootless=False, tasks=procfs.stats(family)))
    assert reports.continued == [child] * continued
