"""Single jobs wait for room, and nodes reserve it."""

import asyncio
import signal

import pytest

from omcore.errors import CommandNotFound, OmError, Refused, UsageError
from omcore.protocol import messages, requests
from omcore.types import Resources, replace
from tests.support.engines.faults import lose
from tests.support.engines.kit import ended, pair, spec
from tests.support.queuekit import free_memory, lines, nothing_is_reserved, queue, row, runs, submit, wait, waits
from tests.support.waiting import until

pytestmark = [pytest.mark.criu]
long = pytest.mark.long


async def test_jobs_start_by_priority_and_then_in_order_and_a_killed_one_never(ash, work):
    full = await runs(ash, await queue(ash, "full", cores=2, wishes=("priority", "9")))
    jobs = {name: await queue(ash, name, "sh", "-c", f"echo {name} >>{work}/log; exit 3", cores=2) for name in "abcd"}
    await ash.client.set_job(jobs["d"], ("priority", "1"))
    await ash.client.signal(jobs["b"], signal.SIGTERM)
    with pytest.raises(UsageError, match="called a"):
        await queue(ash, "a")
    with pytest.raises(OmError, match="a has not started"):
        await ash.client.migrate(jobs["a"], "ash")
    await ash.revive()
    for name in "acd":
        await waits(ash, jobs[name], "waits for 2 cores: ash lacks 2 cores")
    await ash.client.signal(full, signal.SIGKILL)
    assert [(await wait(ash, job)).status for job in jobs.values()] == [3, -signal.SIGTERM, 3, 3]
    assert lines(work / "log") == ["d", "a", "c"]
    await nothing_is_reserved(ash)


async def test_what_can_never_start_says_so(ash):
    for request, words in (({"cores": 3}, "3 cores"), ({"mem": 1 << 49}, "524,288 GiB"), ({"gpus": 99}, "99 GPUs")):
        with pytest.raises(Refused, match=f"{words}; ash can offer 2 cores"):
            await queue(ash, "large", **request)
    typo = await queue(ash, "typo", "no-such-program")
    assert (await wait(ash, typo)).status == 127
    await ash.revive()
    assert (row(ash, typo).status, row(ash, typo).note) == (127, "no-such-program: command not found")
    with pytest.raises(CommandNotFound):
        await ended(ash.client.run(replace(spec("no-such-program"), queue=Resources(1))))
    await nothing_is_reserved(ash)


async def test_a_job_in_the_foreground_leaves_the_queue_with_its_caller(ash, work):
    full = await runs(ash, await queue(ash, "full", cores=2))
    script = f"echo $0 >>{work}/log; exit 4"
    gone, signalled, kept = (ash.client.run(replace(spec("sh", "-c", script, n), queue=Resources(1))) for n in "abc")
    assert [(await anext(gone)).text for _ in "12"] == ["", "sh waits for 1 core: ash lacks 1 core"]
    gone.cancel()
    signalled.send(requests.SendSignal(signal.SIGTERM))
    assert await ended(signalled) == -signal.SIGTERM
    await ash.client.signal(full, signal.SIGKILL)
    assert await ended(kept) == 4
    await nothing_is_reserved(ash)
    assert lines(work / "log") == ["c"]


async def test_on_best_reserves_memory_that_is_not_used_yet(ash, birch):
    await pair(ash, birch)
    run = replace(spec("sleep", "600", on="best", detach=True), mem_bytes=int(0.65 * free_memory(ash)))
    results = await asyncio.gather(*(ash.client.start(run) for _ in range(3)), return_exceptions=True)
    jobs = {row(ash, one.job).node: one.job for one in results if not isinstance(one, Refused)}
    assert (sorted(jobs), sum(isinstance(one, Refused) for one in results)) == ([1, 2], 1)
    with pytest.raises(OmError, match="birch lacks .*iB"):
        await ash.client.migrate(jobs[1], "birch")
    await ash.client.signal(jobs[2], signal.SIGKILL)
    await nothing_is_reserved(birch)
    await ash.client.migrate(jobs[1], "birch")
    await nothing_is_reserved(ash)
    await birch.revive()
    assert birch.node.jobs.reservations.reserved() == Resources(0, run.mem_bytes)


async def test_gpus_are_handed_out_whole_also_by_a_new_engine(ash, work):
    async def start(name, gpus):
        script = f"echo $CUDA_VISIBLE_DEVICES >{work}/{name}; exec sleep 600"
        return await queue(ash, name, "sh", "-c", script, gpus=gpus)

    ash.config = replace(ash.config, queue_gpus=(1, 3, 4))
    await ash.again()
    first = await runs(ash, await start("a", 2))
    await ash.revive()
    await runs(ash, await start("b", 1))
    await waits(ash, await start("c", 1), "lacks 1 core and 1 GPU")
    with pytest.raises(Refused, match="reserved GPUs"):
        await ash.client.suspend(requests.Suspend(first))
    await ash.client.signal(first, signal.SIGKILL)
    await until(lambda: all(lines(work / name) for name in "abc"))
    assert [lines(work / name) for name in "abc"] == [["1,3"], ["4"], ["1"]]


@long
async def test_two_homes_never_overbook_a_node_and_take_turns(ash, birch, work):
    await pair(ash, birch)
    line = "echo + >>log; echo {} >>order; sleep 0.3; echo - >>log".format
    lists = [(at, await submit(at, work, [line(at.config.name)] * 10, on="birch")) for at in (ash, birch)]
    assert [(await wait(*one)).status for one in lists] == [0, 0]
    log = lines(work / "log")
    assert max(log[:end].count("+") - log[:end].count("-") for end in range(len(log))) == 2
    assert set(lines(work / "order")[:8]) == {"ash", "birch"}
    await nothing_is_reserved(ash, birch)


@long
async def test_a_large_job_is_not_starved_by_an_endless_list(ash, work):
    small = await runs(ash, await submit(ash, work, [f"sleep 0.{3 + n % 7}" for n in range(5000)]))
    assert (await wait(ash, await queue(ash, "large", "true", cores=2))).status == 0
    assert row(ash, small).queue.waiting > 4900


@long
async def test_a_busy_job_without_a_reservation_counts(ash):
    busy = (await ash.client.start(spec("sh", "-c", "while :; do :; done", detach=True))).job
    await until(lambda: ash.node.jobs.reservations.usage().unreserved.cores == 1)
    large = await waits(ash, await queue(ash, "large", cores=2), "lacks 1 core")
    await ash.client.signal(busy, signal.SIGKILL)
    await runs(ash, large)


@long
async def test_only_its_runner_can_displace_a_job_and_nothing_starts_without_its_grant(ash, birch):
    await pair(ash, birch)
    job, ask = await runs(ash, await queue(ash, "own", on="ash")), birch.node.context.ask
    with pytest.raises(Refused, match="does not run there"):
        await ask(ash.node.me, messages.MakeWay(job, True), messages.Nothing, 30)
    launch = messages.Launch("1" * 32, bytes(16), replace(spec("true"), queue=Resources(1)))
    with pytest.raises(Refused, match="expired"):
        await ask(ash.node.me, launch, messages.Launched, 30)


async def test_gpus_of_another_node_are_handed_out(ash, birch, work):
    birch.config = replace(birch.config, queue_gpus=(2,))
    await birch.again()
    await pair(ash, birch)
    job = await queue(ash, "far", "sh", "-c", "exit $CUDA_VISIBLE_DEVICES", gpus=1)
    assert (await wait(ash, job)).status == 2
    sent = birch.node.context.info
    assert (
        replace(
            ash.node.context.cluster.infos[sent.id], version=sent.version, addresses=sent.addresses, serial=sent.serial
        )
        == sent
    )


async def test_a_job_whose_directory_was_removed_says_so_and_runs_when_it_is_back(ash, work):
    full = await runs(ash, await queue(ash, "full", cores=2))
    (place := work / "gone").mkdir()
    job = await queue(ash, "late", "touch", "ran", cwd=str(place))
    place.rmdir()
    await ash.client.signal(full, signal.SIGKILL)
    await waits(ash, job, "gone: No such file or directory")
    place.mkdir()
    assert ((await wait(ash, job)).status, (place / "ran").exists()) == (0, True)


@pytest.mark.parametrize("order", ["migrate", "signal", "rule"])
async def test_a_job_takes_orders_as_soon_as_it_shows_as_running(ash, birch, work, order):
    await pair(ash, birch)
    asked, check = [], ash.node.jobs.at_home.check
    ash.node.jobs.at_home.check = lambda message, actor: (asked.append(message), check(message, actor))
    lose(birch, messages.Launched, lambda _: not asked)
    script = "trap 'echo signal >>log' USR1; echo up >log; while :; do sleep 0.05; done"
    job = await runs(ash, await queue(ash, "early", "sh", "-c", script, on="birch", cwd=str(work)))
    await until(lambda: lines(work / "log"))
    home = ash.node.jobs.homes[job]
    assert home.launching
    if order == "migrate":
        await ash.client.migrate(job, "ash")
        assert home.runner == ash.node.me
    elif order == "signal":
        await ash.client.signal(job, signal.SIGUSR1)
        await until(lambda: "signal" in lines(work / "log"))
    else:
        await ash.client.set_job(job, ("priority", "5"))
        assert home.meta.wishes.priority == 5
