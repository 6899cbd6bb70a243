"""What `test_system.py` plays, each scene in a world of its own (`systemkit`)."""

from __future__ import annotations

import asyncio
import errno
import os
import re
import resource
import stat
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest

from omcore.capture.temp_files.home_search import PLACES
from omcore.client import SocketClient, Stream, connect
from omcore.common.paths import places_in_use
from omcore.engine.launch import places_of
from omcore.engine.node.node import Node
from omcore.errors import ConfigError, EngineUnreachable, OmError
from omcore.host.linux.procfs import start_of
from omcore.jobs.runner.oom_scores import MOST
from omcore.jobs.store import new_job_id
from omcore.moves.driver.node_checks import NodeChecks
from omcore.protocol import messages, requests
from omcore.setup.local.doctor_pods import CAPABILITIES
from omcore.setup.local.doctor_security import _engine_lines, file_lines
from omcore.types import Actor, ClusterView, JobId, JobState, ProcKey, ProcView, Resources, replace
from tests.support.engines.kit import attached
from tests.support.systemkit import ANA, BOB, ROOT, SHUT, as_child, as_user, credentials, job_spec, system_engines
from tests.support.waiting import until

TELL = "grep -E '^(Uid|Gid|Groups|Cap|NoNew)' /proc/self/status | tr '\\n' ' '; grep 'open files' /proc/self/limits"
WHO = f"for i in 1 2 3; do {TELL}; read x; done; exit 7"


async def a_node_of_all_users_is_emptied_and_filled_again() -> None:
    async with system_engines() as (ash, birch):
        ana, there = await as_user(ash, ANA), await as_user(birch, ANA)
        guest = await attached(ana.run(job_spec("sleep 1000", detach=True, on="birch")))
        own = await attached(there.run(job_spec("sleep 1000", detach=True)))
        for what in ("drain", "undrain"):
            views = [view async for view in birch.client.drain_node("birch", what)]
            assert {row.job: row.why for row in views[-1].rows} == {guest: "", own: ""}
            assert not views[-1].staying
            owners = {ash.node.jobs.homes[guest].runner, birch.node.jobs.homes[own].runner}
            assert owners == {ash.node.me if what == "drain" else birch.node.me}
        await ana.close()
        await there.close()


async def a_users_job_goes_and_comes() -> None:
    async with system_engines() as (ash, birch):
        ana = await as_user(ash, ANA)
        stream = ana.run(replace(job_spec(WHO, "who"), limits=((resource.RLIMIT_NOFILE, 256, 512),)))
        job = await attached(stream)
        out = b""
        typed = 0

        async def line() -> None:
            nonlocal out
            count = out.count(b"\n")
            while out.count(b"\n") == count:
                item = await anext(stream)
                if isinstance(item, requests.Output):
                    out += item.data
                    stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))

        async def enter() -> None:
            nonlocal typed
            stream.send(requests.Input(typed, b"\n"))
            typed += 1

        await line()
        assert (await ana.migrate(job, "birch")).ok
        copy = birch.node.jobs.copies[job]
        assert copy.pod is not None
        await enter()
        await line()
        assert (await ana.migrate(job, "home")).ok
        await enter()
        await line()
        await enter()
        async for item in stream:
            if isinstance(item, requests.JobEnded):
                assert item.status == 7
        first, *others = out.decode().splitlines()
        assert others == [first, first]
        words = first.split()
        assert words[1:5] == ["2001"] * 4
        assert words[words.index("Groups:") + 1 : words.index("CapInh:")] == ["2001", "2010"]
        assert first.split("open files")[1].split()[:2] == ["256", "512"]
        await ana.close()


async def a_users_job_that_exceeds_its_memory_is_taken_first() -> None:
    async with system_engines() as (ash, _):
        ana = await as_user(ash, ANA)
        grows = job_spec("x=$(head -c 30000000 /dev/zero | tr '\\0' x); sleep 600; :", on="ash")
        job = (await ana.start(replace(grows, queue=Resources(0, 8 << 20), detach=True))).job
        await until(lambda: ash.node.jobs.jobs.running_pod(job))
        score = Path(f"/proc/{ash.node.jobs.copies[job].root_pid()}/oom_score_adj")
        await until(lambda: int(score.read_text()) == MOST)
        await ana.signal(job, 9)
        await ana.close()


async def a_users_scratch_files_come_home() -> None:
    """As if the other machine had a /tmp of its own."""
    check = NodeChecks.check_destination

    async def with_other_places(self, examined, terms, route, within_s):
        if not examined.apart:
            route = route._replace(places=dict.fromkeys(PLACES, "another machine's"))
        return await check(self, examined, terms, route, within_s)

    async with system_engines() as (ash, birch):
        ana = await as_user(ash, ANA)
        script = f"f=$(mktemp); echo data > $f; echo up; read x; cat $f; rm $f; echo result > /tmp/om-{os.getpid()}"
        for hops in (["birch"], ["birch", "home"]):
            stream = ana.run(job_spec(script))
            job = await attached(stream)
            out = b""
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(NodeChecks, "check_destination", with_other_places)
                async for item in stream:
                    if isinstance(item, requests.Output):
                        out += item.data
                        stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
                        if out == b"up\n":
                            for hop in hops:
                                assert (await ana.migrate(job, hop)).ok
                            assert birch.node.jobs.records.files(job).apart or "home" in hops
                            stream.send(requests.Input(0, b"\n"))
                    elif isinstance(item, requests.JobEnded):
                        assert item.status == 0
                        break
            assert out == b"up\ndata\n"
            assert take(Path(f"/tmp/om-{os.getpid()}")) == ("result\n", ANA)
        await ana.close()


def take(path: Path) -> tuple[str, int]:
    """What is in a file and whose it is; then it goes."""
    said = path.read_text(), path.stat().st_uid
    path.unlink()
    return said


async def attacks_on_a_users_job() -> None:
    """B at A's job: signal, lock, move, plan, logs, terminal, wishes; here, and over the network."""
    async with system_engines() as (ash, birch):
        ana, bob, far_bob, far_ana = [
            await as_user(engine, uid) for engine, uid in ((ash, ANA), (ash, BOB), (birch, BOB), (birch, ANA))
        ]
        job = await attached(ana.run(job_spec("echo secret; sleep 600", "nap", detach=True)))
        await ash.until(lambda view: any(row.id == job and row.pid for row in view.jobs))
        await birch.until(lambda view: any(row.id == job for row in view.jobs))
        for face in (bob, far_bob):
            for attempt in (
                face.signal(job, 9),
                face.lock(job, True),
                face.migrate(job, "birch"),
                face.plan(job),
                face.cancel_move(job),
                face.resolve(job, "drop"),
                everything(face.logs(job)),
                everything(face.attach(requests.Attach(job))),
            ):
                await refused(attempt, r"nap is a job of ana, not yours|terminal of that job is at its home")
        for face in (ana, bob, far_bob):  # what belongs to the node is root's
            await refused(face.invite(), "Only root may do that")
            await refused(face.stop_engine(), "Only root may do that")
            await refused(face.export_key("a long passphrase"), "Only root may do that")
        view = await ash.client.snapshot()
        assert [(row.user, row.locked, row.node) for row in view.jobs if row.id == job] == [("ana", False, 1)]
        pid = next(row.pid for row in view.jobs if row.id == job)
        assert "Uid:\t2001\t2001\t2001\t2001" in status_of(pid)

        # its processes, by the kernel's word: the same errno as kill(2) and open(2)
        key = ProcKey(1, pid, start_of(pid))
        for face in (bob, far_bob):
            await refused(face.signal_process(key, 9), "You may not signal process")
        helper = ash.node.permissions.helper
        assert helper is not None
        for uid in (ANA, BOB):
            who = credentials(uid)
            asked = [int(helper.ask(who, deed, pid=pid, start=0, signum=0)["errno"]) for deed in ("signal", "read")]
            own = [
                as_child(who, lambda: os.kill(pid, 0)),
                as_child(who, lambda: os.close(os.open(f"/proc/{pid}/environ", os.O_RDONLY))),
            ]
            assert asked == own
            assert asked == ([0, 0] if uid == ANA else [errno.EPERM, errno.EACCES])

        # and programs that are no jobs: to look into and to adopt
        with process_of(ANA) as other:
            for face in (bob,):
                await refused(face.plan_process(other), "You may not look into process")
                await refused(face.adopt(other, "home"), "You may not adopt process")
            await refused(bob.adopt(pid, "birch"), "nap is a job of ana, not yours")
            codes = {check.code for check in (await ana.plan_process(other)).checks if check.fatal}
            assert "engine" in codes, codes  # what stands in its way is not whose it is
            assert "other_user" not in codes, codes
            await refused(ana.adopt(other, "home"), "works for this engine")

        # what is hers she may, here and from elsewhere
        await far_ana.lock(job, True)
        await far_ana.lock(job, False)
        await ana.signal_process(key, 18)
        assert (await ana.plan(job)).name == "nap"
        await far_ana.signal(job, 15)
        await ash.until(lambda view: all(row.state is JobState.ENDED for row in view.jobs if row.id == job))
        orders = [line for line in ash.audit() if line["event"] == "order"]
        named = {(line["actor"], line["via"], str(line["result"]).partition(":")[0]) for line in orders}
        assert {("bob (2002)", "local", "refused"), ("bob (2002)", "birch", "refused")} <= named
        assert {("ana (2001)", "birch", "done"), ("ana (2001)", "local", "done")} <= named
        for face in (ana, bob, far_bob, far_ana):
            await face.close()


async def words_for_users_that_do_not_count() -> None:
    """What a lying or foreign node says of its users: uid 0, a service, no login, no name, another number."""
    async with system_engines() as (ash, birch):
        ana = await as_user(ash, ANA)
        job = await attached(ana.run(job_spec("sleep 600", "nap", detach=True)))
        await birch.until(lambda view: any(row.id == job for row in view.jobs))
        pid = (await ash.until(lambda view: any(row.id == job and row.pid for row in view.jobs))).jobs[0].pid
        key = ProcKey(1, pid, start_of(pid))
        said = {
            Actor(0, "root"): "not act for root of birch",
            Actor(33, "www-data"): "is a system user",
            Actor(2003, "shut"): "may not log in to ash",
            Actor(2050, "carl"): "has no user carl",
            Actor(2001, "carl"): "The number 2001 is ana on ash, carl on birch",
            Actor(2050, "ana"): "ana is 2001 on ash, 2050 on birch",
            Actor(2001, ""): "birch has no name for the number 2001",
            None: "did not say which user",
        }
        lock = requests.CONTROL.encode(requests.Lock(job, True))
        for actor, why in said.items():
            for question, answer in (
                (messages.Forward(lock, actor), messages.Forwarded),
                (messages.SignalHere(key, 9, actor), messages.Nothing),
                (messages.Launch(new_job_id(), b"t" * 16, job_spec("true"), actor), messages.Launched),
            ):
                expected = "takes no jobs of root" if actor == Actor(0, "root") and answer is messages.Launched else why
                await refused(birch.node.calls.ask(ash.node.me, question, answer, 10, "ash"), expected)
        assert len(ash.node.jobs.copies) == 1
        assert not ash.node.jobs.homes[job].meta.locked
        # who is known has her way; and nobody of a node that is not among the homes
        asked = birch.node.calls.ask(ash.node.me, messages.Forward(lock, Actor(2001, "ana")), messages.Forwarded, 10)
        await asked
        assert ash.node.jobs.homes[job].meta.locked
        ash.node.permissions._config = msgspec.structs.replace(ash.config, homes=("7",))
        question = messages.Forward(lock, Actor(2001, "ana"))
        await refused(birch.node.calls.ask(ash.node.me, question, messages.Forwarded, 10, "ash"), "not among its homes")
        await ana.close()


async def a_destination_without_that_user_refuses_beforehand() -> None:
    """The job goes on where it is; nothing was frozen."""
    async with system_engines(users=("shut",)) as (ash, birch):
        shut = await as_user(ash, SHUT)
        job = await attached(shut.run(job_spec("sleep 600", "nap", detach=True)))
        await refused(shut.migrate(job, "birch"), "shut may not log in to birch")
        plan = await shut.plan(job)
        assert next(target.reason for target in plan.targets if target.node == 2) == "shut may not log in to birch"
        root = await as_user(ash, ROOT)
        of_root = await attached(root.run(job_spec("sleep 600", "roots", detach=True)))
        await refused(root.migrate(of_root, "birch"), "Jobs of root do not go to birch")
        view = await ash.client.snapshot()
        assert {row.name: row.state for row in view.jobs} == {"nap": JobState.RUNNING, "roots": JobState.RUNNING}
        assert birch.node.jobs.copies == {}
        await shut.close()
        await root.close()


async def a_node_may_not_order_a_job_to_itself() -> None:
    """`remote_pull`: birch says that ana wants her job there; her word from ash itself counts."""
    async with system_engines() as (ash, birch):
        ana, far_ana = await as_user(ash, ANA), await as_user(birch, ANA)
        job = await attached(ana.run(job_spec("sleep 600", "nap", detach=True)))
        await birch.until(lambda view: any(row.id == job for row in view.jobs))
        await refused(far_ana.migrate(job, "birch"), "birch may not order that a job of ash comes to itself")
        for word in ("2", birch.node.me[:16], "birch"):
            await refused(far_ana.migrate(job, word), "comes to itself|There is no node")
        assert ash.node.jobs.homes[job].runner == ash.node.me
        assert (await ana.migrate(job, "birch")).ok
        assert (await far_ana.migrate(job, "home")).ok  # away from itself it may
        ash.node.permissions._config = msgspec.structs.replace(ash.config, may_host=("2",))
        assert (await far_ana.migrate(job, "birch")).ok
        await ana.close()
        await far_ana.close()


@contextmanager
def process_of(uid: int) -> Iterator[int]:
    """A program that nobody started as a job."""
    who = [f"--reuid={uid}", f"--regid={uid}", "--clear-groups"]
    child = subprocess.Popen(["setpriv", *who, "sh", "-c", "echo up; exec sleep 600"], stdout=subprocess.PIPE)
    try:
        assert child.stdout is not None
        child.stdout.readline()  # it is that user by now
        yield child.pid
    finally:
        child.kill()
        child.wait()


async def refused(attempt: Awaitable[object], why: str) -> None:
    with pytest.raises(OmError) as error:
        await attempt
    assert re.search(why, error.value.text), error.value.text


async def everything(stream: Stream) -> None:
    async for _ in stream:
        pass


def faces_find_the_system_engine() -> None:
    """`omview serve --system --daemon`, and who finds it: users without an engine of their own; theirs goes first."""
    os.environ.pop("XDG_RUNTIME_DIR", None)
    serve = [sys.executable, "-c", "from omview.__main__ import main; main()", "serve"]
    taken = places_of(system=True).images
    os.chmod(taken.parent, 0o1777)
    assert as_child(credentials(BOB), taken.mkdir) == 0  # anybody can tell that name beforehand
    done = subprocess.run([*serve, "--system", "--daemon"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    try:
        assert asyncio.run(kind_found()) == "system"  # root; what a child needs is loaded by now
        for uid in (ANA, BOB):
            assert as_child(credentials(uid), lambda: expect(asyncio.run(kind_found()) == "system")) == 0
        assert stat.S_IMODE(os.stat("/run/omview").st_mode) == 0o755
        assert (places_in_use().images.stat().st_uid, list(taken.iterdir())) == (ROOT, [])
        assert stat.S_IMODE(os.stat("/var/lib/omview").st_mode) == 0o700
        again = subprocess.run([*serve, "--daemon"], capture_output=True, text=True, check=False)
        assert again.returncode == 1
        assert "The engine for all users already answers here" in again.stderr
        assert stat.S_IMODE(os.stat("/run/omview").st_mode) == 0o755
        assert as_child(credentials(ANA), lambda: asyncio.run(a_nap())) == 0
        doctor_finds_all_well()  # and loads what the children, who cannot read the library, need for it
        for uid in (ROOT, ANA):
            assert as_child(credentials(uid), doctor_finds_all_well) == 0
        said = subprocess.run([*serve[:-1], "audit"], capture_output=True, text=True, check=False)
        assert "key made" in said.stdout
    finally:
        asyncio.run(end_of_all())
        stopped = subprocess.run([*serve, "--system", "--stop"], capture_output=True, text=True, check=False)
    assert stopped.returncode == 0, stopped.stderr
    with pytest.raises(EngineUnreachable, match="No engine runs here"):
        asyncio.run(kind_found())


async def a_nap() -> None:
    async with await connect() as client:
        await attached(client.run(job_spec("sleep 600", "nap", detach=True)))


async def end_of_all() -> None:
    """Root may end what is his users'; until nothing of it is left."""
    async with await connect() as client:
        for job in (await client.snapshot()).jobs:
            await client.signal(job.id, 9)
        async for view in client.snapshots():
            if all(job.state is JobState.ENDED for job in view.jobs):  # and with it what it is in
                return


def doctor_finds_all_well() -> None:
    """What the doctor says of the engine, its privileges, sockets and pods."""
    lines = [*file_lines(places_in_use()), *asyncio.run(_engine_lines(places_in_use()))]
    found = {line.subject: line for line in lines if line.subject in LOOKED_AT}
    expect(found.keys() == LOOKED_AT)
    expect(all(line.level == "ok" for line in found.values()))


LOOKED_AT = {"engine", "privileges", "control socket", "pods", "files", "rights"}


async def kind_found() -> str:
    async with await connect() as client:
        return (await client.snapshot()).engine


def expect(true: bool) -> None:
    if not true:
        raise OSError(errno.ENOENT, "not as expected")


def only_root_may_serve_all() -> None:
    """A user who tries is told so in one sentence."""
    with pytest.raises(ConfigError, match="Only root"):
        raise_as(ANA)


def raise_as(uid: int) -> None:
    """Become the user for good and ask where the engine for all users keeps things."""
    os.setresuid(uid, uid, uid)
    places_of(system=True)


async def with_the_privileges_of_the_unit() -> None:
    """The whole way of a job, and signals, by engines that are root with four capabilities."""
    fields = dict(line.split(":\t", 1) for line in status_of("self").splitlines() if ":\t" in line)
    assert int(fields["CapEff"], 16) == sum(1 << number for number in CAPABILITIES)
    assert fields["NoNewPrivs"] == "1"
    await a_users_job_goes_and_comes()
    async with system_engines() as (ash, birch):
        bob = await as_user(ash, BOB)
        job = await attached(bob.run(job_spec("sleep 600", "nap", detach=True, on="birch")))
        await ash.until(lambda view: any(row.id == job and row.pid for row in view.jobs))
        assert (await bob.migrate(job, "home")).ok
        pid = ash.node.jobs.copies[job].root_pid()
        root = await as_user(ash, ROOT)
        await root.signal_process(ProcKey(1, pid, start_of(pid)), 15)
        await ash.until(lambda view: all(row.state is JobState.ENDED for row in view.jobs if row.id == job))
        held = [*ash.node.jobs.copies.values(), *birch.node.jobs.copies.values()]
        await until(lambda: not any(one.pods for one in held))
        for engine in (ash, birch):
            assert [path.name for path in engine.node.images.iterdir() if "-" in path.name] in ([], ["user-2002"])
        await bob.close()
        await root.close()


def status_of(pid: object) -> str:
    return Path(f"/proc/{pid}/status").read_text()


async def others_processes_are_seen_as_proc_shows_them() -> None:
    """/proc is mounted with hidepid=2: bob sees his rows and no other, root all, and birch none of them."""
    async with system_engines() as (ash, birch):
        bob, ana, root = [await as_user(ash, uid) for uid in (BOB, ANA, ROOT)]
        job = await attached(ana.run(job_spec("sleep 601", "nap", detach=True)))
        await ash.until(lambda view: any(row.id == job and row.pid for row in view.jobs))
        assert {row.user for row in await rows_of(bob, 1)} <= {"bob"}  # other tests may run some of his
        assert {row.user for row in await rows_of(ana, 1)} == {"ana"}
        assert {"root", "ana"} <= {row.user for row in await rows_of(root, 1)}
        assert await rows_of(await as_user(birch, ROOT), 1) == []
        (seen,), (own,) = [(await face.snapshot()).jobs for face in (bob, ana)]
        assert (seen.name, seen.command, seen.pid) == ("nap", (), 0)  # a list of jobs is none of processes
        assert (own.command, own.pid > 0) == (("sh", "-c", "sleep 601"), True)


async def others_processes_are_seen_by_their_names() -> None:
    """views = "names": the command line is his own, everybody else's is just a name."""
    async with system_engines(views="names") as (ash, birch):
        bob, ana = [await as_user(ash, uid) for uid in (BOB, ANA)]
        job = await attached(ana.run(job_spec("sleep 601; exit 3", "nap", detach=True)))
        pid = next(row.pid for row in (await ash.until(running(job))).jobs if row.id == job)
        commands = [
            next(row.command for row in await rows_of(face, 1) if row.key.pid == pid)
            for face in (ana, bob, await as_user(birch, ANA))
        ]
        assert commands == ["sh -c sleep 601; exit 3", "[sh]", "[sh]"]
        for face in (bob, await as_user(birch, BOB)):
            assert not (await face.sessions()).silent  # both told of theirs, with what others run left out
        for face, words in ((ana, 3), (bob, 1)):
            assert [len(row.command) for row in (await face.snapshot()).jobs] == [words]


def running(job: JobId) -> Callable[[ClusterView], bool]:
    return lambda view: any(row.id == job and row.pid for row in view.jobs)


async def rows_of(face: SocketClient, node: int) -> list[ProcView]:
    return [row async for delta in face.processes((node,), once=True) for row in delta.changed]


async def an_engine_that_starts_anew_finds_its_users_jobs() -> None:
    """The engine and its helper end; the shims, which are the users', go on, and move for the next engine."""
    async with system_engines() as (ash, birch):
        ana = await as_user(ash, ANA)
        job = await attached(ana.run(job_spec("read x; exit 7", "nap")))
        pid = (await ash.until(running(job))).jobs[0].pid
        await ana.close()
        await ash.client.close()
        await ash.node.close()
        assert status_of(pid)
        ash.node = Node(ash.places, ash.config, "system")
        await ash.node.start()
        ash.client = await connect(ash.places.socket)
        await ash.names("ash", "birch")
        ana, bob = await as_user(ash, ANA), await as_user(ash, BOB)
        await ash.until(running(job))
        await refused(bob.migrate(job, "birch"), "nap is a job of ana")
        assert (await ana.migrate(job, "birch")).ok
        assert (await ana.migrate(job, "home")).ok
        stream = ana.attach(requests.Attach(job))
        await attached(stream)
        stream.send(requests.Input(0, b"\n"))
        async for item in stream:
            if isinstance(item, requests.JobEnded):
                assert item.status == 7
        await ana.close()
        await bob.close()
