"""The shell of a terminal moves with all that runs in it, and behaves as before."""

import os
import re
import shutil
import signal
import sys

import pytest

from omcore.host.linux import procfs
from tests.adoption.terminalkit import START, Terminal
from tests.support.adoptkit import CAN_ADOPT, asking, is_deputy, job_on
from tests.support.engines.kit import pair, seen
from tests.support.waiting import until

pytestmark = [pytest.mark.io, *CAN_ADOPT]
EVERY_SHELL = [pytest.param(name, marks=[] if name == "bash" else pytest.mark.long) for name in START]


@pytest.fixture
def terminal(root):
    made = []

    async def start(name):
        if not shutil.which(name):
            pytest.skip(f"needs {name}")
        made.append(Terminal(name, root))
        await made[-1].works()
        return made[-1]

    yield start
    for one in made:
        one.close()


def is_over(engine):
    return all(home.ended.is_set() for home in engine.node.jobs.homes.values())


@pytest.mark.parametrize("name", EVERY_SHELL)
async def test_job_control_keys_and_the_window_work_after_a_move(root, ash, birch, terminal, name):
    await pair(ash, birch)
    window = await terminal(name)
    other = await terminal(name)  # shells of one user may share files
    (root / "later.sh").write_text("until [ -e go ]; do sleep 0.05; done; echo back$((1 + 1))\n")
    window.type("sh later.sh &\n")
    stopped = await window.start(asking(root))
    window.type("\x1a")
    await window.see("(?i)stopped|suspended")
    front = await window.start(asking(root))

    result = await ash.client.adopt(window.shell, "birch")
    assert (result.ok, is_deputy(window.shell), job_on(ash, birch.node.cluster.me.number)) == (True, True, True)
    assert "shell" in result.loss_codes
    window.resize(30, 90)
    window.type("wide\n")
    await window.see(rf"got wide {front} 90 30")
    window.type("\x03")
    await window.see("KeyboardInterrupt")
    await window.works()
    (root / "go").touch()
    await window.see("back2")
    if name == "fish":  # it tells the others through a named pipe
        window.type("set -U shared val''ue; echo $shared\n")
        await window.see("value")
    window.type("fg %2\nfirst\n")
    await window.see(rf"got first {stopped} 90 30")
    window.type("\x1a")
    await window.see("(?i)stopped|suspended")
    await window.works()

    assert (await ash.client.migrate(result.job, "home")).ok
    window.type("fg %2\nsecond\nquit\n")
    await window.see(rf"got second {stopped}")
    await window.works()
    window.type("exit 7\n")
    assert await window.ended() == 7
    await seen(ash, lambda: is_over(ash))
    await other.works()


@pytest.mark.parametrize("name", EVERY_SHELL)
async def test_closing_the_window_ends_the_shell_and_its_programs(root, ash, birch, terminal, name):
    await pair(ash, birch)
    window = await terminal(name)
    program = f'{sys.executable} -c \'import os, signal; print("rea" + "dy", os.getpid()); signal.pause()\''
    await window.start(program)
    window.type("\x1a")
    await window.see("(?i)stopped|suspended")
    await window.start(program)
    assert (await ash.client.adopt(window.shell, "birch")).ok
    window.hang_up()
    await seen(ash, lambda: is_over(ash))


@pytest.mark.parametrize("end", ["hang-up", "SIGTERM", "SIGKILL"])
async def test_a_drained_shell_outlives_its_terminal(root, ash, birch, terminal, end):
    await pair(ash, birch)
    window = await terminal("bash")
    await window.start(f"{asking(root)}; touch ended")
    deputy = window.shell
    job = (await ash.client.adopt(deputy, "home")).job
    drained = [view async for view in ash.client.drain_node("ash", "drain")][-1]
    assert (drained.staying, drained.dependent) == ((), ())
    window.type("one\n")
    await window.see(r"got one.*\s+\? ")
    if end == "hang-up":
        window.hang_up()
    else:
        os.kill(deputy, signal.Signals[end])
    await until(lambda: procfs.state(deputy) in "ZX")
    home = ash.node.jobs.homes[job]
    await seen(ash, lambda: not home.terminal.attached and not home.streams.descriptors.has_deputy)

    assert [view async for view in ash.client.drain_node("ash", "undrain")][-1].staying == ()
    home.terminal.type(home.terminal.typed, b"two\n", eof=False)
    log = home.terminal.logs["tty"]
    await until(lambda: re.search(rb"got two", log.read(0, log.end)))
    assert not (root / "ended").exists()


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("{} | cat", "a pipe"),
        ("{}; echo next", r"bash \d+ waits for it"),
        ("sh -c '{}; echo next' &", r"sh \d+ waits for it"),
        ("{} &", ""),
    ],
)
async def test_a_drain_names_what_a_program_still_needs_of_its_home(root, ash, birch, terminal, line, why):
    await pair(ash, birch)
    window = await terminal("bash")
    (root / "nap.py").write_text("import os, signal\nprint('rea' + 'dy', os.getpid(), flush=True)\nsignal.pause()\n")
    pid = await window.start(line.format(f"{sys.executable} nap.py </dev/null"))
    job = (await ash.client.adopt(pid, "birch")).job
    (plan,) = [view async for view in ash.client.drain_node("ash", "plan")]
    assert [bool(re.search(why, row.why)) for row in plan.dependent] == [True] * bool(why)
    await ash.client.send_signal(job, signal.SIGKILL)
