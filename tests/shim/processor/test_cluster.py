"""Engines with different processors: what they say, what they move, and how a job finds its way back."""

import pytest

from omcore.engine.node import node
from omcore.errors import NotMovable, OmError
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.host.processor.features import AVX512, BITS
from omcore.host.processor.kind import ProcessorKind
from omcore.host.processor.past_processors import History
from omcore.protocol.requests import Migrate
from omcore.types import BY_PROCESSOR, Step, replace
from omview.cli.decisions import _requested_move_line
from omview.cli.matrix import matrix_lines
from omview.ssh_join import other_processor
from tests.shim.processor.kit import FAULTING, MARKS, is_traced
from tests.support.engines.balancing import BUSY, balanced
from tests.support.engines.kit import Engine, attached, ended, pair, spec
from tests.support.pods.kit import HERE, RICHER
from tests.support.waiting import until

pytestmark = [*MARKS, pytest.mark.slow]


@pytest.fixture
async def cluster(root, monkeypatch):
    engines = []

    async def make(*kinds):
        told, describe = dict(zip(("ash", "birch"), kinds, strict=True)), node.own_info

        def pretending(*arguments, **more):
            info = describe(*arguments, **more)
            return replace(info, processor=str(told[info.name]))

        monkeypatch.setattr(node, "own_info", pretending)
        for number, name in enumerate(told, 1):
            engines.append(await Engine.start(root, name, f"127.0.0.{number}"))
        await pair(*engines)
        return engines

    yield make
    for engine in engines:
        await engine.end()


def less(features):
    return ProcessorKind(HERE.features & ~features, HERE.layout)


async def start(engine, *command, processor=""):
    return await attached(engine.client.run(replace(spec(*command, detach=True), processor=processor)))


def pod_of(engine, job):
    return engine.node.jobs.copies[job].pod


async def checks(engine, job):
    """Return what the plan says of birch, besides the line on files that each plan has."""
    *found, files = next(target.checks for target in (await engine.client.plan(job)).targets if target.node == 2)
    assert (files.code, files.ok) == ("own_files", True)
    return tuple(found)


async def child_of(engine, job):
    def asleep():
        return [
            task.pid
            for task in procfs.stats(tree(pod_of(engine, job).root_pid))
            if (task.name, task.state) == ("sleep", "S")
        ]

    await until(asleep)
    return asleep()[0]


def after(flag, command):
    return "sh", "-c", f"until [ -e {flag} ]; do sleep 0.2; done; {command} >{flag}; sleep 600"


async def test_identical_processors_get_no_variable_no_note_and_no_tracer(cluster):
    ash, birch = await cluster(HERE, HERE)
    job = await start(ash, "sleep", "600", processor="common")
    assert "GLIBC_TUNABLES" not in procfs.environment(pod_of(ash, job).root_pid)
    assert await checks(ash, job) == ()
    await ash.client.migrate(job, "birch")
    assert not is_traced(pod_of(birch, job))
    assert other_processor(await ash.client.snapshot(), 2) == []


async def test_a_job_goes_back_for_an_instruction_and_is_not_sent_there_again(cluster, program, root):
    ash, _ = await cluster(RICHER, HERE)
    job = await start(ash, *after(root / "flag", f"{program} missing"))
    await ash.client.migrate(job, "birch")
    (root / "flag").touch()
    view = await ash.until(lambda view: "needed an instruction that birch lacks" in view.jobs[0].note)
    assert (view.jobs[0].node, view.moves[0].by, view.moves[0].step) == (1, BY_PROCESSOR, Step.DONE)
    assert "needed an instruction" in _requested_move_line(view, view.moves[0])
    await until(lambda: (root / "flag").read_text() == "ready\nhandled 4\n")  # ash only claims to have it
    with pytest.raises(OmError, match="needed an instruction that the processor on birch lacks"):
        await ash.client.migrate(job, "birch")


async def test_a_job_that_cannot_go_back_says_why_and_goes_when_it_can(cluster, program, root):
    ash, birch = await cluster(RICHER, HERE)
    job = await start(ash, *after(root / "flag", f"{program} missing"))
    await ash.client.migrate(job, "birch")
    await ash.client.lock(job, True)
    (root / "flag").touch()
    await ash.until(lambda view: "it waits for" in view.jobs[0].note and "omview unlock" in view.jobs[0].note)
    await birch.revive()
    assert (root / "flag").read_text() == "ready\n"
    await ash.client.lock(job, False)
    await ash.until(lambda view: view.jobs[0].node == 1)


async def test_the_balancer_uses_fewer_instructions_only_with_consent(cluster):
    ash, birch = await cluster(RICHER, HERE)
    stays, goes = await start(ash, *BUSY), await start(ash, *BUSY, processor="any")
    await balanced(ash, 4.0)
    await balanced(birch, 0.0)
    view = await ash.until(lambda view: any(one.id == goes and one.node == 2 for one in view.jobs))
    assert [move.job for move in view.moves] == [goes]
    with pytest.raises(OmError, match="lacks 3DNow") as refused:
        await ash.node.jobs.migrator.migrate(Migrate(stays, "birch"), by="balancer")
    assert "--processor any" in refused.value.hint


async def test_own_stays_with_its_kind_and_gets_no_variable(cluster):
    ash, _ = await cluster(ProcessorKind(HERE.features | AVX512, HERE.layout), less(AVX512))
    usual, own = await start(ash, "sleep", "600"), await start(ash, "sleep", "600", processor="own")
    assert "-AVX512F" in procfs.environment(pod_of(ash, usual).root_pid)["GLIBC_TUNABLES"]
    assert "GLIBC_TUNABLES" not in procfs.environment(pod_of(ash, own).root_pid)
    with pytest.raises(OmError, match="--processor own"):
        await ash.client.migrate(own, "birch")


async def test_everybody_warns_of_a_move_without_a_way_back(cluster):
    ash, _ = await cluster(less(BITS["LZCNT"]), HERE)
    job = await start(ash, "sleep", "600")
    (note,) = await checks(ash, job)
    matrix = matrix_lines(await ash.client.matrix(), colour=False)
    assert [line.split() for line in matrix[1:3]] == [["ash", "-", "yes", "w"], ["birch", "no", "c", "-"]]
    for text in (note.text, matrix[-1], other_processor(await ash.client.snapshot(), 2)[0]):
        assert "adds LZCNT: it takes jobs, but there is no way back" in text
    await ash.client.migrate(job, "birch")
    with pytest.raises(OmError, match="lacks LZCNT"):
        await ash.client.migrate(job, "home")


async def test_a_part_takes_the_history_along_but_leaves_no_job_that_may_fault(cluster):
    ash, birch = await cluster(RICHER, HERE)
    one, other = [await start(ash, "sh", "-c", "sleep 600; true") for _ in range(2)]
    part = (await ash.client.move_part(one, await child_of(ash, one), "birch")).job
    assert is_traced(pod_of(birch, part))
    assert History.parse(pod_of(birch, part).history).met == [RICHER, HERE]
    await ash.client.migrate(other, "birch")
    with pytest.raises(NotMovable, match="its job is traced"):
        await ash.client.move_part(other, await child_of(birch, other), "ash")


@FAULTING
async def test_a_common_job_sees_what_all_have_also_after_a_part_has_left(cluster, program):
    ash, _ = await cluster(HERE, less(BITS["RDRAND"]))
    script = f"{program} quits || exit 7; sleep 600; {program} quits"
    stream = ash.client.run(replace(spec("sh", "-c", script), processor="common"))
    job = await attached(stream)
    part = (await ash.client.move_part(job, await child_of(ash, job), "birch")).job
    await until(lambda: is_traced(pod_of(ash, job)))
    await ash.client.signal(part, 15)
    assert await ended(stream) == 0
