"""Nodes whose versions of CRIU differ: the warning, the refusal, and the update that its hint names."""

import asyncio
import shlex

import pytest

from omcore.engine.node import node as engine
from omcore.errors import Refused
from omcore.host.criu import find_criu
from omcore.host.private_criu import settle, workshop
from omcore.protocol import requests
from omcore.setup.local import doctor_versions
from tests.support.engines.balancing import BUSY, balanced
from tests.support.engines.kit import attached, pair, spec
from tests.support.fake_criu import fake_prefix, fake_program
from tests.support.pods.kit import CRIU
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
]


@pytest.fixture(autouse=True)
def _own_criu(monkeypatch):
    """Each engine prefers the CRIU in its own directory, and soon notices a change."""
    monkeypatch.delenv("OMVIEW_CRIU", raising=False)
    monkeypatch.setattr(engine, "CRIU_S", 0.05)
    monkeypatch.setattr(engine.Node, "_find_criu", lambda node: find_criu(None, node.places.criu) or CRIU)


def install(prefix, version):
    """Put the real CRIU there under another version number."""
    with workshop(prefix) as scratch:
        fake_prefix(scratch / "criu", version)
        script = f'shift 3; [ "$1" = --version ] && exec echo Version: {version}; exec {shlex.join(CRIU.command)} "$@"'
        fake_program(scratch / "criu/root/usr/lib/some-linux-gnu", "ld-linux-some.so.1", script)
        settle(scratch, prefix)


async def have(viewer, **versions):
    await viewer.until(lambda view: {node.name: node.info.criu for node in view.nodes} == versions)


@pytest.fixture
def debian(monkeypatch):
    """The archive offers CRIU 9.1.  Returns the versions that were asked for."""
    asked = []

    def get_criu(prefix, say, least):
        asked.append(least)
        install(prefix, "9.1")

    monkeypatch.setattr(doctor_versions, "get_criu", get_criu)
    return asked


@pytest.fixture
async def unlike(ash, birch):
    install(ash.places.criu, "9.0")
    install(birch.places.criu, "9.1")
    await pair(ash, birch)
    for viewer in (ash, birch):
        await have(viewer, ash=(9, 0), birch=(9, 1))


async def doctor(one):
    lines = await asyncio.to_thread(lambda: list(doctor_versions.version_lines(one.node.criu, one.places)))
    return [(line.text, line.fix) for line in lines if "tested" not in line.text]


async def test_a_move_without_a_way_back_is_announced_and_the_doctor_opens_the_way(ash, birch, unlike, debian):
    job = await attached(ash.client.run(spec("sleep", "600", detach=True)))
    there = next(target for target in (await ash.client.plan(job)).targets if target.node == 2)
    assert [check.code for check in there.checks if not check.ok] == ["criu_one_way"]
    moved = await ash.client.migrate(job, "birch")
    assert moved.losses == (
        "CRIU 9.1 on birch is newer than 9.0 on ash, so there is no way back until you run omview doctor --fix on ash",
    )
    with pytest.raises(Refused, match="older than 9.1") as refusal:
        await ash.client.migrate(job, "home")
    assert refusal.value.hint.endswith("omview doctor --fix")
    assert await doctor(ash) == [("older than on birch: jobs cannot come from there", "omview doctor --fix")]
    assert await doctor(birch) == [("newer than on ash: jobs cannot go there", "there: omview doctor --fix")]

    for one in (birch, ash):
        await asyncio.to_thread(doctor_versions.update_criu, one.places, print)
    assert debian == [(9, 1)]
    await have(ash, ash=(9, 1), birch=(9, 1))
    assert (await ash.client.migrate(job, "home")).losses == ()
    assert await doctor(ash) == []


async def test_the_balancer_makes_no_such_move(ash, birch, unlike):
    job = await attached(ash.client.run(spec(*BUSY, detach=True)))
    with pytest.raises(Refused, match="no way back"):
        await ash.node.jobs.migrator.migrate(requests.Migrate(job, "birch"), "balancer")
    await balanced(ash, 3.0)
    await balanced(birch, 0.0)
    decisions = ash.node.balancer.decisions
    await until(lambda: any(one.dest or one.why == "no other node takes guests" for one in decisions()))
    assert not any(one.dest for one in decisions())


async def test_the_doctor_fetches_the_criu_that_a_saved_file_needs(root, ash, birch, debian):
    """The two nodes do not know each other."""
    for one, name, version in ((ash, "ash", (9, 0)), (birch, "birch", (9, 1))):
        install(one.places.criu, f"9.{version[1]}")
        await have(one, **{name: version})
    job = await attached(birch.client.run(spec("sleep", "600", detach=True)))
    await birch.client.save(requests.Save(job, path := str(root / "job.omview")))
    await asyncio.to_thread(doctor_versions.update_criu, ash.places, print)
    assert debian == []

    with pytest.raises(Refused, match="older than 9.1"):
        await ash.client.resume_file(requests.ResumeFile(path))
    assert await doctor(ash) == [("a job was refused because it was saved by CRIU 9.1", "omview doctor --fix")]
    await asyncio.to_thread(doctor_versions.update_criu, ash.places, print)
    await have(ash, ash=(9, 1))
    await ash.client.resume_file(requests.ResumeFile(path))
