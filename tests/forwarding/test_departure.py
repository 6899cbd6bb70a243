"""A worker leaves at the first attempt, also if its task ends at the worst moment."""

import struct
import sys

import pytest

from omcore.forwarding.semaphores import pointers_to
from tests.support.engines.kit import meet
from tests.support.workers.kit import MARKS, build_in, job

pytestmark = MARKS
RESTS_ON_A_SIGNAL = """
import multiprocessing, os, signal, time
never = multiprocessing.Semaphore(0)
if not os.fork():
    signal.signal(signal.SIGUSR1, lambda *_: print(never.acquire(timeout=1.5), flush=True))
    print("worker", os.getpid(), flush=True)
    while not os.path.exists("stop"):
        time.sleep(0.01)
    os._exit(7)
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""
STARTS_CRIU = "            criu.start(criu_words(found, self.root), images, lookups, self._terminals(found))\n"
SIGNALS_ONCE = """\
            if not hasattr(self, "signalled"):
                self.signalled = os.kill(self.root, 10)
                while may_stop():
                    time.sleep(0.001)
"""


@pytest.mark.long
async def test_one_whose_task_ends_while_criu_starts_leaves_with_the_next(root, ash, birch, monkeypatch):
    build_in(root, monkeypatch, "shim/leaving/held_tree.py", STARTS_CRIU, SIGNALS_ONCE + STARTS_CRIU)
    monkeypatch.setattr("omcore.moves.parts.home.MOST_TRIES", 1)
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", RESTS_ON_A_SIGNAL) as made:
        await ash.client.move_part(made.id, *await made.workers(), "birch")
        assert await made.end() == (0, ["False", "7"])


def test_only_whole_aligned_pointers_are_redirected():
    first, second = 0x7F12_3456_FFF0, 0x7F12_3457_0010
    data = struct.pack("<3QxQ7xQ", first, first + 1, second | 1 << 56, first, second)
    assert sorted(pointers_to([first, second], data)) == [(0, 0), (40, 1)]
