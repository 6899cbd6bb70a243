"""After the commit: missing instructions are caught, CPUID is answered, and the job notices nothing of its tracer."""

import signal
import sys

import pytest

from omcore.capture import pod_processes
from omcore.errors import CheckpointFailed, WrongProcessor
from omcore.host.linux import procfs
from omcore.host.processor.features import BITS
from omcore.host.processor.kind import ProcessorKind
from tests.shim.processor.kit import FAULTING, MARKS, build, is_traced, result, teach, waiting
from tests.support.pods.kit import HERE, RICHER, home, traced_history
from tests.support.pods.rootless import AS_USER, ROOT
from tests.support.scenes import carried
from tests.support.tiers import long_except
from tests.support.userkit import as_nobody
from tests.support.waiting import until

pytestmark = MARKS


async def abroad(place, *command):
    place.kind = RICHER
    job = await waiting(place, *command)
    assert not is_traced(job.pod)
    place.kind = HERE
    await job.hop()
    assert is_traced(job.pod)
    return job


async def stranded(place, *command):
    job = await abroad(place, *command)
    job.type(b"\n")
    await job.sink.until(lambda: job.pod.stranded or job.sink.ended)
    assert job.sink.out() == b"ready\n"
    return job


async def rescue(job):
    job.home.kind, images = RICHER, job.home.images()
    await job.pod.dump(images, 20)
    await (other := await job.home.pod(job.sink)).restore(images, 20)
    teach(other)
    await job.go_on(other)


async def test_a_job_waits_for_a_missing_instruction_also_after_a_rollback(program):
    async with home() as place:
        job = await stranded(place, program, "missing")
        await job.pod.dump(place.images(), 20)
        await job.pod.undo()
        await rescue(job)
        assert await result(job) == "done\n"


async def test_it_does_not_return_to_that_kind(program):
    async with home() as place:
        job = await stranded(place, "sh", "-c", f"{program} missing; echo over; cat")
        place.kind = RICHER
        await job.hop()
        await job.sink.until(lambda: b"over" in job.sink.out())
        assert not is_traced(job.pod)
        place.kind = HERE
        with pytest.raises(WrongProcessor, match="needed an instruction"):
            await job.hop()


async def test_a_waiting_job_gets_its_signals(program):
    async with home() as place:
        job = await stranded(place, program, "missing")
        job.kill(signal.SIGTERM)
        assert await job.sink.status() == -signal.SIGTERM


async def test_a_wait_ends_when_the_instruction_is_no_longer_needed(program):
    async with home() as place:
        job = await stranded(place, "sh", "-c", f"trap : TERM; {program} missing; cat")
        job.kill(signal.SIGTERM)
        await until(lambda: not job.pod.stranded)


@pytest.mark.parametrize(("mode", "number"), [("trap", 4), ("raised", 4), ("wild", 11)])
async def test_a_fault_of_its_own_reaches_it_at_once(program, mode, number):
    async with home() as place:
        assert await result(await abroad(place, program, mode)) == f"handled {number}\n"


async def test_an_instruction_that_fails_on_every_kind_is_its_own_fault(program):
    async with home() as place:
        place.kind = RICHER
        job = await waiting(place, program, "missing")
        place.kind = ProcessorKind(HERE.features | BITS["XOP"], HERE.layout)
        await job.hop()
        job.type(b"\n")
        await job.sink.until(lambda: job.pod.stranded)
        place.kind = RICHER  # where it is traced too, for XOP
        await job.hop()
        assert await result(job) == "handled 4\n"


async def test_a_thread_that_blocks_sigill_keeps_its_mask_and_the_handler(program):
    async with home() as place:
        await rescue(job := await stranded(place, program, "deaf", "4"))
        assert await result(job) == "blocked 1\nhandled 4\n"


@FAULTING
async def test_so_does_one_that_blocks_sigsegv_and_asks_cpuid(program):
    async with home() as place:
        place.history = traced_history()
        assert await result(await waiting(place, program, "deaf", "11")) == "rdrand 0\nblocked 1\nhandled 11\n"


@FAULTING
async def test_a_program_that_forbids_debugging_is_traced_again_after_a_failed_dump(program):
    async with home() as place:
        place.history = traced_history()
        job = await waiting(place, program, "hides")
        (broken := place.images() / "inventory.img").mkdir()
        with pytest.raises(CheckpointFailed):
            await job.pod.dump(broken.parent, 20)
        assert await result(job) == "rdrand 0\n"


@FAULTING
async def test_a_program_that_can_no_longer_be_traced_gets_the_true_cpuid(program):
    async with home() as place:
        place.history = traced_history()
        job = await waiting(place, "env", "XD_PRELOAD=libasan.so", program, "deaf", "11")
        pid = job.pod.root_pid
        pod_processes.poke(pid, procfs.stat(pid).field(50) + procfs.read(pid, "environ").index(b"XD_PRELOAD"), b"L")
        (broken := place.images() / "inventory.img").mkdir()
        with pytest.raises(CheckpointFailed):
            await job.pod.dump(broken.parent, 20)
        assert (await result(job)).startswith("rdrand 1\n")


async def test_ignored_signals_end_no_call(program):
    async with home() as place:
        assert await result(await abroad(place, program, "pestered")) == "0 1\n0 1\n1048576\n"


async def test_a_sanitized_program_that_starts_abroad_is_not_traced(tmp_path):
    async with home() as place:
        job = await abroad(place, "sh", "-c", f"echo ready; read a; {build(tmp_path, '-fsanitize=address')} sees")
        assert await result(job) == "rdrand 1\n"


@FAULTING
async def test_no_cpuid_escapes_while_threads_and_programs_come_and_go(program):
    async with home() as place:
        place.history = traced_history()
        job = await waiting(place, program, "churn")
        for _ in range(8):
            await job.pod.dump(place.images(), 20)
            await job.pod.undo()
            (broken := place.images() / "inventory.img").mkdir()
            with pytest.raises(CheckpointFailed):
                await job.pod.dump(broken.parent, 20)
            await job.hop()
        assert await result(job) == "0\n0\n0\n"


@pytest.mark.parametrize("scene", long_except(["unnoticed", "sleeping", "transfers", "terminals"], "unnoticed"))
async def test_a_traced_job_keeps_what_others_keep(scene, monkeypatch):
    monkeypatch.setenv("TRACED", "1")
    await getattr(carried, scene)()


@pytest.mark.long
@pytest.mark.parametrize("file", [pytest.param(name, marks=AS_USER) for name in ("arrival", "tracer", "cluster")])
def test_an_ordinary_user_gets_the_same(file):
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-m", "not long"]
    done = as_nobody([*command, f"tests/shim/processor/test_{file}.py"], ROOT, 600)
    assert done.returncode == 0, done.stdout[-4000:]
    assert " passed" in done.stdout
