"""What a job takes between preflight and its freeze is refused, or named as a loss, like what it had before."""

import contextlib
import fcntl
import mmap
import os
import socket
import sys

import pytest

from omcore.errors import OmError
from omcore.host.linux.proc import tree
from omcore.jobs.runner import frozen_check
from omcore.jobs.store import new_job_id
from omcore.moves.adopting.hold import Hold
from omcore.moves.parts.leaver import Leaver
from omcore.pods.control.pod import Pod
from omcore.preflight import table
from omcore.preflight.steps import look
from omcore.requests import Migrate, Suspend
from omcore.types import replace
from omcore.types.losses import unaccepted, words_for
from tests.support.adoptkit import is_deputy, may_adopt
from tests.support.engines.kit import attached, pair, spec
from tests.support.freezekit import LATE, once_before_the_dump, waiting
from tests.support.pods.kit import CRIU
from tests.support.recoverykit import Job
from tests.support.waiting import until
from tests.support.workers.kit import parts_leave_as

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.usefixtures("only_when_asked"),
]


def before_the_dump(monkeypatch, job, step):
    dump = Pod.dump

    async def late(pod, *arguments, **named):
        await job.do(step)
        return await dump(pod, *arguments, **named)

    monkeypatch.setattr(Pod, "dump", late)


@pytest.mark.parametrize(
    ("step", "reason"), [("lock()", "lock"), ("share('shared')", "shares memory"), ("thread()", "thread")]
)
async def test_a_checkpoint_is_not_taken(ash, work, monkeypatch, step, reason):
    job = await Job.start(ash, work, LATE)
    with (work / "shared").open("w+") as file:
        file.truncate(4096)
        with mmap.mmap(file.fileno(), 4096):
            before_the_dump(monkeypatch, job, step)
            with pytest.raises(OmError, match=reason):
                await job.checkpoint()
    assert await job.do("1 + 1") == "2"
    assert await ash.client.checkpoints() == ()


@pytest.mark.parametrize("step", ["lock()", "kept.append(open('harmless', 'w'))"])
async def test_a_move_is_rolled_back_only_for_a_loss(ash, birch, work, monkeypatch, step):
    await pair(ash, birch)
    late = f"threading.Thread(target=lambda: (signal.sigwait([10]), {step}, os.mkdir('late'))).start()"
    job = await Job.start(ash, work, f"{LATE}signal.pthread_sigmask(0, [10]); {late}")
    dump = Pod.dump

    async def after_the_step(pod, *arguments, **named):
        os.kill(pod.root_pid, 10)
        await until((work / "late").exists)
        return await dump(pod, *arguments, **named)

    monkeypatch.setattr(Pod, "dump", after_the_step)
    if step == "lock()":
        with pytest.raises(OmError, match="lock"):
            await ash.client.migrate(job.id, "birch")
        with (work / "locked").open() as file, pytest.raises(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    else:
        assert (await ash.client.migrate(job.id, "birch")).ok
    assert await job.do("1 + 1") == "2"


WATCH = "libc.inotify_add_watch(libc.inotify_init(), b'.', 0x100)"
CPU_LIMIT = "resource.setrlimit(resource.RLIMIT_CPU, (999, 999))"
LOSSES = {
    "inotify_unread": (WATCH, "os.mkdir('new')"),
    "dnotify": ("place = os.open('.', 0)", "fcntl.fcntl(place, fcntl.F_NOTIFY, fcntl.DN_RENAME)"),
    "asked": ("import resource", CPU_LIMIT),
}


@pytest.mark.parametrize("code", LOSSES)
async def test_a_late_loss_is_named(ash, birch, work, monkeypatch, code):
    await pair(ash, birch)
    job, step = await waiting(ash, work, *LOSSES[code])
    once_before_the_dump(monkeypatch, step)
    assert (await ash.client.migrate(job.id, "birch")).loss_codes == (code,)


async def test_a_late_loss_rolls_back_a_move_for_which_only_another_was_accepted(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    job, step = await waiting(ash, work, f"import resource; {CPU_LIMIT}; {WATCH}", "os.mkdir('new')")
    accept = words_for(unaccepted((await ash.client.plan(job.id)).checks))
    once_before_the_dump(monkeypatch, step)
    with pytest.raises(OmError, match="inotify") as refused:
        await ash.client.migrate(job.id, "birch", accept=accept)
    assert (refused.value.code, "--yes" in refused.value.hint) == ("loss", True)
    assert await job.do("b'new' in os.read(3, 999)") == "True"
    assert (await ash.client.migrate(job.id, "birch", accept=accept)).loss_codes == ("asked",)


async def test_a_late_loss_prevents_a_suspension(ash, work, monkeypatch):
    job, step = await waiting(ash, work, *LOSSES["inotify_unread"])
    once_before_the_dump(monkeypatch, step)
    with pytest.raises(OmError, match="inotify"):
        await ash.client.suspend(Suspend(job.id))
    assert await job.do("b'new' in os.read(3, 999)") == "True"


async def test_a_loss_is_named_once_also_if_another_check_has_seen_it(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    job, step = await waiting(ash, work, *LOSSES["asked"])

    async def and_check(pod):
        await step(pod)
        await ash.node.jobs.preflight._look(job.id)

    once_before_the_dump(monkeypatch, and_check)
    for node in ("birch", "ash"):
        assert (await ash.client.migrate(job.id, node)).loss_codes == ("asked",)


async def test_a_late_loss_rolls_an_automatic_move_back(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    job, step = await waiting(ash, work, *LOSSES["inotify_unread"])
    once_before_the_dump(monkeypatch, step)
    with pytest.raises(OmError, match="inotify"):
        await ash.node.jobs.migrator.migrate(Migrate(job.id, "birch"), "balancer")
    assert await job.do("b'new' in os.read(3, 999)") == "True"


@pytest.mark.parametrize("reason", ["shares memory", "deleted file", "named pipe"])
async def test_a_late_outsider_rolls_a_move_back(ash, birch, work, monkeypatch, reason):
    await pair(ash, birch)
    setup = {
        "shares memory": "open('shared', 'wb').write(bytes(4096)); share('shared')",
        "deleted file": "kept.append(open('gone', 'w')); os.unlink('gone')",
        "named pipe": "os.mkfifo('pipe'); os.open('pipe', os.O_RDWR)",
    }
    job = await Job.start(ash, work, LATE + setup[reason])
    with contextlib.ExitStack() as outside:

        async def join(pod):
            path = work / "shared" if reason == "shares memory" else f"/proc/{pod.root_pid}/fd/3"
            outside.callback(os.close, fd := os.open(path, os.O_RDWR))
            if reason == "shares memory":
                outside.enter_context(mmap.mmap(fd, 4096))

        once_before_the_dump(monkeypatch, join)
        with pytest.raises(OmError, match=reason):
            await ash.client.migrate(job.id, "birch")
    assert await job.do("1 + 1") == "2"


async def test_a_simple_job_that_has_not_changed_is_spared_the_second_check(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    job, looks = await Job.start(ash, work), []
    monkeypatch.setattr(frozen_check, "look", lambda question: looks.append(question) or look(question))
    assert (await ash.client.migrate(job.id, "birch")).ok
    assert looks == []


@pytest.mark.parametrize("inside", [False, True], ids=["outside", "inside"])
async def test_a_late_connection_that_is_closed_is_named(ash, birch, work, monkeypatch, inside):
    await pair(ash, birch)
    with socket.create_server(("127.0.0.1", 0)) as server:
        own = "(door := socket.create_server(('127.0.0.1', 0))).getsockname()"
        call = f"kept.append(socket.create_connection({own if inside else server.getsockname()}))"
        accept = ", kept.append(door.accept()), door.close()" if inside else ""
        job, step = await waiting(ash, work, "import socket", call + accept)
        once_before_the_dump(monkeypatch, step)
        moved = await ash.node.jobs.migrator.migrate(Migrate(job.id, "birch", tcp="close"), "you")
    assert set(moved.loss_codes) == {"tcp_closes"}


@pytest.mark.parametrize("allowed", [False, True])
async def test_only_the_move_itself_allows_a_late_unknown(ash, birch, work, monkeypatch, allowed):
    monkeypatch.delitem(table._BY_KEY, "fd eventfd")
    await pair(ash, birch)
    job, step = await waiting(ash, work, "pass", "os.eventfd(0)")

    async def and_check(pod):
        await step(pod)
        if not allowed:
            await ash.client.plan(job.id)

    once_before_the_dump(monkeypatch, and_check)
    with contextlib.nullcontext() if allowed else pytest.raises(OmError, match="does not know"):
        await ash.client.migrate(job.id, "birch", allow_unknown=allowed)
    assert job.runs_on(ash, birch) == ["birch" if allowed else "ash"]


WATCHER = f"""
import ctypes, os, signal
libc = ctypes.CDLL(None)
signal.signal(10, lambda *_: ({WATCH}, os.mkdir('late')))
print('ready', os.getpid(), flush=True)
os.mkdir('up')
while True:
    signal.pause()
"""


def watches_before(monkeypatch, owner, method, pid, work):
    """Have `WATCHER` get an unread inotify event just before this method is called."""
    real = getattr(owner, method)

    async def late(*arguments, **named):
        os.kill(pid, 10)
        await until((work / "late").exists)
        return await real(*arguments, **named)

    monkeypatch.setattr(owner, method, late)


@pytest.mark.parametrize("by", ["you", "you without consent", "balancer"])
async def test_a_late_loss_of_a_part(ash, birch, work, monkeypatch, by):
    await pair(ash, birch)
    parts_leave_as("live" if by == "balancer" else "plain", monkeypatch)  # which takes no other
    run = spec("sh", "-c", '"$@"; :', "sh", sys.executable, "-S", "-c", WATCHER, detach=True)
    whole = await attached(ash.client.run(replace(run, cwd=str(work))))
    await until((work / "up").exists)
    child = tree(ash.node.jobs.jobs.copies[whole].root_pid())[1]
    watches_before(monkeypatch, Leaver, "save", child, work)
    if by == "you":
        assert "inotify_unread" in (await ash.client.move_part(whole, child, "birch")).loss_codes
        return
    migrate = ash.node.jobs.migrator.migrate
    if by == "balancer":
        monkeypatch.setattr(ash.node.jobs.migrator, "migrate", lambda order, _, tries: migrate(order, by, tries=tries))
    with pytest.raises(OmError, match="inotify"):
        await ash.client.move_part(whole, child, "birch", accept=("*",) if by == "balancer" else ("watches_files",))
    assert not is_deputy(child)


@may_adopt
@pytest.mark.xdist_group("adopt")
@pytest.mark.parametrize("by", ["you", "you without consent", "balancer"])
async def test_a_late_loss_of_an_adoption(ash, birch, shell, work, monkeypatch, by):
    await pair(ash, birch)
    (work / "watcher.py").write_text(WATCHER)
    pid = await shell.run(f"cd {work}; {sys.executable} -S watcher.py")
    await until((work / "up").exists)
    watches_before(monkeypatch, Hold, "freeze", pid, work)
    if by == "you":
        assert (await ash.client.adopt(pid, "birch")).loss_codes == ("inotify_unread",)
        return
    unasked = new_job_id() if by == "balancer" else None
    with pytest.raises(OmError, match="inotify"):
        await ash.node.balancer._processes._adoptions.adopt(pid, "birch", unasked=unasked)
    assert not is_deputy(pid)


def test_an_unused_pid_namespace_is_seen_also_where_the_kernel_gives_it_no_name(monkeypatch):
    before, readlink = frozen_check.namespaces(os.getpid()), os.readlink
    monkeypatch.setattr(os, "readlink", lambda path: readlink(path.replace("pid_for_children", "absent")))
    assert frozen_check.namespaces(os.getpid())["pid"] != before["pid"]
