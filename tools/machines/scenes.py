"""What two whole machines must be able to do for an ordinary user; each scene raises Failed or AssertionError."""

from __future__ import annotations

import json
import re
import shlex
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tools.machines import clock
from tools.machines.first_steps import follow_readme
from tools.machines.installed import give_installation
from tools.machines.qemu import BOOT_S, Failed, Machine

STEADY = Path(__file__).with_name("steady.py")
FOLDER = "~/.local/share/pipx/venvs/omview"
OMVIEW = f"{FOLDER}/bin/omview"
PATIENCE_S = 240.0
FOUR = """
for n in 1 2 3 4; do sh -c "trap 'echo one >/tmp/four.$$.$n; exit $n' USR1; while :; do :; done" & pids[n]=$!; done
trap '' USR1
for n in 1 2 3 4; do wait ${pids[n]}; echo $? $(cat /tmp/four.$$.$n); done
"""
CLOSING = """
echo 0 >state
for step in $(seq 150); do
    echo $step >>table; mkdir step$step; cp state step$step/; rm -rf step$((step - 2))
    echo $(($(cat state) + 1)) >next; mv next state; [ -e hurry ] || sleep 1
done
"""
NODE = """
const net = require("net"), server = net.createServer(far => far.pipe(far)).listen(0, "127.0.0.1", () => {
    const near = net.connect(server.address().port, "127.0.0.1", () => near.write("0"));
    near.on("data", n => { console.log(`${n}`); setTimeout(() => near.write(`${+n + 1}`), 500); });
});
"""
ONLY_SSH = """flush ruleset
table inet mine {
    chain way_in {
        type filter hook input priority filter
        policy drop
        ct state established,related accept
        iif lo accept
        tcp dport 22 accept
    }
}
"""


def until(what: str, true: Callable[[], object], most_s: float = PATIENCE_S) -> None:
    """Ask until it is true; raises Failed where that takes too long by the clocks of the machines."""
    last = clock.monotonic() + most_s
    while not true():
        if clock.monotonic() > last:
            raise Failed(f"it took longer than {most_s:.0f} s until {what}")
        time.sleep(6.0)  # asking keeps the machine's one core from the work


def in_order(name: str, said: str) -> list[int]:
    """The numbers that a program printed; raises Failed if one is missing, came twice, or is none."""
    words = said.split()
    numbers = [int(word) for word in words if word.isdecimal()]
    if len(numbers) < len(words) or numbers != [numbers[0] + step for step in range(len(numbers))]:
        raise Failed(f"{name} printed: {' '.join(words[-20:])}")
    return numbers


def goes_on(name: str, counted: Callable[[], list[int]]) -> None:
    """Wait until a program has counted on."""
    before = len(counted())
    until(f"{name} counts", lambda: len(counted()) > before + 1)


class Cluster:
    """Two machines and an omview that speaks for one of their users."""

    def __init__(self, first: Machine, second: Machine, omview: str = OMVIEW, user: str = "ana") -> None:
        self.first, self.second = first, second
        self._omview, self._user = omview, user

    def say(self, words: str, where: Machine | None = None) -> str:
        """What an omview command prints, on the first machine if nothing else is said."""
        machine = where or self.first
        return machine.output(machine.logins.omview(self._user, self._omview, words))

    def tries(self, words: str) -> tuple[int, str]:
        """Its exit status and all that it says."""
        done = self.first.logins.omview(self._user, self._omview, words)
        return done.returncode, done.stdout + done.stderr

    def job(self, name: str) -> dict[str, Any]:
        """What is known of the job of this name, best of one that lives; {} where there is none."""
        found: list[dict[str, Any]] = json.loads(self.say("jobs --all --json"))
        found.sort(key=lambda job: job["state"] not in ("ended", "lost"))
        return {job["name"]: job for job in found}.get(name, {})

    def runs_on(self, name: str) -> str:
        """Where a job runs; "" where it does not."""
        job = self.job(name)
        return str(job["node"]) if job.get("state") == "running" else ""

    def begin(self, name: str) -> None:
        """Start the program that counts, if it does not run yet; it must have counted a little."""
        if not self.runs_on(name):
            self.say(f"run --detach --name {name} -- python3 steady.py")
        until(f"{name} counts", lambda: len(self.counted(name)) > 1)

    def counted(self, name: str) -> list[int]:
        """What it has printed, as far as it is kept; raises Failed if a number is missing or came twice."""
        return in_order(name, self.say(f"logs {name}"))

    def hop(self, name: str, to: Machine, options: str = "") -> None:
        """Move a job; afterwards it must go on counting there."""
        self.say(f"migrate {name} {to.name} {options}".rstrip())
        goes_on(name, lambda: self.counted(name))
        until(f"{name} runs on {to.name}", lambda: self.runs_on(name) == to.name, 60)


def joins(first: Machine, second: Machine) -> None:
    """the README's commands, as typed, make a cluster of two machines that share nothing, and move a job"""
    ana = Cluster(first, second)
    first.push(STEADY)
    second.push(STEADY)
    give_installation(first, "ana", "/home/ana")
    said = follow_readme(first, second, "ana")
    assert "does not start at boot" in said, said
    nodes = json.loads(ana.say("nodes --json"))
    assert {(node["name"], node["state"]) for node in nodes} == {("m1", "up"), ("m2", "up")}, nodes


def doctor(first: Machine, second: Machine) -> None:
    """doctor saves and restores a program under Yama's scope 2; it and `run` name a fix for user namespaces"""
    ana = Cluster(first, second)
    first.run("sysctl kernel.yama.ptrace_scope=2 user.max_user_namespaces=0", "root")
    try:
        fix = re.search(r"fix: as root: (echo user.*)", said := ana.tries("doctor")[1])
        assert fix, said
        assert fix[1] in (said := ana.tries("run -- true")[1]), said
        first.run(fix[1], "root")
        assert "a program was saved and restored" in (said := ana.say("doctor")), said
    finally:
        first.run("sysctl kernel.yama.ptrace_scope=0 user.max_user_namespaces=28633", "root")


def boots(first: Machine, second: Machine) -> None:
    """with the command that `add` names, m2 is back by itself after a reboot"""
    ana, there = Cluster(first, second), "~/.local/bin/omview"
    second.run(f"{there} serve --stop; {there} service install")
    restarts(second)
    until("a job runs there", lambda: ana.tries("run --on m2 -- true")[0] == 0)
    second.run(f"{there} service remove && {there} serve --daemon")


def clocks(first: Machine, second: Machine) -> None:
    """an ordinary user's job moves there and back twice; every sleep and timeout lasts as long as it should"""
    ana = Cluster(first, second)
    ana.begin("steady")
    for to in (second, first) * 2:
        ana.hop("steady", to)


def spreads(first: Machine, second: Machine) -> None:
    """busy children of a script leave by themselves, the script follows, and it gets their statuses and files"""
    spread(Cluster(first, second), Cluster(first, second))


def spread(ana: Cluster, admin: Cluster) -> None:
    """Have ana run such a script while `admin` lets m1 balance."""
    ana.first.run("cat >four.sh", "ana", FOUR)
    admin.say("node m1 balance on")
    ana.say('run --detach --name four -- bash -c "$(cat four.sh)"')

    def parts() -> list[dict[str, Any]]:
        return [job for job in json.loads(ana.say("jobs --json")) if job["part_of"]]

    try:
        until("a child runs on m2", lambda: "m2" in {part["node"] for part in parts()})
        admin.say("node m1 balance off")
        until("no child is on its way", lambda: {part["state"] for part in parts()} == {"running"})
        ana.say("migrate four m2")
    finally:  # or it slows all later scenes
        admin.say("node m1 balance off")
        ana.say("kill -s USR1 four")
    until("the script ends", lambda: ana.job("four")["state"] == "ended")
    said = ana.say(f"logs {ana.job('four')['id']}").split()
    assert said == ["1", "one", "2", "one", "3", "one", "4", "one"], said


def logout(first: Machine, second: Machine) -> None:
    """ana's logins end on both machines, and her job goes on"""
    ana = Cluster(first, second)
    ana.begin("steady")
    log_out(first)
    log_out(second)
    ana.hop("steady", second)


def log_out(machine: Machine) -> None:
    """End all of ana's logins, and give systemd the time to end what belongs to them."""
    logins = "$(loginctl list-sessions --no-legend | awk '$3 == \"ana\" && !/manager/ { print $1 }')"
    machine.run(f"for one in {logins}; do loginctl terminate-session $one; done; sleep 15", "root")  # systemd: 10 s
    machine.logins.close()


def suspend(first: Machine, second: Machine) -> None:
    """m2 is suspended with a job, and wakes with its clock an hour ahead; the job goes on, and comes home"""
    ana = Cluster(first, second)
    ana.say("run --detach --on m2 --name sleeper -- bash -c 'while sleep 1; do echo $((++n)); done'")
    second.run("systemd-run --on-active=1 sh -c 'echo mem >/sys/power/state'", "root")
    try:
        until("the job is doubtful", lambda: "may be lost" in ana.say("jobs"), 180)
    finally:
        second.wake()
    second.run("date -s '1 hour'", "root")
    try:
        goes_on("sleeper", lambda: ana.counted("sleeper"))
        until("m2 is heard again", lambda: "may be lost" not in ana.say("jobs"))
        for to in (first, second):
            ana.hop("sleeper", to)
    finally:
        second.run(f"date -s @{first.run('date +%s')}", "root")
        ana.say("kill sleeper")


def opening(ana: Cluster, to: Machine, program: str) -> str:
    """The command for a firewall that can-move names."""
    until("can-move says no", lambda: ana.tries(f"can-move steady --to {to.name}")[0])
    command = re.search(f"sudo {program} .*", said := ana.tries(f"can-move steady --to {to.name}")[1])
    assert command, said
    return command[0]


def firewall(first: Machine, second: Machine) -> None:
    """behind firewalld m2 dials for its guest; with nftables on m1 as well, the commands of can-move open the way"""
    ana = Cluster(first, second)
    ana.begin("steady")
    if ana.runs_on("steady") != "m1":
        ana.hop("steady", first)
    second.run("systemctl start firewalld", "root")
    try:
        ana.hop("steady", second)
        first.run("cat >/etc/nftables.conf && systemctl enable --now nftables", "root", ONLY_SSH)
        first.run(opening(ana, first, "sed"))
        ana.hop("steady", first)
        first.run("cat >/etc/nftables.conf && systemctl reload nftables", "root", ONLY_SSH)
        command = opening(ana, second, "firewall-cmd")
        assert ana.tries("migrate steady m2")[0]
        assert ana.runs_on("steady") == "m1"
        second.run(command)
        ana.hop("steady", second)
    finally:
        first.run("systemctl disable --now nftables", "root")
        second.run("systemctl stop firewalld", "root")


def ufw(first: Machine, second: Machine) -> None:
    """with ufw on both machines, the command of can-move opens the way"""
    ana = Cluster(first, second)
    ana.begin("steady")
    to = second if ana.runs_on("steady") == "m1" else first
    try:
        for machine in (first, second):
            machine.run("ufw allow 22,4632/tcp && ufw --force enable", "root")
        to.run(opening(ana, to, "ufw"))
        ana.hop("steady", to)
    finally:
        for machine in (first, second):
            machine.run("ufw --force reset", "root")


def rings(first: Machine, second: Machine) -> None:
    """Node.js moves there and back with its io_uring, and with a connection to itself"""
    ana = Cluster(first, second)
    ana.say(f"run --detach --name node -- node -e {shlex.quote(NODE)}")
    try:
        goes_on("node", lambda: ana.counted("node"))
        first.run(f"grep io_uring /proc/{ana.job('node')['pid']}/maps")
        for to in (second, first):
            ana.hop("node", to, "--yes")  # its listening port is a loss
    finally:
        ana.say("kill node")


def apparmor(first: Machine, second: Machine) -> None:
    """jobs run under the AppArmor profile that doctor recommends on Ubuntu, and move to a machine without it"""
    first.run("mkdir -p ubuntu/sys/kernel; echo 1 >ubuntu/sys/kernel/apparmor_restrict_unprivileged_userns")
    ask = "from omcore.common.remedies import *; print(user_namespaces(Path('ubuntu'))[1])"
    own, _then, roots = first.run(f'{FOLDER}/bin/python -c "{ask}"').partition("; then as root: ")
    first.run(own)
    first.run(roots, "root")
    first.run(f"{OMVIEW} serve --restart")
    assert "omview-1000" in (said := first.run(f"{OMVIEW} run -- cat /proc/self/attr/current")), said
    assert "a program was saved and restored" in (said := first.run(f"{OMVIEW} doctor")), said
    ana = Cluster(first, second)
    ana.begin("labelled")
    try:
        for to, label in ((second, "unconfined"), (first, "omview-1000")):
            ana.hop("labelled", to)
            said = to.run(f"cat /proc/{ana.job('labelled')['pid']}/attr/current")
            assert said.startswith(label), said
    finally:
        ana.say("kill labelled")


def power(first: Machine, second: Machine) -> None:
    """m2 loses its power: its job may be lost, a signal waits, and after the boot the job is known to be lost"""
    ana = Cluster(first, second)
    ana.begin("steady")
    if ana.runs_on("steady") != "m2":
        ana.hop("steady", second)
    second.cut()
    until("the job is doubtful", lambda: "may be lost" in ana.say("jobs"), 120)
    status, said = ana.tries("kill steady")
    assert status, said
    second.start()
    second.wait()
    second.run("~/.local/bin/omview serve --daemon")
    until("the job is lost", lambda: "rebooted" in (ana.job("steady").get("note") or ""))


def connections(first: Machine, second: Machine) -> None:
    """a job with --net home keeps its ssh connection over a move and back"""
    ana = Cluster(first, second)
    ana.say("run --detach --net home --name talks -- ssh m2 python3 steady.py")
    try:
        goes_on("talks", lambda: ana.counted("talks"))
        for to in (second, first):
            ana.hop("talks", to)
    finally:
        ana.say("kill talks")


def checkpoint(first: Machine, second: Machine) -> None:
    """m2 loses its power; its job with a checkpoint goes on by itself after the boot, each number once"""
    ana = Cluster(first, second)
    ana.say("run --detach --on m2 --checkpoint 1h --name kept -- python3 steady.py")
    goes_on("kept", lambda: ana.counted("kept"))
    ana.say("checkpoint kept")
    assert "of changes" in (said := ana.say("checkpoint kept")), said
    second.cut()
    second.start()
    second.wait()
    before = len(ana.counted("kept"))
    second.run("~/.local/bin/omview serve --daemon")
    until("it counts beyond the cut", lambda: len(ana.counted("kept")) > before)
    ana.say("kill kept")
    assert not (said := second.run("find .local/state/omview -name '*.damaged'")), said


def closed_files(first: Machine, second: Machine) -> None:
    """m2 loses its power; its job resumes unasked, and the files that it had closed are as after a plain run"""
    ana, there = Cluster(first, second), "~/.local/bin/omview"
    second.run("mkdir -p closing/plain closing/cut; touch closing/plain/hurry")
    second.run(f"cd closing/plain && sh -ec {shlex.quote(CLOSING)}")
    script = shlex.quote(f"cd closing/cut; {CLOSING}")
    second.run(f"{there} run --detach --no-tty --checkpoint 1h --name closing -- sh -ec {script}")
    until("it has begun", lambda: not second.tries("test -s closing/cut/table")[0])
    second.run(f"{there} checkpoint closing")
    rows = int(second.run("wc -l <closing/cut/table"))
    until("it works on", lambda: int(second.run("wc -l <closing/cut/table")) > rows + 12)
    second.cut()
    second.start()
    second.wait()
    second.run(f"touch closing/cut/hurry; {there} serve --daemon")
    until("it has ended", lambda: ana.job("closing").get("state") == "ended", 2 * PATIENCE_S)
    assert ana.job("closing")["status"] == 0, ana.say("logs closing")
    second.run("diff -r closing/plain closing/cut")


def restarts(machine: Machine) -> None:
    """Say so to systemd, as people do, and wait until one can log in again."""
    boot = machine.run("cat /proc/sys/kernel/random/boot_id").strip()
    machine.tries("systemctl reboot", "root")

    def has_booted() -> bool:
        machine.logins.close()
        return not machine.tries(f"! grep {boot} /proc/sys/kernel/random/boot_id", "root")[0]

    until(f"{machine.name} is up again", has_booted, BOOT_S)
    machine.wait()


def restart(first: Machine, second: Machine) -> None:
    """an ordinary user's job leaves m1 as that restarts, and undrain brings it back"""
    ana = Cluster(first, second)
    ana.begin("leaves")
    restarts(first)
    ana.say("serve --daemon")
    until("it runs on m2", lambda: ana.runs_on("leaves") == "m2", 60)
    last = json.loads(ana.say("drain m1 --last --json"))
    assert "leaves" in str(last), last
    ana.say("undrain m1")
    until("it is back", lambda: ana.runs_on("leaves") == "m1", 60)
    goes_on("leaves", lambda: ana.counted("leaves"))
    ana.say("kill leaves")


SCENES = (
    joins,
    doctor,
    clocks,
    logout,
    suspend,
    spreads,
    firewall,
    ufw,
    rings,
    restart,
    power,
    connections,
    checkpoint,
    closed_files,
    boots,
    apparmor,
)
