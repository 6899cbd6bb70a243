"""The queue on a whole machine: with its logins, its disk and its logind."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator

from tools.machines.installed import FOLDER
from tools.machines.qemu import Machine
from tools.machines.scenes import OMVIEW, STEADY, Cluster, goes_on, log_out, restarts, until

TASKS, SILENT_S = 4, 40
SLEEP_HOOK = "/usr/lib/systemd/system-sleep/beats"


def lists(first: Machine, second: Machine) -> None:
    """a list and a suspended job outlive a logout, a power cut and a reboot; no finished task runs again"""
    ana = Cluster(first, second)
    first.push(STEADY)
    ana.say("serve --daemon")
    ana.begin("aside")
    ana.say("suspend aside")
    line = "echo {0} >>began; sync began; until test -e go{0}; do sleep 1; done; echo {0}\n".format
    first.run("rm -f go?; : >began; cat >tasks; sync", text="".join(map(line, range(1, TASKS + 1))))
    ana.say("run -d --name sweep --only m1 -j 1 --retries 1 --each tasks")
    log_out(first)

    def finish(number: int, began: str) -> None:
        first.run(f"touch go{number}")
        until(f"{began} have begun", lambda: first.run("cat began").split() == began.split())

    finish(1, "1 2")
    first.cut()
    first.start()
    first.wait()
    ana.say("serve --daemon")
    finish(2, "1 2 2 3")
    restarts(first)
    ana.say("serve --daemon")
    finish(3, "1 2 2 3 3 4")
    first.run("touch go4")
    ana.say("wait sweep")
    assert (said := ana.say("logs sweep")).split() == list("1234"), said
    assert (runs := [task["runs"] for task in json.loads(ana.say("tasks sweep --json"))]) == [1, 2, 2, 1], runs
    ana.say("resume aside")
    goes_on("aside", lambda: ana.counted("aside"))
    ana.say("kill aside")


def silent(first: Machine, second: Machine) -> None:
    """a task on m2 prints on while it is cut off; after a power cut there, one command lets its list finish"""
    ana = Cluster(first, second)
    line = "touch began; until test -e {0}; do sleep 1; done; seq 400000; touch printed\n".format
    first.run("rm -f began; touch rest; cat >tasks", text=line("cut") + line("rest"))
    second.run("rm -f began cut printed rest")
    ana.say("run -d --name night --files check --only m2 -j 1 --each tasks")
    until("the first task runs", lambda: not second.tries("rm began")[0])
    second.run("ip route add blackhole 10.99.0.1", "root")
    try:
        until("the list is stalled", lambda: ana.job("night").get("state") == "stalled", 120)
        second.run("touch cut")
        until("all is printed", lambda: not second.tries("test -e printed")[0])
    finally:
        second.run("ip route del blackhole 10.99.0.1", "root")
    until("the second task runs", lambda: not second.tries("rm began")[0])
    assert len(ana.say("logs night.1").split()) == 400000
    second.cut()
    try:
        until("the list is stalled", lambda: ana.job("night").get("state") == "stalled", 120)
        ana.say("job night only m1")
        ana.say("resolve all off m2 --yes")
        ana.say("wait night")
        assert "interrupted" in (note := json.loads(ana.say("tasks night --json"))[1]["note"]), note
    finally:
        second.start()
        second.wait()
        second.run("~/.local/bin/omview serve --daemon")


def leases(first: Machine, second: Machine) -> None:
    """with a witness, the task of m2 runs again on m1 after a cut cable, a sleep and a power cut; never two at once"""
    ana = Cluster(first, second)
    places = "XDG_STATE_HOME=~/third XDG_RUNTIME_DIR=~/third XDG_CONFIG_HOME=~/third"
    third = f"mkdir -p -m 700 ~/third; {places} OMVIEW_NAME=third {OMVIEW}"
    first.run(f"mkdir -p .config/omview; echo 'restart_after_s = {SILENT_S}' >.config/omview/config.toml")
    ana.say("serve --restart")
    first.run(f"{third} join -", text=ana.say("invite").split()[-1])
    try:
        with _restarted(ana, "cable"):
            second.run("ip route add blackhole 10.99.0.1", "root")
            try:
                _runs_on_first(first)
                second.run("cp beats last")
            finally:
                second.run("ip route del blackhole 10.99.0.1", "root")
        assert not second.tries("cmp beats last")[0], "the old copy ran beside the new one"
        hook = "#!/bin/sh\n[ $1 = post ] || cp /home/ana/beats /home/ana/last\n"
        second.run(f"install -D /dev/stdin {SLEEP_HOOK}", "root", text=hook)
        with _restarted(ana, "sleep"):
            second.run("systemd-run --on-active=1 systemctl suspend", "root")
            try:
                _runs_on_first(first)
            finally:
                second.wake()
        assert not second.tries("cmp beats last")[0], "the old copy woke with its machine"
        with _restarted(ana, "power"):
            second.cut()
            try:
                _runs_on_first(first)
            finally:
                second.start()
                second.wait()
                second.run("~/.local/bin/omview serve --daemon")
    finally:
        first.run(f"{third} leave --yes; {third} serve --stop; rm -r third .config/omview/config.toml")
        ana.say("serve --restart")


@contextlib.contextmanager
def _restarted(ana: Cluster, name: str) -> Iterator[None]:
    """Run a task on the second machine for the block, which must get it restarted on the first."""
    until("all are up", lambda: [node["state"] for node in json.loads(ana.say("nodes --json"))] == ["up"] * 3, 120)
    for machine in (ana.first, ana.second):
        machine.run("rm -f beats last; echo 'echo >>beats; while [ $(uname -n) = m2 ]; do echo >>beats; done' >task")
    ana.say(f"run -d --name {name} --files check --only m2 --each task")
    until("the task runs", lambda: not ana.second.tries("test -s beats")[0], 120)
    ana.say(f"job {name} only m1,m2")
    until("sleep is delayed", lambda: "omview" in ana.second.run("systemd-inhibit --list"), 120)
    yield
    ana.say(f"wait {name}")
    assert "silence" in (note := json.loads(ana.say(f"tasks {name} --json"))[0]["note"]), note
    until("the old copy is gone", lambda: ana.second.tries("pgrep -x omview-pod")[0], 120)


def _runs_on_first(first: Machine) -> None:
    until("the task runs again", lambda: not first.tries("test -s beats")[0], 10 * SILENT_S)


def desktop(first: Machine, second: Machine) -> None:
    """another user's graphical session counts as use of the machine until logind calls it idle"""

    def used() -> bool:
        program = "from omcore.host.sensors.owner import desktop_is_used; print(desktop_is_used())"
        return first.run(f"{FOLDER}/bin/python -c '{program}'").strip() == "True"

    assert not used()
    place = "-E XDG_SESSION_TYPE=wayland -E XDG_SESSION_CLASS=user -E XDG_SEAT=seat0 -E XDG_VTNR=1"
    first.run(f"systemd-run -u desk -p User=root -p PAMName=login {place} sleep 600", "root")
    try:
        until("the desktop is in use", used, 30)
        bus = "org.freedesktop.login1"
        path = (
            f"$(busctl get-property {bus} /org/freedesktop/login1/seat/seat0 {bus}.Seat ActiveSession | cut -d'\"' -f4)"
        )
        first.run(f"busctl call {bus} {path} {bus}.Session SetIdleHint b true", "root")
        assert not used()
    finally:
        first.run("systemctl stop desk", "root")


SCENES = (lists, silent, leases, desktop)
