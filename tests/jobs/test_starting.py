"""A job that is being started: neither lost nor doubled, whoever hangs up, asks, or does not answer meanwhile."""

from __future__ import annotations

import asyncio
import os
from typing import Any

import pytest

from omcore.client import connect
from omcore.common.paths import SHARED_MEMORY
from omcore.errors import NotTrusted, PeerUnreachable
from omcore.handoff import messages as handoff
from omcore.jobs import start as starting
from omcore.jobs.runner.copy_pods import CopyPods
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.pods.control.pod import Pod
from omcore.protocol import messages
from omcore.types import JobState, replace
from tests.support.engines.kit import Engine, attached, heard, pair, spec
from tests.support.queuekit import GATE, lines, output, submit, wait
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


async def test_a_face_that_hangs_up_leaves_no_job_half_begun(ash: Engine) -> None:
    face = await connect(ash.places.socket)
    face.run(spec("sh", "-c", "exit 4"))
    await face.drain()
    while True:  # the very moment that it begins
        if ash.node.jobs.homes:
            break
        await asyncio.sleep(0)
    await face.close()
    view = await ash.until(lambda view: bool(view.jobs) and view.jobs[0].state is JobState.ENDED)
    assert view.jobs[0].status == 4


async def test_a_question_about_a_job_that_is_being_started_is_not_denied(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    create, may = CopyPods.create, asyncio.Event()

    async def slow(self: CopyPods, *args: Any) -> Any:
        await may.wait()
        return await create(self, *args)

    monkeypatch.setattr(CopyPods, "create", slow)
    asked = heard(birch, (messages.AskOwner, handoff.Probe), monkeypatch)
    starting = asyncio.create_task(attached(ash.client.run(spec("sleep", "infinity", on="birch"))))
    await until(lambda: birch.node.jobs.copies)
    (home,) = ash.node.jobs.homes.values()
    ash.node.post(birch.node.me, messages.AskOwner(home.id))
    ash.node.post(birch.node.me, handoff.Probe(job=home.id, epoch=home.epoch, nonce=7))
    await until(lambda: len(asked) == 2)
    may.set()
    job = await starting
    assert ash.node.jobs.homes[job].end is None
    assert birch.node.jobs.copies[job].record is not None
    await ash.client.signal(job, 15)
    view = await ash.until(lambda view: view.jobs[0].state is JobState.ENDED)
    assert view.jobs[0].status == -15


async def test_a_job_whose_start_is_not_answered_is_found_again(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    monkeypatch.setattr(starting, "LAUNCH_S", 2.0)
    post = birch.node.context._post

    def lossy(node: Any, message: object) -> None:
        if not (birch.node.jobs.copies and isinstance(message, messages.Answer | messages.Owner)):
            post(node, message)

    birch.node.context._post = lossy
    stream = ash.client.run(replace(spec("sleep", "infinity", on="birch"), files="check"))  # it asks nothing before
    with pytest.raises(PeerUnreachable, match="may not have started"):
        await attached(stream)
    birch.node.context._post = post
    (job,) = ash.node.jobs.homes
    await ash.until(lambda view: bool(view.jobs) and view.jobs[0].state is JobState.RUNNING)
    await ash.client.signal(job, 15)
    await ash.until(lambda view: view.jobs[0].state is JobState.ENDED)


async def test_a_job_that_never_started_is_lost_not_there_for_ever(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    monkeypatch.setattr(starting, "LAUNCH_S", 1.0)
    received = birch.node.calls.received

    def lossy(sender, message):
        if not (isinstance(message, messages.Call) and isinstance(messages.PEER.decode(message.body), messages.Launch)):
            received(sender, message)

    monkeypatch.setattr(birch.node.calls, "received", lossy)
    stream = ash.client.run(replace(spec("sleep", "infinity", on="birch"), files="check"))  # it asks nothing before
    with pytest.raises(PeerUnreachable, match="may not have started"):
        await attached(stream)
    monkeypatch.setattr(birch.node.calls, "received", received)
    await ash.until(lambda view: bool(view.jobs) and view.jobs[0].state is JobState.LOST)


async def test_a_job_for_a_node_that_does_not_answer_leaves_no_doubt(ash, birch, monkeypatch):
    await pair(ash, birch)
    monkeypatch.setattr(starting, "LAUNCH_S", 0.2)
    monkeypatch.setattr(birch.node.calls, "received", lambda sender, message: None)
    with pytest.raises(PeerUnreachable, match="did not answer"):
        await attached(ash.client.run(spec("true", on="birch")))
    assert not ash.node.jobs.homes


@pytest.mark.parametrize("second_answer", ["its own", "unsure of its roster"])
@pytest.mark.parametrize("then", [GATE, ":"])
async def test_a_task_runs_once_if_the_answer_dies_with_the_runners_engine(ash, birch, work, second_answer, then):
    await pair(ash, birch)
    lost, received = [], ash.node.calls.received
    errors = {"unsure of its roster": ("NotTrusted", "birch was started a moment ago.")}

    def network(sender, message):
        if isinstance(message, messages.Answer):
            if message.body and isinstance(messages.PEER.decode(message.body), messages.Launched):
                lost.append(message.number)
                if message.number == lost[0]:
                    return
            elif message.number in lost and second_answer in errors:
                message = messages.Answer(message.number, b"", *errors[second_answer])
        received(sender, message)

    ash.node.calls.received = network
    job = await submit(ash, work, [f"echo x >>log; {then}; echo done"], on="birch")
    await until(lambda: lost)
    await birch.revive()
    await until(lambda: not any(home.launching for home in ash.node.jobs.homes.values()))
    (work / "go").touch()
    assert (await wait(ash, job)).status == 0
    assert (lines(work / "log"), await output(ash, job, 1)) == (["x"], (b"done\n", b""))


async def test_a_job_starts_once_if_its_node_reboots_before_it_has_answered(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    received, hears = ash.node.calls.received, False
    monkeypatch.setattr(starting, "_has_run", lambda home: False)  # its other news are lost too
    monkeypatch.setattr(starting, "REPORT_S", 0.0)

    def network(sender, message):
        answer = isinstance(message, messages.Answer) and message.body and messages.PEER.decode(message.body)
        if hears or not isinstance(answer, messages.Launched):
            received(sender, message)

    ash.node.calls.received = network
    run = asyncio.create_task(
        attached(ash.client.run(spec("sh", "-c", f"echo x >>{work}/log; sleep infinity", on="birch")))
    )
    await until(lambda: lines(work / "log"))
    (copy,) = birch.node.jobs.copies.values()
    monkeypatch.setattr(copy, "feed", lambda *_: None)  # an engine that goes down with its pod does not see that die
    await birch.reboot()
    hears = True
    with pytest.raises(PeerUnreachable, match="may not have started"):
        await run
    await ash.until(lambda view: view.jobs[0].state is JobState.LOST)
    assert lines(work / "log") == ["x"]


async def test_a_job_moves_although_its_shim_has_not_answered_the_start_yet(ash, birch, monkeypatch):
    await pair(ash, birch)
    start, started, unanswered, examined = Pod.start, LocalCopy.started, asyncio.Event(), asyncio.Event()

    async def answer_late(pod, *args, **options):
        pid, pod.root_pid = await start(pod, *args, **options), 0
        unanswered.set()
        await examined.wait()
        pod.root_pid = pid
        return pid

    async def examine(copy):
        examined.set()
        await started(copy)

    monkeypatch.setattr(Pod, "start", answer_late)
    monkeypatch.setattr(LocalCopy, "started", examine)
    run = asyncio.create_task(attached(ash.client.run(spec("sleep", "infinity", detach=True))))
    await unanswered.wait()
    (job,) = ash.node.jobs.homes
    assert (await ash.client.migrate(job, "birch")).dest == "birch"
    assert await run == job


async def test_a_refusal_is_final_although_the_launch_waited_for_its_turn(ash, birch, monkeypatch):
    await pair(ash, birch)
    context = ash.node.context
    now = context.now

    async def wait_turn(node, question):
        if isinstance(question, messages.Launch):
            context.now = lambda: now() + 1

    def refuse(*_):
        raise NotTrusted("Not here.")

    monkeypatch.setattr("omcore.runtime.rpc.AGAIN_S", 60)  # a slow machine must not cause a repeat
    context.wait_turn, birch.node.answers.nodes[messages.Launch] = wait_turn, refuse
    with pytest.raises(NotTrusted, match="Not here"):
        await attached(ash.client.run(spec("true", on="birch")))
    assert not ash.node.jobs.homes
