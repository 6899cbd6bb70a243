"""A part's input, its inherited files and its /tmp: it behaves as in a plain run, or the difference is named."""

import pytest

from omcore.adoption.balancer_rules import why_stays
from omcore.scheduling.driver import busy_processes
from tests.forwarding.kit import plainly, python
from tests.support.engines.balancing import balanced
from tests.support.engines.kit import meet
from tests.support.tiers import long_except
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, job, parts_leave_as

pytestmark = [*MARKS, pytest.mark.shares_engines]


async def judged(ash, made, code):
    """For each check of can-move with this code, whether it is a loss; and why balancing leaves the process."""
    (inner,) = await made.workers()
    plan = await ash.node.jobs.parting.plan(made.id, inner)
    assert not [check for check in plan.checks if check.fatal]
    look = await ash.node.jobs.part_runner.look(made.id, plan.pid)
    return [check.loss for check in plan.checks if check.code == code], why_stays(look.standing, look.checks, 1.0)


CLOSES = """
out, into = os.pipe()
if not (child := os.fork()):
    os.dup2(out, 0), os.close(out), os.close(into)
    leave()
    print(os.read(0, 9))
    os.close(0)
    signal.pause()
os.close(out)
until("stop")
os.write(into, b"last")
poll = select.poll()
poll.register(into, 0)
assert poll.poll(20000), "the pipe still has a reader"
try:
    os.write(into, b"lost")
except BrokenPipeError:
    os.kill(child, signal.SIGTERM)
    print("broken", os.wait()[1])
"""


@pytest.mark.parametrize("kind", long_except(["live", "plain"], "live"))
async def test_a_writer_that_writes_nothing_learns_that_the_input_is_closed(root, ash, birch, kind, monkeypatch):
    parts_leave_as(kind, monkeypatch)
    await meet(ash, birch)
    command = python(CLOSES)
    async with job(ash, root, *command) as made:
        part = await made.send(*await made.workers(), "birch")
        await ash.client.migrate(part, "ash")  # the end of the old copy is no close
        assert await made.end() == plainly(root, command)


RESIZED = """
import fcntl
out, into = os.pipe2(os.O_NONBLOCK)
fcntl.fcntl(into, fcntl.F_SETPIPE_SZ, 8192)
os.close(out)
if not os.fork():
    out, own = os.pipe()
    fcntl.fcntl(own, fcntl.F_SETPIPE_SZ, 16384)
    os.close(out)
    leave()
    try:
        os.write(into, b"lost")
    except BrokenPipeError:
        print("broken", os.get_blocking(into), fcntl.fcntl(own, fcntl.F_GETPIPE_SZ))
else:
    print(os.wait()[1], fcntl.fcntl(into, fcntl.F_GETPIPE_SZ))
"""


@pytest.mark.smoke
async def test_a_worker_leaves_with_resized_pipes_that_have_no_reader(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, *python(RESIZED)) as made:
        await made.send(*await made.workers(), "birch")
        assert await made.end() == (0, ["broken False 16384", "0 8192"])


WATCHES = """
import ctypes, sys, tempfile
libc = ctypes.CDLL(None)
with tempfile.TemporaryDirectory(dir=sys.argv[1]) as place:
    if not os.fork():
        held, events = os.open(f"{place}/held", os.O_CREAT), libc.inotify_init()
        assert libc.inotify_add_watch(events, place.encode(), 0x100) == 1
        leave()
        os.mkdir(f"{place}/new")
        print(b"new" in os.read(events, 4096))
        os._exit(0)
    os.wait()
"""


@pytest.mark.parametrize("place", long_except(["/tmp", "."], "/tmp"))
async def test_a_child_that_watches_files_leaves_only_on_request(root, ash, birch, place):
    await meet(ash, birch)
    async with job(ash, root, *python(WATCHES), place) as made:
        losses, why = await judged(ash, made, "watches_files")
        assert losses == [True]
        assert "inotify" in why
        await made.send(*await made.workers(), "birch")
        assert await made.end() == (0, ["True"])


async def test_a_worker_that_watches_tmp_is_refused_beforehand(root, ash):
    async with job(ash, root, *python(f"os.pipe(){WATCHES}"), "/tmp") as made:
        plan = await ash.node.jobs.parting.plan(made.id, *await made.workers())
        assert ["watches /tmp/" in check.text for check in plan.checks if check.fatal] == [True]
        assert await made.end() == (0, ["True"])


READS_STAT = """
def start():
    with open("/proc/self/stat") as file:
        return file.read().split()[21]
if not os.fork():
    before = start()
    leave()
    began = time.monotonic()
    print(all(start() == before and time.monotonic() - began < 20 for _ in range(5000)))
else:
    os.wait()
"""


async def test_a_part_reads_its_start_time_without_waiting(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, "env", "OMVIEW_START_TIMES=1", *python(READS_STAT)) as made:
        await made.send(*await made.workers(), "birch")
        assert await made.end() == (0, ["True"])


OPENS = "fd = os.open('/etc/passwd', os.O_RDONLY)\n"
FORKS = "os.wait() if os.fork() else leave()"
WAITS = "echo worker $$; until [ -e stop ]; do :; done"
POSITIONS = {
    "a fork": (python(OPENS + FORKS), [True]),
    "a shell": (("bash", "-c", f"exec 3</etc/passwd; dash -c '{WAITS}; read x <&3'; :"), [True]),
    "a loop's list": (("bash", "-c", '{ read -u 3 x; "$@" & wait; } 3</etc/passwd', "-", *python("leave()")), [False]),
    "a pool": (python(OPENS + "multiprocessing.get_context('fork').Pool(1).apply(leave)"), [False]),
    "read to its end": (python(f"{OPENS}os.read(fd, 1 << 20)\n{FORKS}"), [False]),
    "a log": (python(f"log = open('log', 'a')\n{FORKS}"), [False]),
    "opened twice": (python(f"child = os.fork()\n{OPENS}os.wait() if child else leave()"), []),
}


@pytest.mark.parametrize("case", long_except(POSITIONS, "a fork", "a loop's list"))
async def test_a_shared_position_is_named_and_a_likely_reader_stays(root, ash, case):
    command, losses = POSITIONS[case]
    async with job(ash, root, *command) as made:
        found, why = await judged(ash, made, "own_position")
        assert found == losses
        assert "/etc/passwd" in why if any(losses) else not why
        assert (await made.end())[0] == 0


COPIES = {
    "a file": ("file = open('scratch', 'w+')", []),
    "a deleted file": ("file = open('scratch', 'w+'); os.unlink('scratch')", []),
    "an ended child": ("os.system(':')", []),
    "a directory": ("os.open('.', os.O_RDONLY)", [False]),
}


@pytest.mark.parametrize("case", long_except(COPIES, "a directory"))
async def test_a_part_that_is_no_worker_is_named_and_keeps_the_balancer_away(root, ash, case):
    has, losses = COPIES[case]
    async with job(ash, root, *python(f"if os.fork(): os.wait()\nelse: {has}; leave()")) as made:
        found, why = await judged(ash, made, "untrapped")
        assert found == losses
        assert "not trapped" in why if case == "a directory" else not why
        assert await made.end() == (0, [])


WITH_CHILDREN = """
for _ in range(4):
    if not os.fork():
        shell = subprocess.Popen("read x; echo $x >>log", shell=True, stdin=subprocess.PIPE)
        leave(0)
        shell.communicate(b"line\\n")
        os._exit(0)
print([os.wait()[1] for _ in range(4)], open("log").read().split())
"""


@pytest.mark.long
async def test_balancing_gives_a_process_with_children_a_live_tmp(root, ash, birch, monkeypatch):
    def arrived():
        return [copy.pod for copy in birch.node.jobs.copies.values() if copy.pod and copy.pod.phase == "running"]

    monkeypatch.setattr(busy_processes, "LEAST_CPU_S", 0.3)
    await meet(ash, birch)
    async with job(ash, root, *python(WITH_CHILDREN)) as made:
        await made.workers(4)
        await until(lambda: ash.node.jobs.jobs.host.units(ash.node.jobs.copies[made.id].root_pid()))
        await balanced(birch, 0.0)
        await balanced(ash, 4.0)
        await until(arrived)
        assert all(pod.is_worker for pod in arrived())
        assert await made.end() == plainly(root, python(WITH_CHILDREN))
