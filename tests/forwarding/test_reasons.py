"""Why a job's processes stay, in words that its user can act on, and only for as long as it is true."""

import shutil

import pytest

from omcore.preflight.surroundings import Surroundings
from omcore.scheduling.driver import busy_processes, child_checks
from omcore.scheduling.driver.plain_reasons import explain
from omcore.types import Check
from tests.forwarding.kit import python
from tests.support.debians_python import DEBIANS, needs
from tests.support.engines.balancing import balanced
from tests.support.engines.kit import meet
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, PROGRAMS, job

pytestmark = MARKS

TWO_WORKERS = """
def task(_):
    until("stop", 0)
with multiprocessing.get_context("fork").Pool(2) as pool:
    results = pool.map_async(task, range(2), 1)
    {main}
    results.get()
"""


@pytest.fixture(autouse=True)
def soon(monkeypatch):
    monkeypatch.setattr(busy_processes, "LEAST_CPU_S", 0.3)


async def reason(ash, birch, made, word):
    """Wait until the job's view has a reason with this word."""

    def reasons():
        views = ash.node.overview.jobs()
        return [one for view in views if view.id == made.id for one in view.staying if word in one.why + one.hint]

    await birch.client.set_node("birch", ("stay", "on"))
    await balanced(birch, 0.0)
    await balanced(ash, 0.0)
    await until(reasons)
    return reasons()[0]


@pytest.mark.long
async def test_a_block_of_shared_memory_names_the_option(root, ash, birch):
    await meet(ash, birch)
    block = "from multiprocessing.shared_memory import SharedMemory\nblock = SharedMemory(create=True, size=4096)\n"
    program = block + TWO_WORKERS.format(main="pass") + "block.unlink()"
    async with job(ash, root, *python(program)) as made:
        found = await reason(ash, birch, made, "/dev/shm/")
        assert "shares memory" in found.why
        assert found.hint.endswith("omview run --share-memory")
        assert await made.end() == (0, [])


@pytest.mark.long
async def test_open_mpi_is_named(root, ash, birch):
    needs("mpi4py")
    await meet(ash, birch)
    mpirun = [shutil.which("mpirun"), "--allow-run-as-root", "--oversubscribe", "--mca", "btl", "self,vader", "-n", "2"]
    async with job(ash, root, *mpirun, DEBIANS, "-u", str(PROGRAMS / "libraries.py"), "mpi") as made:
        assert "omview run -q" in (await reason(ash, birch, made, "a rank of Open MPI")).hint
        assert await made.end() == (0, ["exact"])


@pytest.mark.parametrize(
    ("words", "named"), [(["--worker"], True), (["--worker=cookie"], True), (["script.jl"], False)]
)
def test_only_a_worker_of_julia_is_called_so(words, named):
    check = Check.refusal("stdio", "Descriptor 1 is a socket", "Use a pipe.")
    standing = Surroundings(5, command=("/opt/julia/bin/julia", *words))
    why, _ = explain(check, [check], standing, ["/opt/julia/lib/libjulia.so.1.10.4"])
    assert "Julia's workers" in why if named else why == check.text


@pytest.mark.long
async def test_a_port_of_the_start_is_soon_forgotten(root, ash, birch, monkeypatch):
    monkeypatch.setattr(busy_processes, "LOOK_AGAIN_S", 3600.0)
    await meet(ash, birch)
    main = "import socket; door = socket.create_server(('127.0.0.1', 0)); until('close'); door.close()"
    async with job(ash, root, *python(TWO_WORKERS.format(main=main))) as made:
        await reason(ash, birch, made, "listens at port")
        (made.place / "close").touch()
        known = ash.node.balancer._processes
        await until(lambda: [one.why_stays for one in known._known.values()] == ["", ""])
        assert await made.end() == (0, [])


def test_the_reads_of_a_start_are_not_called_short_tasks():
    child = child_checks.Child()
    samples = (3000, 1.0), (6000, 2.0), (6001, 3.0), (9000, 6.0)  # reads so far, and CPU time
    found = [child_checks._why_worker_stays(child, (reads, 0), cpu_s, 0.0, True) for reads, cpu_s in samples]
    assert found == [child_checks.UNKNOWN, child_checks.STARTING, "", child_checks.balancer_rules.TALKS]
