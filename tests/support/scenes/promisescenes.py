"""What `test_security_promises.py` plays: ana and bob type commands on three nodes, each scene in a world of its own.

The client is used where there is no verb: for keys of the app, and for requests that no command would send.
"""

from __future__ import annotations

import asyncio
import json
import os
import resource
from pathlib import Path

from omcore.common import audit
from omcore.engine.node import job_manager
from omcore.host.linux.procfs import start_of
from omcore.jobs import guests
from omcore.keys import guard
from omcore.keys.guard import MessageVerdict
from omcore.keys.keys import CLUSTER_KEY
from omcore.protocol import messages, requests
from omcore.runtime import cpu_shares, user_shares
from omcore.types import JobId, JobState, ProcKey, replace
from tests.support.engines.kit import Engine, attached, ended
from tests.support.scenes.systemscenes import everything, process_of, refused, running
from tests.support.systemkit import ANA, BOB, ROOT, SHUT, as_user, job_spec, omview, system_cluster
from tests.support.waiting import until

WWW = 33
SECRET = "sleep 600; : --password=hunter"


async def start(engine: Engine, uid: int, name: str, script: str, *more: str, before: tuple[str, ...] = ()) -> JobId:
    await omview(engine, uid, "run", "--detach", "--name", name, *more, "--", "sh", "-c", script, before=before)
    return next(home.id for home in engine.node.jobs.homes.values() if home.meta.name == name)


async def invite(by: Engine, new: Engine, *more: str) -> None:
    await omview(new, ROOT, "join", "-", typed=(await omview(by, ROOT, "invite", *more)).splitlines()[0])


async def logged(engine: Engine) -> list[dict[str, object]]:
    return list(json.loads(await omview(engine, ROOT, "audit", "--json")))


async def digits_mean_the_number() -> None:
    async with system_cluster(ash={}, birch={"name": "3"}, cedar={}) as (ash, birch, cedar):
        assert any("this one is called node-3" in text for text in birch.node.context.warnings)
        await omview(ash, ANA, "run", "--detach", "--on", "3", "--", "sleep", "600")
        await start(ash, BOB, "nap", "exec sleep 600")
        await omview(ash, BOB, "migrate", "nap", "3")
        assert (len(birch.node.jobs.copies), len(cedar.node.jobs.copies)) == (0, 2)
        assert (await cedar.client.keys()).node in await omview(ash, ROOT, "key", "share", "3")
        assert [(one.places.state / CLUSTER_KEY).exists() for one in (birch, cedar)] == [False, True]
        await omview(ash, ROOT, "forget", "--yes", "3")
        await ash.names("ash", "node-3")


async def an_invitation_is_taken_back() -> None:
    async with system_cluster(ash={}, cedar={}) as (ash, _), system_cluster(birch={}) as (birch,):
        token, line = (await omview(ash, ROOT, "invite")).splitlines()
        for words in ("15 minutes", "one machine", "act as the users", "omview invite --revoke"):
            assert words in line
        await omview(ash, ROOT, "invite", "--revoke")
        await omview(birch, ROOT, "join", "-", typed=token, fails="refused the token")


async def a_caller_gets_no_more_than_he_has() -> None:
    async with system_cluster(ash={"users": ("shut",)}, birch={}, cedar={}) as (ash, *_):
        await omview(ash, WWW, "run", "--", "true", fails="www-data is not one")
        await omview(ash, SHUT, "run", "--", "true")
        await omview(ash, BOB, "run", "--", "true", before=("unshare", "--mount"), fails="mount namespace of its own")
        await start(ash, ANA, "nap", SECRET)
        listed = await omview(ash, BOB, "jobs", "--json", before=("unshare", "--pid", "--fork", "--mount-proc"))
        assert ("nap" in listed, "hunter" in listed) == (True, False)

        few = ("prlimit", "--nofile=100:200")
        assert await omview(ash, BOB, "run", "--on", "cedar", "--", "sh", "-c", "ulimit -Hn", before=few) == "200\n"
        bob = await as_user(ash, BOB, lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (100, 200)))
        for wished, got in (((), "100 200"), (((resource.RLIMIT_NOFILE, 900, 900),), "200 200")):
            spec = job_spec(f'[ "$(ulimit -Sn) $(ulimit -Hn)" = "{got}" ]')
            assert await ended(bob.run(replace(spec, limits=wished))) == 0


async def a_job_stays_in_its_callers_cgroup() -> None:
    group = os.environ["LIMITED_GROUP"]
    inside = ("sh", "-c", f'echo 0 >{group}/cgroup.procs && exec "$@"', "sh")
    async with system_cluster(ash={}, birch={}, cedar={}) as (ash, *_):
        job = await start(ash, BOB, "his", "exec sleep 600", before=inside)
        hers = await start(ash, ANA, "hers", "exec sleep 600")
        assert [ash.node.jobs.copies[one].root_pid() in members(group) for one in (job, hers)] == [True, False]
        for node in ("birch", "home"):
            await omview(ash, BOB, "migrate", "his", node)
        assert ash.node.jobs.copies[job].root_pid() in members(group)
    await until(lambda: not members(group))


def members(group: str) -> list[int]:
    return [int(pid) for pid in Path(group, "cgroup.procs").read_text().split()]


async def rules_see_what_their_asker_sees() -> None:
    """/proc is mounted with hidepid=2."""
    async with system_cluster(ash={"alerts": ("jobs command=*password* -> notify",)}, birch={}, cedar={}) as nodes:
        ash, birch, _ = nodes

        async def holds(engine: Engine, uid: int, *rule: str) -> bool:
            return bool(json.loads(await omview(engine, uid, "alerts", "--json", *rule))[0]["holds"])

        await start(ash, ANA, "nap", SECRET)
        await birch.until(lambda view: bool(view.jobs))
        for about in ("processes", "jobs"):
            rule = f"{about} user=ana command=*password=h* -> notify"
            assert [await holds(*who, rule) for who in ((ash, ANA), (ash, BOB), (birch, BOB))] == [True, False, False]
        assert await omview(ash, BOB, "ps", "--json", "user=ana command=*password=h*") == "[]\n"
        await ash.until(lambda view: any(event.kind == "alert" for event in view.events))
        assert not await holds(ash, BOB)
        assert "alert" not in [event.kind for event in (await (await as_user(ash, BOB)).snapshot()).events]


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


async def on_end_runs_as_the_owner() -> None:
    os.environ["ENGINES_OWN"] = SECRET
    command = "sh -c 'echo $(id -u) $USER $OMVIEW_NAME $ENGINES_OWN >&2; exit 1'"
    async with system_cluster(ash={"on_end": command}) as (ash,):
        ana = await as_user(ash, ANA)
        await attached(ana.run(job_spec("true", "short", detach=True)))
        view = await ash.until(lambda view: any("on_end" in event.text for event in view.events))
        assert view.events[0].text == f"on_end has failed: it ended with status 1: {ANA} ana short"


async def command_lines_stay_on_their_node() -> None:
    nodes = system_cluster(ash={}, birch={"views": "names"}, cedar={"share": "look"})
    async with nodes as (ash, birch, cedar), system_cluster(oak={}) as (oak,):
        await invite(ash, oak, "--look")
        for engine in (ash, birch, cedar):
            name = engine.config.name
            await start(engine, ANA, name, f"{SECRET}-{name}")
        await ash.until(lambda view: len(view.jobs) == 3)
        listed = await omview(ash, BOB, "jobs", "--json")
        assert [name for name in ("ash", "birch", "cedar") if f"hunter-{name}" in listed] == ["ash"]
        view = await oak.until(lambda view: any(job.name == "ash" and job.rss_bytes for job in view.jobs))
        assert {(job.command, job.pid) for job in view.jobs} == {((), 0)}
        assert "hunter" not in await omview(oak, ROOT, "jobs", "--json")


async def a_friend_gets_no_job_either() -> None:
    async with system_cluster(ash={"homes": ("2",)}, birch={}, cedar={}) as (ash, birch, cedar):
        job = await start(ash, ANA, "nap", "sleep 600")
        await birch.until(running(job))
        said = await omview(
            birch, ANA, "migrate", "nap", "cedar", fails="may not order that a job of ash goes to cedar"
        )
        assert 'hint: ash says: Its owner can, on ash; or root there adds "3" to may_host' in said
        assert not cedar.node.jobs.copies
        ash.node.permissions._config = replace(ash.config, may_host=("3",))
        await omview(birch, BOB, "migrate", "nap", "cedar", fails="not yours")
        await omview(birch, ANA, "migrate", "nap", "cedar")


async def each_removal_is_logged() -> None:
    async with system_cluster(ash={}, birch={}) as (ash, birch), system_cluster(cedar={}) as (cedar,):
        await omview(birch, ANA, "invite", fails="Only root")
        await invite(birch, cedar)
        await cedar.names("ash", "birch", "cedar")
        forget = ("forget", "--yes", "--with-invited")
        await omview(ash, BOB, *forget, "birch", fails="Only root")
        await omview(cedar, ROOT, *forget, "birch", fails="Only a keyholder removes")
        await omview(ash, ROOT, *forget, "birch")
        assert [line["event"] for line in await logged(ash)].count("forgotten") == 2


async def a_look_member_stays_in() -> None:
    guard.BAD_LIMIT = 2
    async with system_cluster(ash={}, birch={}) as (ash, _), system_cluster(oak={}) as (oak,):
        await invite(ash, oak, "--look")
        await start(ash, ANA, "nap", "sleep 600")
        await oak.until(lambda view: bool(view.jobs))
        await omview(oak, BOB, "run", "--on", "ash", "--", "true", fails="read-only")
        await omview(oak, ANA, "kill", "nap", fails="read-only")
        assert not ash.node.guard.is_cut(oak.node.me, ash.node.now())


async def a_hint_holds_no_trap() -> None:
    async with system_cluster(ash={}, birch={}, cedar={}) as (ash, birch, _):
        await omview(birch, ROOT, "node", "birch", "block", "on")
        info = birch.node.info
        birch.node.cluster.me = replace(info, name="birch; true #", serial=info.serial + 9)
        birch.node.post(ash.node.me, messages.Hello(birch.node.info))
        await until(lambda: "true" in ash.node.cluster.name(birch.node.me))
        await start(ash, ANA, "nap", "sleep 600")
        assert "; true" not in await omview(ash, ANA, "migrate", "nap", "2", fails="block off")
        await omview(ash, BOB, "run", "--on", "2", "--", "true", fails=" says: omview node")


async def refusals_and_deeds_are_logged() -> None:
    async with system_cluster(ash={}, birch={}, cedar={}) as (ash, birch, cedar):
        bob, far_ana, far_bob = await as_user(ash, BOB), await as_user(cedar, ANA), await as_user(birch, BOB)
        await omview(ash, ANA, "run", "--", "true")
        with process_of(ANA) as pid:
            look = requests.AskInside(ProcKey(1, pid, start_of(pid)))
            await everything(far_ana.open(look))
            for face in (bob, far_bob):
                await refused(everything(face.open(look)), "You may not look into process")
        audit.ALLOWANCE_BYTES = 0
        before = (ash.places.state / audit.AUDIT).stat().st_size
        for words in ("invite", "key rotate", f"key export /tmp/key-{os.getpid()}"):
            await omview(ash, BOB, *words.split(), typed="a long passphrase\n" * 2, fails="Only root")
        await refused(bob.stop_engine(), "Only root")  # `serve --stop` refuses before it asks
        assert (ash.places.state / audit.AUDIT).stat().st_size == before
        assert (ash.places.state / audit.APART / "user-2002-refused.log").exists()
        lines = {
            (line.get("actor"), line.get("what", line["event"]), line.get("via"), str(line.get("result", ""))[:7])
            for line in await logged(ash)
        }
        assert lines >= {
            (None, "rights", None, ""),
            ("ana (2001)", "started", None, ""),
            ("ana (2001)", "look inside", "cedar", "done"),
            ("bob (2002)", "look inside", "birch", "refused"),
            *(("bob (2002)", what, "local", "refused") for what in ("invite", "rotate key", "export key", "stop")),
        }, lines


async def one_user_crowds_out_no_other() -> None:
    job_manager.KEEP_ENDED = 2
    async with system_cluster(ash={}, birch={}, cedar={}) as (ash, birch, _):
        ana, bob = await as_user(ash, ANA), await as_user(ash, BOB)
        await start(ash, ANA, "hers", "echo result")
        await ash.until(lambda view: view.jobs[0].state is JobState.ENDED)
        for node in ("ash", "birch", "cedar"):
            await omview(ash, BOB, "run", "--on", node, "--", "true")
        await until(lambda: len(ash.node.jobs.homes) <= 3)
        assert await omview(ash, ANA, "logs", "hers") == "result\n"
        assert [job.user for job in ash.node.jobs.jobs.views_for_peers()] == ["bob", "ana", "bob"]

        with process_of(ANA) as hers, process_of(BOB) as his:
            many = [bob.open(requests.SignalProcess(ProcKey(2, his, start_of(his)), 18)) for _ in range(60)]
            await everything(many[20])  # beyond what birch takes at once
            await ana.signal_process(ProcKey(2, hers, start_of(hers)), 18)
            assert many[-1].inbox.empty()  # she did not wait behind him
            assert not birch.node.guard.dropped[ash.node.me, MessageVerdict.RATE]
            await bob.close()


async def the_last_places_are_for_others() -> None:
    guests.JOB_DESCRIPTORS = resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 3
    async with system_cluster(ash={}, birch={}, cedar={"max_guests": 2}) as (ash, birch, _):
        await start(ash, BOB, "one", "sleep 600", "--on", "cedar")
        await omview(birch, BOB, "run", "--on", "cedar", "--", "true", fails="cedar has 1 of your guests")
        await start(ash, BOB, "two", "sleep 600 & echo $!; wait")
        while not (child := (await omview(ash, BOB, "logs", "two")).strip()):
            pass
        await omview(ash, BOB, "migrate", f"two/{child}", "birch", fails="ash has 2 of your jobs")
        await omview(ash, BOB, "migrate", "two", "cedar", fails="cedar has 1 of your guests")
        await omview(ash, BOB, "run", "--", "true", fails="ash has 2 of your jobs")
        await omview(ash, ANA, "run", "--on", "cedar", "--", "true")


async def records_of_moves_are_counted() -> None:
    guests.MOST_RECORDS = 1
    async with system_cluster(ash={}, birch={}, cedar={}) as (ash, birch, cedar):
        await omview(ash, BOB, "run", "--on", "birch", "--", "true")
        await start(ash, BOB, "one", "sleep 600")
        for node in ("birch", "cedar"):
            await omview(ash, BOB, "migrate", "one", node)
        await until(lambda: ash.node.jobs.jobs.remembered and birch.node.jobs.jobs.remembered)
        await omview(ash, BOB, "run", "--", "true", fails="ash keeps the records of 1 of your jobs")
        await omview(cedar, BOB, "run", "--on", "birch", "--", "true", fails="birch keeps the records of 1 of")
        await omview(ash, BOB, "migrate", "one", "home")
        await omview(ash, ANA, "run", "--on", "birch", "--", "true")


async def who_has_used_his_time_waits_alone() -> None:
    """Time that was used hardly comes back here."""
    cpu_shares.SHARE, cpu_shares.ALONE, user_shares.PER_S = 1e-7, 1, 1e6
    async with system_cluster(ash={}, birch={}, cedar={}) as (ash, birch, _):
        bob = await as_user(ash, BOB)
        views = []

        async def follow():  # an inbox that nobody reads would fill up, and then stand still in any case
            async for view in bob.open(requests.Follow()):
                views.append(view.number)

        following = asyncio.create_task(follow())
        jobs = [
            await start(at, BOB, on, "while echo; do sleep 0.05; done", "--on", on)
            for at, on in ((ash, "cedar"), (birch, "ash"))
        ]
        logs = [at.node.jobs.homes[job].terminal.logs["out"] for at, job in zip((ash, birch), jobs, strict=True)]
        share = ash.node.context.cpu.of(BOB)
        assert share is not None
        while not share.over:
            for _ask in range(10):
                bob.open(requests.AskBest())
            await ash.client.best()
        await omview(ash, ANA, "run", "--", "true")
        before = len(views), [log.end for log in logs]
        assert await omview(ash, ANA, "run", "--", "sh", "-c", "sleep 0.3; echo served") == "served\n"
        assert (len(views), [log.end for log in logs]) == before
        assert following.cancel()


async def unread_input_is_bounded() -> None:
    async with system_cluster(ash={}, birch={}, cedar={}) as (ash, *_):
        bob = await as_user(ash, BOB)
        share, stream = ash.node.control._shares[BOB], bob.open(requests.Follow())
        stream.send(requests.Input(0, bytes(1 << 19)))
        await until(lambda: not share.writers and not share.held_bytes)
        typed = "x" * 2 * user_shares.HELD_BYTES
        await omview(ash, BOB, "run", "--on", "birch", "--", "sleep", "0.5", typed=typed)
        await omview(ash, ANA, "run", "--", "true")
