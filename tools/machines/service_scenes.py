"""What two whole machines must be able to do with one engine for all their users, systemd's."""

from __future__ import annotations

import json
import os
import shlex
import time
from functools import partial

from tools.machines.installed import FOLDER, PROGRAM, SUPPLIES
from tools.machines.qemu import Machine
from tools.machines.scenes import STEADY, Cluster, goes_on, in_order, restarts, spread, until

SETTINGS = """homes = ["*"]
adopt = "auto"
adopt_programs = ["awk"]
may_host = [2]
guest_tasks = 50
guest_memory = 536870912
"""
MINUTES = float(os.environ.get("MINUTES") or 60)


def users(first: Machine, second: Machine) -> tuple[Cluster, Cluster]:
    """The service as ana has it, and as root has it."""
    return Cluster(first, second, PROGRAM), Cluster(first, second, PROGRAM, "root")


def service(first: Machine, second: Machine) -> None:
    """one service for all users on each machine: installed, invited, joined once its clock is right"""
    _, root = users(first, second)
    for machine in (first, second):
        machine.push(STEADY)
        machine.run("mkdir -p /etc/omview /var/cache/omview && cat >/etc/omview/config.toml", "root", SETTINGS)
        machine.run(f"cp -a {SUPPLIES}/criu /var/cache/omview", "root")
        machine.push(STEADY, user="root")
        machine.run(f"cp steady.py {FOLDER}/steady.py; chmod 755 {FOLDER} {FOLDER}/steady.py", "root")
        root.say("service install", machine)
    token = root.say("invite").split()[-1]
    second.run("date -s '1 hour'", "root")
    refused, said = second.tries(f"echo {token} | {PROGRAM} join -", "root")
    second.run("date -s '1 hour ago'", "root")
    assert refused, said
    assert "clock" in said, said
    second.run(f"{PROGRAM} join -", "root", token)
    until(
        "both know each other", lambda: [node["state"] for node in json.loads(root.say("nodes --json"))] == ["up"] * 2
    )


def limits(first: Machine, second: Machine) -> None:
    """a guest is held to its limits by cgroup v2, also after the service restarts; doctor sees the service"""
    ana, root = users(first, second)
    ana.begin("guest")
    for _ in range(2):
        ana.hop("guest", second)
        group = f"/sys/fs/cgroup$(cut -d: -f3 /proc/{ana.job('guest')['pid']}/cgroup)"
        assert second.run(f"cd {group}; cat pids.max memory.max", "root").split() == ["50", "536870912"]
        second.run(f"cd {group}/..; test -e cpu.weight && pwd | grep /omview-user-1000$")
        second.run("systemctl restart omview", "root")
        until("the job can come home", lambda: ana.tries("migrate guest home")[0] == 0)
    ana.say("kill guest")
    for user in (ana, root):
        assert "the one for all users" in (said := user.say("doctor")), said


def classic(first: Machine, second: Machine) -> None:
    """the service offers the files of openMosix, also after serve --restart"""
    for _ in range(2):
        until("ana reads them", lambda: first.tries("cat /run/omview/hpc/admin/mospe") == (0, "1\n"), 120)
        users(first, second)[1].say("serve --system --restart")
        first.run("systemctl is-active omview")


def begin_typed(machine: Machine) -> str:
    """Have ana start the program in a shell, without omview, its output in a file; its PID."""
    line = f"sh -c 'echo $$ >typed.pid; exec python3 {FOLDER}/steady.py' | cat >typed.out"
    machine.run(f"rm -f typed.out; touch typed.out; nohup sh -c {shlex.quote(line)} </dev/null >/dev/null 2>&1 &")
    until("the program counts", lambda: len(typed(machine)) > 1)
    return machine.run("cat typed.pid").strip()


def typed(machine: Machine) -> list[int]:
    """What the program that ana typed has printed."""
    return in_order("typed", machine.run("cat typed.out"))


def adopted(first: Machine, second: Machine) -> None:
    """a program that ana typed into a shell becomes a job, moves to m2, and goes on printing into its file on m1"""
    ana, _ = users(first, second)
    ana.say(f"migrate {(pid := begin_typed(first))} m2")
    goes_on("typed", lambda: typed(first))
    first.run(f"kill {pid}")


def unasked(first: Machine, second: Machine) -> None:
    """the service spreads the children of ana's job, and then busy programs that she started without omview"""
    ana, root = users(first, second)
    spread(ana, root)
    pids = first.run("for n in 1 2 3 4; do awk 'BEGIN { while (1); }' </dev/null >/dev/null 2>&1 & echo $!; done")
    root.say("node m1 balance on")
    try:
        until("one runs on m2", lambda: ana.runs_on("awk") == "m2")
    finally:
        root.say("node m1 balance off")
        first.run(f"kill {' '.join(pids.split())}")
    until("it has ended", lambda: ana.job("awk")["state"] == "ended")


def reboot(first: Machine, second: Machine) -> None:
    """m1 restarts with three jobs: all go on on m2, and undrain brings them back"""
    ana, root = users(first, second)
    names = ("one", "two", "three")
    for name in names:
        ana.begin(name)
    try:
        restarts(first)
        until("the service answers", lambda: ana.tries("nodes")[0] == 0)
        until("all three run on m2", lambda: {ana.runs_on(name) for name in names} == {"m2"}, 60)
        root.say("undrain m1")
        until("all three are back", lambda: {ana.runs_on(name) for name in names} == {"m1"})
        for name in names:
            goes_on(name, partial(ana.counted, name))
        assert first.run("systemctl show -p NRestarts --value omview").strip() == "0"
    finally:
        for name in names:
            ana.tries(f"kill {name}")


def blackout(first: Machine, second: Machine) -> None:
    """m1 loses its power; after the boot the service lets ana's job go on, with each number once in its file"""
    ana, _ = users(first, second)
    ana.say(f"run --detach --checkpoint 1h --name saved -- sh -c 'exec python3 {FOLDER}/steady.py >saved.out'")

    def counted() -> list[int]:
        return in_order("saved", first.run("cat saved.out || true"))

    for _ in range(2):
        goes_on("saved", counted)
        said = ana.say("checkpoint saved")
    assert "of changes" in said, said
    goes_on("saved", counted)
    first.run("sync")
    first.cut()
    first.start()
    first.wait()
    until("it is restored", lambda: '"restored"' in first.tries(f"{PROGRAM} audit --json", "root")[1], 300)
    goes_on("saved", counted)
    first.run("test -s /var/cache/omview/set-aside/$(id -u)/*$PWD/saved.out")
    ana.say("kill saved")


def roots_own(first: Machine, second: Machine) -> Cluster:
    """Root's own engines as a cluster beside the service, which has too few rights to run programs of root."""
    program = f"XDG_RUNTIME_DIR=/run/user/0 OMVIEW_CRIU=/var/cache/omview/criu {PROGRAM}"
    root = Cluster(first, second, program, "root")
    for machine in (first, second):
        root.say("serve --daemon", machine)
    if root.say("nodes --json").count('"up"') < 2:
        second.run(f"{program} join -", "root", root.say("invite").split()[-1])
        until("both hear each other", lambda: root.say("nodes --json").count('"up"') == 2)
    return root


def hour(first: Machine, second: Machine) -> None:
    """jobs of ana and of root and a program typed into a shell go there and back all the time, and nothing is lost"""
    ana, root = users(first, second)[0], roots_own(first, second)
    for machine in (first, second):
        machine.run("sysctl kernel.randomize_va_space=2", "root")
    pid = begin_typed(first)
    before = {job["id"] for job in json.loads(ana.say("jobs --json"))}
    ana.say(f"migrate {pid} home")
    (adopted_job,) = {job["id"] for job in json.loads(ana.say("jobs --json"))} - before
    ana.begin("anas")
    root.begin("roots")
    last, moves = time.monotonic() + 60 * MINUTES, 0
    while time.monotonic() < last:
        for to in (second, first):
            ana.hop("anas", to)
            root.hop("roots", to)
            ana.say(f"migrate {adopted_job} {to.name}")
            goes_on("typed", lambda: typed(first))
            moves += 3
    print(f"      {moves} moves in {MINUTES:g} minutes", flush=True)


SCENES = (service, classic, limits, adopted, unasked, reboot, blackout, hour)
