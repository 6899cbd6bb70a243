"""Programs whose terminal is dead, is not their controlling one, or is theirs alone, behave as without a move."""

import pytest

from tests.support.adoptkit import CAN_ADOPT
from tests.support.startkit import (
    PANE_ENDS,
    TMUX,
    Row,
    close_window,
    command,
    elsewhere,
    go,
    judge,
    keys,
    log_out,
    pane_shows,
    prompt,
    see,
    tmux,
)

pytestmark = [pytest.mark.io, pytest.mark.shares_engines, pytest.mark.long, *CAN_ADOPT]

PROBE = """
import os, select, sim
again = os.open(os.ttyname(0), os.O_RDONLY | os.O_NONBLOCK)
sim.pause()
print(os.isatty(0), select.select([0], [], [], 9)[0], os.read(0, 9), os.read(again, 9), os.get_blocking(again))
"""
ASKER = "import os, sim\nsim.pause()\nprint('hello', input('name? '), os.isatty(0), *os.get_terminal_size())\n"
SECRET = "import sim\ntty = open('/dev/tty')\nsim.pause()\nprint('word?', flush=True)\nprint('got', tty.readline())\n"
TWO = """
import os, pty, subprocess, sys
master, slave = pty.openpty()
child = subprocess.Popen([sys.executable, "probe.py"], stdin=slave)
while not os.path.exists("pid"):
    os.system("sleep 0.05")
os.close(master)
print("closed", flush=True)
child.wait()
"""
FILES = {"probe.py": PROBE, "asker.py": ASKER, "secret.py": SECRET, "two.py": TWO}
FILES["run.sh"] = "perl sim.pl\necho status $? >status\nperl sim.pl early\n"
AT_ITS_END = r"False \[0\] b'' b'' False"
ANSWER = (go, see(r"name\? "), keys("ada\n"), prompt)


def window(name, words, shows, after, **more):
    line = f"{TMUX} new -d {words} \\; set remain-on-exit"
    return Row(f"leader-{name}", line, shows, (prompt,), after, files=FILES, needs=("tmux",), **more)


ROWS = [
    Row("dead-input", "python3 probe.py >log &", AT_ITS_END, (log_out,), (go,), files=FILES),
    Row("dead-script", "bash run.sh &", "sim 20100\nearly.*status 3", (log_out,), (go,), named=1, files=FILES),
    Row("dead-node", "nodejs sim.js >log &", "sim ended", (log_out,), (go,), needs=("nodejs",)),
    Row("dead-pipeline", "perl sim.pl | cat >log &", "sim ended", (log_out,), (go,)),
    Row("dead-beside-a-live-one", "python3 two.py", AT_ITS_END, (see("closed"),), files=FILES),
    Row("foreign-question", "setsid -w python3 asker.py", "hello ada True 250 24", after=ANSWER, files=FILES),
    Row("foreign-child", "setsid -w sh -c 'python3 asker.py; echo status $?'", "hello ada.*status 0", after=ANSWER,
        files=FILES),
    Row("foreign-leaves-the-keys", "setsid perl sim.pl >log", "log: .*ended.*\n42\n", (prompt,),
        (command("echo $((6 * 7))"), go)),
    Row("foreign-outlives-its-window", "setsid -w perl sim.pl", "result: sim", (see("began"),), (close_window, go)),
    Row("foreign-child-outlives-its-window", "setsid bash run.sh >log", "status 3", (prompt,), (close_window, go),
        files=FILES),
    Row("foreign-ctrl-c-misses-it", "setsid -w sh -c 'perl sim.pl >log'", "log: .*ended",
        after=(keys("\x03"), prompt, go)),
    window("question", "python3 asker.py", "hello ada True 80 24.*dead 0",
           (go, pane_shows("name?"), tmux("send ada Enter"), *PANE_ENDS)),
    window("dev-tty", "python3 secret.py", "got ada.*dead 0",
           (go, pane_shows("word?"), tmux("send ada Enter"), *PANE_ENDS)),
    window("script", "bash run.sh", "early ended.*dead 3", (go, *PANE_ENDS), named=1),
    window("ctrl-c", "perl sim.pl", "dead 2", (tmux("send C-c"), *PANE_ENDS)),
    window("ctrl-z-does-nothing", "perl sim.pl", "sim ended.*dead 3",
           (tmux("send C-z"), pane_shows("^Z"), elsewhere("sleep 1"), go, *PANE_ENDS)),
    window("closed", "perl sim.pl", r"\Ascreen", (tmux("kill-server"),)),
]  # fmt: skip


@pytest.mark.parametrize("row", ROWS, ids=str)
async def test_it_is_as_without_the_move(row, work, ash, birch):
    await judge(row, work, ash, birch)
