"""A parent sees it when its part stops itself, once for each stop, and never sees a stop that is over."""

import os
import signal

import pytest

from tests.forwarding.kit import plainly, python
from tests.support.engines.kit import meet
from tests.support.tiers import long_except
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, job, parts_leave_as, pod_of

pytestmark = [*MARKS, pytest.mark.shares_engines]

START = """
def stop(number=signal.SIGSTOP):
    os.kill(os.getpid(), number)
def status():
    return os.waitpid(child, os.WUNTRACED)[1]
def resume():
    os.kill(child, signal.SIGCONT)
out, into = os.pipe()
if not (child := os.fork()):
    os.dup2(into, 2)
    os.closerange(3, 99)
    os.setpgid(0, 0)
    leave()
else:
    os.close(into)
"""
SCENES = {
    "in turns": """
for number in signal.SIGSTOP, signal.SIGSTOP, signal.SIGTSTP, signal.SIGSTOP:
    if child:
        print(status(), len(os.read(out, 1 << 16)))
        resume()
    else:
        os.write(2, b"line\\n" * 5000 + b"half a line")
        stop(number)
child and print(status())
""",
    "closes first": """
if child:
    print(status(), os.read(out, 1))
    resume()
    print(status())
else:
    os.close(2)
    stop()
""",
    "a shell": """
if child:
    print(status())
    os.killpg(child, signal.SIGTERM)
    os.killpg(child, signal.SIGCONT)
    print(status())
else:
    os.execlp("sh", "sh", "-c", "sleep 0.5; kill -STOP $$; exit 3")
""",
    "resumed unseen": """
for turn in range(8):
    if child:
        os.read(out, 1)
        time.sleep(0.085 + 0.005 * turn)
        resume()
        while not select.select([out], [], [], 5)[0]:
            resume()
        os.read(out, 1)
        print(os.waitpid(child, os.WUNTRACED | os.WNOHANG))
        os.kill(child, signal.SIGUSR1)
    else:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        os.write(2, b"\\n")
        stop()
        os.write(2, b"\\n")
        signal.sigwait([signal.SIGUSR1])
child and print(status())
""",
    "its child works on": """
if child:
    print(os.wait()[1], open("log").read())
elif os.fork():
    stop()
    os.wait()
else:
    time.sleep(2)
    print("written", file=open("log", "w"), flush=True)
    os.kill(os.getppid(), signal.SIGCONT)
""",
}
WAITS = """
if child:
    print(status())
    if signal.sigwait([signal.SIGUSR1, signal.SIGUSR2]) == signal.SIGUSR1:
        print(os.waitpid(child, os.WUNTRACED | os.WCONTINUED | os.WNOHANG))
        resume()
    print(status())
else:
    stop()
"""
BLOCKS = "signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGUSR2])"
STOPPED = str(signal.SIGSTOP << 8 | 0x7F)


@pytest.mark.parametrize("scene", long_except(SCENES, "in turns"))
async def test_it_is_as_in_a_plain_run(root, ash, birch, scene):
    await meet(ash, birch)
    command = python(START + SCENES[scene])
    async with job(ash, root, *command) as made:
        await made.send(*await made.workers(), "birch")
        assert await made.end(30) == plainly(root, command)


async def stopped_part(made):
    part = await made.send(*await made.workers(), "birch")
    (made.place / "stop").touch()
    await until(lambda: made.rest)
    return part


@pytest.mark.long
@pytest.mark.parametrize(("number", "status"), [(signal.SIGCONT, 0), (signal.SIGKILL, 9)])
async def test_a_stranger_ends_the_stop_after_a_restart_of_home(root, ash, birch, number, status):
    await meet(ash, birch)
    keeps = "\nimport sys; sys.stdout = open('said', 'w', 1)"
    async with job(ash, root, *python(BLOCKS + START + keeps + WAITS)) as made:
        part, said = await made.send(*await made.workers(), "birch"), made.place / "said"
        (made.place / "stop").touch()
        await until(lambda: said.exists() and said.read_text())
        os.kill(pod_of(ash, made.id).root_pid, signal.SIGUSR2)
        made.listening.cancel()
        await ash.revive()
        os.kill(pod_of(birch, part).root_pid, number)
        await until(lambda: len(said.read_text().split()) == 2)
        assert said.read_text().split() == [STOPPED, str(status)]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["plain", "live"])
async def test_moves_neither_end_nor_repeat_the_stop(root, ash, birch, kind, monkeypatch):
    parts_leave_as(kind, monkeypatch)
    await meet(ash, birch)
    async with job(ash, root, *python(BLOCKS + START + WAITS)) as made:
        part = await stopped_part(made)
        for one, node in (part, "ash"), (made.id, "birch"), (part, "birch"):
            await ash.client.migrate(one, node)
            await ash.node.jobs.parting.watch.ask(made.id)
        os.kill(pod_of(birch, made.id).root_pid, signal.SIGUSR1)
        assert await made.end() == (0, [STOPPED, "(0, 0)", "0"])
