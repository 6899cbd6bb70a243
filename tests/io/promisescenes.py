"""What `test_promises.py` plays: ana and bob type commands on three nodes, each scene in a world of its own."""

from __future__ import annotations

import os
import resource
from pathlib import Path

from omcore import audit
from omcore.engine import job_manager
from omcore.protocol import requests
from omcore.trust.guard import Verdict
from omcore.trust.keys import CLUSTER_KEY
from omcore.types import JobState, ProcKey, replace
from omcore.users.actions import start_of
from tests.io.enginekit import attached, ended, until
from tests.io.systemkit import ANA, BOB, ROOT, SHUT, as_user, job_spec, omview, system_cluster
from tests.io.systemscenes import everything, process_of, refused, running

WWW = 33
SECRET = "sleep 600; : --password=hunter"


async def digits_mean_the_number() -> None:
    async with system_cluster(ash={}, birch={"name": "3"}, cedar={}) as (ash, birch, cedar):
        assert any("this one is called node-3" in text for text in birch.node.context.warnings)
        await omview(ash, ANA, "run", "--detach", "--on", "3", "--", "sleep", "600")
        assert (len(birch.node.jobs.held), len(cedar.node.jobs.held)) == (0, 1)
        assert (await cedar.client.keys()).node in await omview(ash, ROOT, "key", "share", "3")
        assert [(one.places.state / CLUSTER_KEY).exists() for one in (birch, cedar)] == [False, True]
        await omview(ash, ROOT, "forget", "--yes", "3")
        await ash.names("ash", "node-3")


async def an_invitation_is_taken_back() -> None:
    async with system_cluster(ash={}) as (ash,), system_cluster(birch={}) as (birch,):
        token, line = (await omview(ash, ROOT, "invite")).splitlines()
        for words in ("15 minutes", "one machine", "act as the users", "omview invite --revoke"):
            assert words in line
        await omview(ash, ROOT, "invite", "--revoke")
        await refused(birch.client.join(token), "refused the token")


async def a_caller_gets_no_more_than_he_has() -> None:
    async with system_cluster(ash={"users": ("shut",)}) as (ash,):
        await omview(ash, WWW, "run", "--", "true", fails="www-data is none")
        assert await ended((await as_user(ash, SHUT)).run(job_spec("true"))) == 0
        await omview(ash, BOB, "run", "--", "true", before=("unshare", "--mount"), fails="mount namespace of its own")
        await attached((await as_user(ash, ANA)).run(job_spec(SECRET, "nap", detach=True)))
        listed = await omview(ash, BOB, "jobs", "--json", before=("unshare", "--pid", "--fork", "--mount-proc"))
        assert ("nap" in listed, "hunter" in listed) == (True, False)

        bob = await as_user(ash, BOB, lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (100, 200)))
        for wished, got in (((), "100 200"), (((resource.RLIMIT_NOFILE, 900, 900),), "200 200")):
            spec = job_spec(f'[ "$(ulimit -Sn) $(ulimit -Hn)" = "{got}" ]')
            assert await ended(bob.run(replace(spec, limits=wished))) == 0


async def a_job_stays_in_its_callers_cgroup() -> None:
    group = os.environ["LIMITED_GROUP"]
    door = os.open(f"{group}/cgroup.procs", os.O_WRONLY)
    async with system_cluster(ash={}, birch={}) as (ash, _):
        bob = await as_user(ash, BOB, lambda: os.write(door, b"0"))
        job = await attached(bob.run(job_spec("exec sleep 600", detach=True)))
        assert ash.node.jobs.held[job].root_pid() in members(group)
        for node in ("birch", "home"):
            assert (await ash.client.migrate(job, node)).ok
        assert ash.node.jobs.held[job].root_pid() in members(group)
    await until(lambda: not members(group))


def members(group: str) -> list[int]:
    return [int(pid) for pid in Path(group, "cgroup.procs").read_text().split()]


async def rules_see_what_their_asker_sees() -> None:
    """/proc is mounted with hidepid=2."""
    async with system_cluster(ash={"alerts": ("jobs command=*password* -> notify",)}) as (ash,):
        ana, bob = await as_user(ash, ANA), await as_user(ash, BOB)
        await attached(ana.run(job_spec(SECRET, "nap", detach=True)))
        for about in ("processes", "jobs"):
            rule = f"{about} user=ana command=*password=h* -> notify"
            assert [bool((await face.alerts(rule))[0].holds) for face in (ana, bob)] == [True, False]
        await ash.until(lambda view: any(event.kind == "alert" for event in view.events))
        assert not (await bob.alerts())[0].holds
        assert "alert" not in [event.kind for event in (await bob.snapshot()).events]


async def output_and_niceness_are_the_owners() -> None:
    """/proc is mounted with hidepid=2."""
    async with system_cluster(ash={"homes": ("2",)}, birch={}) as (ash, birch):
        ana, bob, far = await as_user(ash, ANA), await as_user(ash, BOB), await as_user(birch, ANA)
        job = await attached(ana.run(job_spec("echo mine; while :; do :; done", "spin", detach=True)))
        await ash.until(lambda view: "user='ana'" in str(view.nodes[0].gauges))
        assert "user='ana'" not in str((await bob.snapshot()).nodes)
        told = await birch.until(lambda view: bool(view.jobs and view.nodes[0].gauges))
        assert "user='ana'" not in str(told.nodes[0])  # birch's own row has her: both engines share this machine
        await refused(bob.output(job), "not yours")
        await refused(far.output(job), "does not show the output")
        ash.node.permissions._config = replace(ash.config, may_host=("2",))
        assert (await far.output(job)).streams[0] == (0, b"mine\n")
        await refused((await as_user(birch, BOB)).output(job), "not yours")
        with process_of(ANA) as pid:
            key = ProcKey(1, pid, start_of(pid))
            await refused(bob.renice(key, 19), "not yours|has ended")
            assert [check.code for check in await bob.adoptable(key)] == ["unreadable"]
            await far.renice(key, 18)
            await refused(ana.renice(key, 1), "needs privileges")
            await ash.client.renice(key, 19)
            assert os.getpriority(os.PRIO_PROCESS, pid) == 19


async def command_lines_stay_on_their_node() -> None:
    nodes = system_cluster(ash={}, birch={"views": "names"}, cedar={"share": "look"})
    async with nodes as (ash, birch, cedar), system_cluster(oak={}) as (oak,):
        await oak.client.join(await ash.client.invite(look=True))
        for engine in (ash, birch, cedar):
            name = engine.config.name
            await attached((await as_user(engine, ANA)).run(job_spec(f"{SECRET}-{name}", name, detach=True)))
        await ash.until(lambda view: len(view.jobs) == 3)
        listed = await omview(ash, BOB, "jobs", "--json")
        assert [name for name in ("ash", "birch", "cedar") if f"hunter-{name}" in listed] == ["ash"]
        view = await oak.until(lambda view: any(job.name == "ash" and job.rss_bytes for job in view.jobs))
        assert {(job.command, job.pid) for job in view.jobs} == {((), 0)}


async def a_friend_gets_no_job_either() -> None:
    async with system_cluster(ash={"homes": ("2",)}, birch={}, cedar={}) as (ash, birch, cedar):
        job = await attached((await as_user(ash, ANA)).run(job_spec("sleep 600", "nap", detach=True)))
        await birch.until(running(job))
        said = await omview(
            birch, ANA, "migrate", "nap", "cedar", fails="may not order that a job of ash goes to cedar"
        )
        assert 'hint: ash says: Its owner can, on ash; or root there adds "3" to may_host' in said
        assert not cedar.node.jobs.held
        ash.node.permissions._config = replace(ash.config, may_host=("3",))
        assert (await (await as_user(birch, ANA)).migrate(job, "cedar")).ok


async def refusals_and_deeds_are_logged() -> None:
    async with system_cluster(ash={}, birch={}) as (ash, birch):
        ana, bob, far_ana, far_bob = [await as_user(one, uid) for one in (ash, birch) for uid in (ANA, BOB)]
        assert await ended(ana.run(job_spec("true", "quick"))) == 0
        with process_of(ANA) as pid:
            look = requests.AskInside(ProcKey(1, pid, start_of(pid)))
            await everything(far_ana.open(look))
            for face in (bob, far_bob):
                await refused(everything(face.open(look)), "You may not look into process")
        audit.ALLOWANCE_BYTES = 0
        before = (ash.places.state / audit.AUDIT).stat().st_size
        for attempt in (bob.invite(), bob.rotate_key(), bob.export_key("a passphrase"), bob.stop_engine()):
            await refused(attempt, "Only root")
        assert (ash.places.state / audit.AUDIT).stat().st_size == before
        assert (ash.places.state / audit.APART / "user-2002-refused.log").exists()
        logged = {
            (line.get("actor"), line.get("what", line["event"]), line.get("via"), str(line.get("result", ""))[:7])
            for line in ash.audit()
        }
        assert logged >= {
            (None, "rights", None, ""),
            ("ana (2001)", "started", None, ""),
            ("ana (2001)", "look inside", "birch", "done"),
            ("bob (2002)", "look inside", "birch", "refused"),
            *(("bob (2002)", what, "local", "refused") for what in ("invite", "rotate key", "export key", "stop")),
        }


async def one_user_crowds_out_no_other() -> None:
    job_manager.KEEP_ENDED = 2
    async with system_cluster(ash={}, birch={}) as (ash, birch):
        ana, bob = await as_user(ash, ANA), await as_user(ash, BOB)
        await attached(ana.run(job_spec("echo result", "hers", detach=True)))
        await ash.until(lambda view: view.jobs[0].state is JobState.ENDED)
        for _ in range(3):
            assert await ended(bob.run(job_spec("true"))) == 0
        await until(lambda: len(ash.node.jobs.homes) <= 3)
        assert await omview(ash, ANA, "logs", "hers") == "result\n"
        assert [job.user for job in ash.node.jobs.jobs.views_for_peers()] == ["bob", "ana", "bob"]

        with process_of(ANA) as hers, process_of(BOB) as his:
            many = [bob.open(requests.SignalProcess(ProcKey(2, his, start_of(his)), 18)) for _ in range(60)]
            await everything(many[0])
            await ana.signal_process(ProcKey(2, hers, start_of(hers)), 18)
            assert many[-1].inbox.empty()  # she did not wait behind him
            assert not birch.node.guard.dropped[ash.node.me, Verdict.RATE]
            await bob.close()
