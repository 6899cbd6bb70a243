"""Preflight and the move agree at the edges: what passes moves, and the next step beyond is refused beforehand."""

import os
import resource
import signal
import stat

import pytest

from omcore.errors import NotMovable
from omcore.preflight import inventory, memory_files
from omcore.preflight.needs import NeededFile, check_needs, differs, needs_of
from omcore.preflight.preflight import examine, judge
from omcore.transfer.image_files import MAX_FILES
from tests.support.engines.kit import pair
from tests.support.pods.kit import CRIU
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.python_builds import WITH_CALLS
from tests.support.recoverykit import Job
from tests.support.scenes import memorykit

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

LINK = "os.symlink('nowhere', 'link'); link = os.open('link', os.O_PATH | os.O_NOFOLLOW)"
MEMORY_FILES = (
    WITH_CALLS
    + """
import ctypes
libc = ctypes.CDLL(None)
def add(count):
    for _ in range(count):
        os.ftruncate(fd := os.memfd_create("piece"), 4096), libc.mmap(None, 4096, 1, 1, fd, 0), os.close(fd)
"""
)
ZOMBIE = """
import resource
if not (child := os.fork()):
    resource.setrlimit(resource.RLIMIT_CORE, ({core} and resource.getrlimit(resource.RLIMIT_CORE)[1],) * 2)
    {end}
print(os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT).si_code, flush=True)
signal.pause()
"""


def codes(pid):
    return {check.code for check in judge(examine(pid))[1] if not check.ok}


@pytest.mark.usefixtures("only_when_asked")
async def test_a_link_moves(ash, birch, work):
    await pair(ash, birch)
    job = await Job.start(ash, work, LINK)
    assert (await ash.client.migrate(job.id, "birch")).ok
    assert await job.do("os.readlink('', dir_fd=link)") == "nowhere"


def test_a_link_is_compared_as_a_link(tmp_path):
    (tmp_path / "link").symlink_to("elsewhere")
    (tmp_path / "file").touch()
    names = ("link", "elsewhere"), ("link", "other"), ("file", "other"), ("absent", "other")
    checks = [differs(NeededFile(str(tmp_path / name), -1, stat.S_IFLNK | 0o777, target=to)) for name, to in names]
    assert [check and check.code for check in checks] == [None, "file_link", "file_missing", "file_missing"]
    checks.append(differs(NeededFile(str(tmp_path / "absent"), -1, stat.S_IFDIR | 0o755)))
    assert not any("ship" in check.hint for check in checks[1:])  # only regular files can be shipped


async def test_a_process_close_to_its_limits_moves():
    async with memorykit.running(memorykit.AT_LIMITS) as (_, job, _):
        assert codes(job.pod.root_pid) == set()
        await job.hop()
        await memorykit.right(job)


@pytest.mark.parametrize(
    "scene", [pytest.param(name, marks=AS_USER) for name in ("at_limits", "above_the_usual_limit")]
)
def test_so_does_an_ordinary_users(scene):
    run_as_user("memorykit", scene)


@pytest.mark.parametrize("beyond", [0, 1])
async def test_the_highest_descriptor_moves_or_is_refused(beyond):
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if hard > 1 << 20:
        pytest.skip("a table of that size takes too much memory")
    program = f"import resource; resource.setrlimit(7, ({hard}, {hard})); os.dup2(1, {hard // 128 * 128 - 32 + beyond})"
    async with memorykit.running(f"{program}; serve()") as (_, job, _):
        if "limit_lower" in {check.code for check in check_needs(needs_of(examine(job.pod.root_pid)))}:
            assert beyond
        else:  # also beyond, where root may raise the limit
            await job.hop()
            await memorykit.right(job)


@pytest.mark.parametrize(
    ("end", "core", "moves"),
    [
        ("os._exit(127)", 0, True),
        ("os._exit(255)", 0, False),
        ("os.kill(os.getpid(), 63)", 0, True),
        ("os.kill(os.getpid(), 64)", 0, False),
        (f"os.execvp('sh', ['sh', '-c', 'kill -{signal.SIGQUIT} $$'])", 1, False),
    ],
)
async def test_a_child_that_has_ended_moves_or_is_refused(end, core, moves):
    async with memorykit.running(ZOMBIE.format(end=end, core=core)) as (_, job, _):
        if core and int(job.sink.out()) != os.CLD_DUMPED:
            pytest.skip("this machine writes no core files")
        assert codes(job.pod.root_pid) == (set() if moves else {"exit_status"})
        if moves:
            await job.hop()


@pytest.mark.long
@pytest.mark.usefixtures("only_when_asked")
async def test_the_most_memory_files_move_and_more_are_refused(ash, birch, work):
    assert inventory.MOST_IMAGES == MAX_FILES
    await pair(ash, birch)
    most = min(2036, memory_files.most()) if os.geteuid() else 2036
    job = await Job.start(ash, work, f"{MEMORY_FILES}add({most})")
    assert codes(ash.node.jobs.copies[job.id].root_pid()) == {"many_nameless"}
    assert (await ash.client.migrate(job.id, "birch")).ok
    await job.do("add(1)")
    with pytest.raises(NotMovable, match=f"{most + 1} memory"):
        await ash.client.migrate(job.id, "ash")


MAPPED = "fd = os.open('x', os.O_RDWR | os.O_CREAT); os.ftruncate(fd, 4096); mapped(fd, 1)"


@pytest.mark.parametrize(
    ("make", "counts"),
    [
        ("os.memfd_create('x')", True),
        ("mapped(-1, 1)", True),
        (f"{MAPPED}; os.unlink('x'); os.close(fd)", True),
        (f"{MAPPED}; os.unlink('x')", False),
        (f"{MAPPED}; os.link('x', str(n)); os.unlink('x'); os.close(fd)", False),
    ],
)
async def test_only_files_that_are_restored_in_memory_count_towards_a_users_limit(make, counts, monkeypatch):
    monkeypatch.setattr(memory_files, "most", lambda: 9)
    async with memorykit.running(f"for n in range(10): {make}\nserve()") as (_, job, _):
        assert ("memory_files" in examine(job.pod.root_pid, rootless=True).holds) == counts
