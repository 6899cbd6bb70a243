"""Users of one engine for all adopt what they have running: scenes for `test_adopt_users.py`."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from omcore.adoption import shared_ports
from omcore.client import connect
from omcore.decisions import explain
from omcore.engine.node.node import Node
from omcore.errors import Refused
from omcore.host import injected
from omcore.host.linux import procfs
from omcore.protocol import messages, requests
from omcore.scheduling.driver import busy_processes
from omcore.types import replace
from tests.support.adoptkit import ASKING, Shell, is_deputy, parent_of, pss_bytes
from tests.support.engines.balancing import balanced, told
from tests.support.engines.kit import Engine, attached, seen, spec
from tests.support.engines.service import Service, struck_at
from tests.support.scenes.systemscenes import refused, status_of
from tests.support.systemkit import ANA, BOB, as_user, credentials, system_cluster, system_engines
from tests.support.userkit import criu_for_all
from tests.support.waiting import until

SERVING = "import socket; door = socket.create_server(('127.0.0.1', 0))\n"
MOST_DEPUTY_BYTES = 8 << 20
ASK = "/usr/bin/python3 asking.py"
"""With the system's Python: our own may lie where no user can read it."""


@asynccontextmanager
async def shell_of(uid: int, place: Path) -> AsyncIterator[Shell]:
    """An interactive bash of this user's in a directory that he can read."""
    await asyncio.to_thread(lay_out, place)
    shell = Shell(place, credentials(uid))
    try:
        yield shell
    finally:
        shell.close()


def lay_out(place: Path) -> None:
    """A directory with programs that answer."""
    place.mkdir()
    (place / "asking.py").write_text(ASKING)
    (place / "serving.py").write_text(SERVING + ASKING)
    for path in (place, *place.iterdir()):
        path.chmod(0o755)


async def a_users_program_becomes_her_job() -> None:
    """Adopted by herself: same PID, parent and terminal; there and back as any job of hers, also over a new engine."""
    async with system_engines() as (ash, birch), shell_of(ANA, ash.places.state.parent / "ana") as shell:
        ana, bob = await as_user(ash, ANA), await as_user(ash, BOB)
        pid = await shell.run(ASK)
        parent = parent_of(pid)
        plan = await ana.plan_process(pid)
        assert not [check for check in plan.checks if check.fatal], plan.checks
        await refused(bob.adopt(pid, "birch"), "You may not adopt process")
        result = await ana.adopt(pid, "birch")
        assert result.ok
        assert (is_deputy(pid), parent_of(pid)) == (True, parent)
        assert pss_bytes(pid) <= MOST_DEPUTY_BYTES
        (held,) = birch.node.jobs.copies.values()
        status = status_of(held.root_pid())
        assert f"Uid:\t{ANA}\t{ANA}" in status
        assert "Groups:\t2001 2010" in status
        shell.type("one\n")
        await shell.see(rf"got one {pid} 80 24")
        await refused(bob.migrate(result.job, "home"), "is a job of ana, not yours")
        assert (await ana.adopt(pid, "home")).ok
        await ana.close()
        await bob.close()
        await anew(ash)
        shell.type("two\n")
        await shell.see(rf"got two {pid}")
        shell.type("quit\n")
        await shell.ends_with("42")
        await seen(ash, lambda: all(home.ended.is_set() for home in ash.node.jobs.homes.values()))


async def su_does_not_see_its_program_stop() -> None:
    """It would stop itself, and its shell would say so."""
    async with system_engines() as (ash, _), shell_of(0, ash.places.state.parent / "root") as shell:
        ana = await as_user(ash, ANA)
        pid = await shell.run(f"runuser -u ana -- {ASK}")
        assert procfs.stat(parent_of(pid)).name == "runuser"
        assert (await ana.adopt(pid, "birch")).ok
        shell.type("one\n")
        assert "Stopped" not in await shell.see(rf"got one {pid}")
        shell.type("quit\n")
        await shell.ends_with("42")
        await ana.close()


async def an_engine_dies_over_it() -> None:
    """Before the deputy stands the old program goes on, after it the new one; never both, never neither."""
    place = Path("/dev/shm")
    os.environ["OMVIEW_CRIU"] = str(place / "criu") if criu_for_all(place) else ""
    service = Service(place, system=True)
    try:
        for point, replaced in (("source.adopt.armed", False), ("source.adopt.execed", True)):
            async with shell_of(ANA, place / point) as shell:
                pid = await shell.run(ASK)
                async with await struck_at(point, service, pid):
                    shell.type("on\n")
                    await shell.see(rf"got on {pid}")
                    assert is_deputy(pid) == replaced
                    shell.type("quit\n")
                    await shell.ends_with("42")
            service.close_engine()
    finally:
        service.close()


async def anew(engine: Engine) -> None:
    """The engine ends, and another one starts in its place."""
    await engine.client.close()
    await engine.node.close()
    engine.node = Node(engine.places, engine.config, "system")
    await engine.node.start()
    engine.client = await connect(engine.places.socket)


async def root_adopts_for_its_owner() -> None:
    """Root may adopt anybody's: it becomes his job."""
    async with system_engines() as (ash, _), shell_of(ANA, ash.places.state.parent / "ana") as shell:
        ana = await as_user(ash, ANA)
        pid = await shell.run("/usr/bin/python3 serving.py")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(injected, "deputy", lambda: b"no program")
            await refused(ash.client.adopt(pid, "home"), "No deputy can be put in its place")
        shell.type("zero\n")
        await shell.see(rf"got zero {pid}")
        alone = shared_ports.share([pid])
        assert len(alone) == 1, "its port is its own again"
        shared_ports.keep(alone)
        assert (await ash.client.adopt(pid, "home")).ok
        (home,) = ash.node.jobs.homes.values()
        assert (home.meta.uid, home.meta.user) == (ANA, "ana")
        shell.type("one\n")
        await shell.see(rf"got one {pid}")
        await ana.signal(home.id, 15)  # it is hers
        await shell.ends_with("143")
        await ana.close()


async def a_process_of_her_job_goes_alone() -> None:
    """It stays hers, and so does its deputy; nobody else may send it."""
    async with system_engines() as (ash, birch):
        ana, bob = await as_user(ash, ANA), await as_user(ash, BOB)
        stream = ana.run(spec("sh", "-c", "sleep 1000 & echo $!; wait $!; echo status $?"))
        job, said = await attached(stream), b""
        async for item in stream:
            if isinstance(item, requests.Output):
                said += item.data
                if said.isdigit() or said.count(b"\n") != 1:
                    continue
                await refused(bob.move_part(job, int(said), "birch"), "is a job of ana, not yours")
                part = await ana.move_part(job, int(said), "birch")
                copy = birch.node.jobs.copies[part.job]
                assert f"Uid:\t{ANA}\t{ANA}" in status_of(copy.root_pid())
                await ana.migrate(job, "birch")
                await ana.signal(part.job, 15)
            if isinstance(item, requests.JobEnded):
                break
        assert b"status 143\n" in said, said
        await ana.close()
        await bob.close()


async def balancing_sends_her_program_only_where_may_host_allows() -> None:
    """Birch is idle and cedar is not, so balancing would choose birch."""
    busy_processes.ADOPT_BUSY_S, busy_processes.ADOPT_CPU_S, busy_processes.SEARCH_S = 1.0, 0.3, 0.5
    busy_processes.LOOK_AGAIN_S, explain.MOST, name = 1.0, 1000, f"burn{os.getpid()}"
    engines = system_cluster(ash={"adopt": "auto", "adopt_programs": (name,)}, birch={}, cedar={})
    async with engines as (ash, birch, cedar), shell_of(ANA, place := ash.places.state.parent / "ana") as shell:
        shutil.copy("/bin/sh", place / name)
        shell.type(f"./{name} -c 'until [ -e stop -o ! -e {name} ]; do :; done; exit 9' </dev/null & wait $!\n")
        await told(birch, 0.0)
        await told(cedar, 1.5)
        await balanced(ash, 4.0)
        decisions, homes = ash.node.balancer.decisions, ash.node.jobs.homes
        await until(lambda: homes or any("may_host" in job.why for one in decisions() for job in one.weighed))
        assert not homes
        permissions = ash.node.permissions
        permissions._config = replace(permissions._config, may_host=(cedar.node.me,))
        await until(lambda: any(one.outcome == "done" for one in decisions()))
        (home,) = homes.values()
        assert {one.dest for one in decisions()} - {None} == {cedar.node.info.number}
        with pytest.raises(Refused, match="only 1,3"):
            await cedar.node.context.ask(ash.node.me, messages.AskMove(home.id, birch.node.me), messages.Nothing, 30)
        assert home.runner == cedar.node.me
        (place / "stop").touch()
        await until(lambda: home.end is not None)


async def balancing_takes_a_program_of_her_shell() -> None:
    """With `adopt = "auto"`; one that says OMVIEW_STAY=1 is left alone, and an unlisted one is not inspected."""
    busy_processes.ADOPT_BUSY_S, busy_processes.ADOPT_CPU_S, busy_processes.SEARCH_S = 1.0, 0.3, 0.5
    name = f"burn{os.getpid()}"  # other tests have busy programs, too
    explain.MOST = 1000  # and those must not push ours out of a decision
    engines = system_engines(adopt="auto", adopt_programs=(name,), may_host=("*",))
    async with engines as (ash, birch), shell_of(ANA, place := ash.places.state.parent / "ana") as shell:
        # Both engines are on one machine, and birch would count its busy programs as a load of its own.
        birch.node.balancer._processes._programs = lambda now: []  # type: ignore[method-assign]
        shutil.copy("/bin/sh", place / name)
        burn = f"./{name} -c 'until [ -e stop -o ! -e {name} ]; do :; done; exit 9' </dev/null"
        adoptions, inspected = ash.node.balancer._processes._adoptions, set()
        real_look = adoptions.look

        async def look(pid, *args, **kwargs):
            found = await real_look(pid, *args, **kwargs)
            inspected.add(found.standing.name)
            return found

        adoptions.look = look
        unlisted = burn.replace(f"./{name}", "sh")
        shell.type(f"{unlisted} & OMVIEW_STAY=1 {burn} & {burn} & wait $!; echo status $?\n")
        await balanced(birch, 0.0)
        await balanced(ash, 4.0)
        await until(lambda: any(one.outcome == "done" for one in ash.node.balancer.decisions()))
        decisions = ash.node.balancer.decisions
        for word in ("OMVIEW_STAY", "adopt_programs"):
            await until(lambda word=word: any(word in job.why for one in decisions() for job in one.weighed))
        assert "sh" not in inspected
        (home,) = ash.node.jobs.homes.values()
        assert (home.meta.user, home.runner, home.meta.wishes.moves_hour) == ("ana", birch.node.me, 3)
        assert any(line.get("by") == "balancer" and line.get("program") == name for line in ash.audit())
        (place / "stop").touch()
        await shell.see("status 9")
