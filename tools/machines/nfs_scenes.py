"""What two whole machines must be able to do for bea, whose home and data are on NFS.  m1 is the server too."""

from __future__ import annotations

import shlex
import time
from pathlib import Path

from tools.machines import clock, conda
from tools.machines.file_scenes import SIMULATE
from tools.machines.installed import FOLDER, PROGRAM
from tools.machines.qemu import Machine
from tools.machines.scenes import Cluster, goes_on, until

JOBS = Path(__file__).with_name("nfs_jobs.py")
WAYS = ("pipe", "socket", "semaphore", "output")
ACCOUNT = "id bea || useradd --no-log-init --uid 250001 --home /nfs/home/bea --shell /bin/bash bea"
SERVE = """set -e
mkdir -p /srv/{3,4.2,own,auto,home/bea/.local/share/omview}
cp -a /home/ana/.ssh /srv/home/bea; cp -a /opt/supplies/criu /srv/home/bea/.local/share/omview
chown -R bea: /srv/{3,4.2,own,auto,home/bea}; echo late >/srv/auto/file
printf '/srv/%s 10.99.0.0/24(rw,sync,root_squash,no_subtree_check)\\n' 3 4.2 own auto home >/etc/exports
systemctl start nfs-server; exportfs -r; echo Y >/proc/fs/nfsd/v4_end_grace || true
"""
# An emulated move can outlast the usual minute for which a client trusts its cache.
MOUNT = """set -e
mkdir -p /nfs/{3,4.2,home}; mountpoint -q /nfs/home || mount m1:/srv/home /nfs/home
for v in 3 4.2; do mountpoint -q /nfs/$v || mount -o vers=$v,actimeo=900,nosharecache m1:/srv/$v /nfs/$v; done
echo '/auto /etc/auto.lab' >/etc/auto.master; echo 'data m1:/srv/auto' >/etc/auto.lab; systemctl restart autofs
loginctl enable-linger bea
mkdir -p /srv/own; [ $(uname -n) = m1 ] || mountpoint -q /srv/own || mount -o actimeo=900,nosharecache {m1:,}/srv/own
"""
STALL = """nft 'add table inet stall; add chain inet stall in { type filter hook input priority 0; }'
nft add rule inet stall in tcp dport 2049 drop"""
STALL_S = 90.0
SWEEP = 30
REQUESTS = """
from omcore.common.paths import find_paths
from omcore.files.service.control import NodeView, ViewTask
views = (NodeView(ViewTask(str(place), "", 0, b"")) for place in find_paths().runtime.glob("view-*"))
print([view.counts().requests for view in views])
"""
WRITERS = """
lines() { n=0; until [ -e /tmp/enough$$ ]; do eval "echo $1 $2"; n=$((n + 1)); sleep 2; done; echo $n >$1; }
exec 3>>log
lines open '>&3' & open=$!
(exec 3>&-; lines closed '>>log') & closed=$!
exec 4>lock; flock 4; echo ready $$ $open $closed; wait
[ $(wc -l <log) = $(($(cat open) + $(cat closed))) ] && ! flock -n lock true && echo right || echo Error
"""
APPENDS = """
for n in $(seq 100); do echo away >>log; done
echo one >>other; mv other renamed; echo two >>other; sed -i s/two/three/ other; echo four >>other
echo five >>gone; rm gone; echo six >>gone
cat renamed other gone; uname -n
"""
APPENDS_AT_HOME = "until [ -e enough ]; do echo home >>log; echo >>count; sleep 0.05; done"


class Work(Cluster):
    """bea's commands in a new directory on one version of NFS, or on m1's "own" disk; its name is that of her job."""

    def __init__(self, first: Machine, second: Machine, version: str) -> None:
        self.name = f"job{time.time_ns() // 10**6 % 10**8}"
        self.at_server = f"/srv/{version}/{self.name}"
        self.place = self.at_server if version == "own" else f"/nfs/{version}/{self.name}"
        second.tries(f"test -e {self.place}; test -e {self.place}", "bea")  # its cache now says that there is none
        first.run(f"mkdir {self.place}", "bea")
        super().__init__(first, second, f"cd {self.place} && {PROGRAM}", "bea")

    def start(self, program: str, options: str = "") -> str:
        """Start a program of `nfs_jobs.py`; returns its first words."""
        self.say(f"run --detach --name {self.name} {options} -- python3 -S {FOLDER}/{JOBS.name} {program}")
        return self.hear("ready")

    def hear(self, word: str) -> str:
        """Wait until the job has printed this; returns all that it has."""
        said = ""

        def over() -> bool:
            nonlocal said
            said = self.tries(f"logs {self.name}")[1]
            return word in said.split() or "Error" in said

        until(f"the job says {word}", over)
        assert word in said.split(), said
        return said

    def names(self) -> list[str]:
        """What the server has in the directory."""
        return self.first.run(f"ls -A {self.at_server}", "root").split()


def nfs(first: Machine, second: Machine) -> None:
    """with one home on NFS, a service affects only its own host, a job sees no keys, and doctor names the shares"""
    for machine in (first, second):
        machine.run(ACCOUNT, "root")
        machine.run(f"cat >{FOLDER}/{JOBS.name}", "root", JOBS.read_text())
        machine.run(SERVE * (machine is first) + MOUNT, "root")
    bea = Cluster(first, second, PROGRAM, "bea")
    starts = "systemctl --user daemon-reload; systemctl --user restart omview; systemctl --user is-active omview"
    bea.say("service install", second)
    assert first.tries(starts, "bea")[0]
    bea.say("service install")
    bea.say("service remove", second)
    assert second.tries(starts, "bea")[0]
    first.run(f"{starts} && systemctl --user is-enabled omview", "bea")
    bea.say("service install", second)
    second.run(f"{PROGRAM} join -", "bea", bea.say("invite").split()[-1])
    _until_both_are_up(bea)
    keys = "find .local/state/omview -name node.key"
    assert len(first.run(keys, "bea").split()) == 2
    assert not (said := bea.say(f"run -- sh -c '{keys} 2>/dev/null; true'")), said
    said = bea.tries("doctor")[1]
    shared = said.partition("m2: ")[2].partition("\n")[0].partition("; not ")[0]
    assert [place in shared for place in ("/nfs/home", "/srv/own", "/srv/home")] == [True, False, False], said


def unserved(first: Machine, second: Machine) -> None:
    """a sweep in a conda environment on NFS asks nothing of its home's file server"""
    bea = Work(first, second, "4.2")
    first.run(f"mv {conda.SUPPLIED} {bea.at_server}/sim", "root")
    # Python looks at the path for which its environment was made, and that would be one of home's places.
    first.run(f"sed -i s,{conda.PREFIX},{bea.place}/sim,g {bea.at_server}/sim/lib/python*/site-packages/*.pth", "root")
    first.run(f"cd {bea.place}; cat >simulate.py; echo FACTOR = 1 >model.py", "bea", SIMULATE)
    first.run(f"cd {bea.place}; seq -f 'sim/bin/python simulate.py %g' {SWEEP} >runs", "bea")
    bea.say("run --detach --on m2 --name keeps -- sleep inf")  # a view ends with its last job, and its counts too
    try:
        bea.say("run --on m2 -- true")  # a new view asks home for the mounts of its first two pods
        before = second.run(f"{FOLDER}/bin/python", "bea", REQUESTS)
        bea.say(f"run -d --name {bea.name} --only m2 --each runs")
        bea.say(f"wait {bea.name}")
        assert (after := second.run(f"{FOLDER}/bin/python", "bea", REQUESTS)) == before, (before, after)
    finally:
        bea.say("kill keeps")
    print(f"      requests of the views, all before the sweep: {before.strip()}", flush=True)
    assert first.run(f"cat {bea.at_server}/result*", "root").split().count("m2") == SWEEP


def names(first: Machine, second: Machine) -> None:
    """NFS 3 and 4.2: back home a job sees the names that it changed elsewhere, and checkpoints leave nothing behind"""
    for version in ("4.2", "3"):
        bea = Work(first, second, version)
        bea.start("whole", "--checkpoint 1h")
        bea.say(f"checkpoint {bea.name}")
        bea.say(f"migrate {bea.name} m2")
        bea.hear("changed")
        bea.say(f"migrate {bea.name} m1")
        bea.hear("right")
        assert (found := bea.names()) == ["build", "mapped"], found


def results(first: Machine, second: Machine) -> None:
    """NFS 3 and 4.2: a parent sees the files of its part at once, and make those of a recipe that ran on m2"""
    for version in ("4.2", "3"):
        bea = Work(first, second, version)
        bea.say(f"migrate {bea.name}/{bea.start('parent').split()[-1]} m2")
        bea.hear("right")
        rules = f"all: lib/made\n\tcat $<\nlib/made:\n\t{PROGRAM} run --on m2 -- sh -c 'uname -n >$@'\n"
        said = first.run(f"cd {bea.place}; mkdir lib; cat >Makefile; ls lib/made; make -s </dev/null", "bea", rules)
        assert said == "m2\n", said


def messages(first: Machine, second: Machine) -> None:
    """NFS 3 and 4.2: a job and its worker see each other's files as soon as they get each other's messages"""
    for version, way in (*(("4.2", way) for way in WAYS), ("3", "pipe")):
        bea = Work(first, second, version)
        command = f"python3 -S {FOLDER}/{JOBS.name} talks {way}"
        bea.say(f"run --detach --name {bea.name} -- {command}")
        bea.say(f"migrate --yes {bea.name}/{bea.hear('ready').split()[-1]} m2")
        bea.hear("right")


def writers(first: Machine, second: Machine) -> None:
    """NFS 3 and 4.2: children that append to their job's log leave it, and lose no line"""
    for version in ("4.2", "3"):
        bea = Work(first, second, version)
        bea.say(f"run --detach --name {bea.name} -- sh -c {shlex.quote(WRITERS)}")
        shell, *children = bea.hear("ready").split()[1:]
        for child in children:
            bea.say(f"migrate {bea.name}/{child} m2")
        first.run(f"sleep 20; touch /tmp/enough{shell}", "bea")
        bea.hear("right")


def appends(first: Machine, second: Machine) -> None:
    """NFS 3 and 4.2: a script on m2 and a program at home append to one log, and no line is lost"""
    for version in ("4.2", "3"):
        bea = Work(first, second, version)
        first.run(f"cd {bea.place}; cat >script", "bea", APPENDS)
        both = f"cd {bea.place}; {APPENDS_AT_HOME} & {PROGRAM} run --on m2 -- sh -e script; touch enough; wait"
        said = first.run(both, "bea").split()
        assert said == ["one", "three", "four", "six", "m2"], said
        rows = first.run(f"cat {bea.at_server}/log", "root").split()
        at_home = int(first.run(f"wc -l <{bea.at_server}/count", "root"))
        assert (rows.count("away"), rows.count("home"), len(rows)) == (100, at_home, 100 + at_home), rows


def unlinked(first: Machine, second: Machine) -> None:
    """NFS 3: files that were deleted while in use outlast the move of a job or a part, and an adoption"""
    for way in ("job", "part", "adoption"):
        bea = Work(first, second, "3")
        command = f"python3 -S {FOLDER}/{JOBS.name} holder"
        if way == "adoption":
            moving = first.run(f"cd {bea.place}; setsid {command} </dev/null &>/dev/null & echo $!", "bea").strip()
        else:
            bea.say(f"run --detach --name {bea.name} -- {command}")
            child = bea.hear("ready").split()[-1]
            moving = f"{bea.name}/{child}" if way == "part" else bea.name
        _moves_with_deleted_files(bea, moving)


def _moves_with_deleted_files(bea: Work, moving: str) -> None:
    def both_are_kept() -> bool:
        return [name[:4] for name in bea.names()] == [".nfs"] * 2

    until("both are deleted", both_are_kept)
    old = set(bea.names())
    bea.say(f"migrate {moving} m2")
    until("m1 has removed its names of them", lambda: old.isdisjoint(bea.names()))
    assert both_are_kept(), bea.names()
    bea.second.run(f"touch {bea.place}/end", "bea")
    until("it has ended and left nothing", lambda: bea.names() == ["right"])


def deleted(first: Machine, second: Machine) -> None:
    """a job resumes from its checkpoint with a file that was deleted on NFS, and has been closed since"""
    bea = Work(first, second, "4.2")
    bea.start("restarted", "--checkpoint 1h --on m2")
    bea.say(f"checkpoint {bea.name}")
    first.run(f"touch {bea.place}/close", "bea")
    bea.hear("closed")
    assert (found := bea.names()) == ["close"], found
    _restore_on_first(bea, "close")


def _restore_on_first(bea: Work, awaited: str) -> None:
    """The file `awaited` is removed meanwhile, because omview would ask whether the job has made it."""
    first, second = bea.first, bea.second
    second.cut()
    first.run(f"rm {bea.place}/{awaited}", "bea")
    try:
        until("the job is doubtful", lambda: "may be lost" in bea.say("jobs"))
        bea.say(f"restore {bea.name} --yes")
        first.run(f"cd {bea.place}; touch {awaited} end", "bea")
        bea.hear("right")
    finally:
        second.start()
        second.wait()
        second.run(MOUNT, "root")
        bea.say("service install", second)
        _until_both_are_up(bea)


def _until_both_are_up(bea: Cluster) -> None:
    until("both hear each other", lambda: bea.say("nodes --json").count('"up"') == 2)


def automount(first: Machine, second: Machine) -> None:
    """a job opens a share that the automounter mounts for it, moves with that file open, and opens another there"""
    bea = Work(first, second, "4.2")
    script = "exec 3</auto/data/file; echo ready; until [ $(uname -n) = m2 ]; do sleep 1; done; cmp - /auto/data/* <&3"
    bea.say(f"run --detach --name {bea.name} -- sh -c '{script} && echo right || echo Error'")
    bea.hear("ready")
    bea.say(f"migrate {bea.name} m2")
    bea.hear("right")


def server(first: Machine, second: Machine) -> None:
    """m1 uses as a local disk what it serves to m2: a part's files show at once, and checkpoints are good on both"""
    bea = Work(first, second, "own")
    bea.say(f"migrate {bea.name}/{bea.start('parent', '--on m2').split()[-1]} m1")
    bea.hear("right")
    bea = Work(first, second, "own")
    bea.start("appends", "--checkpoint 1h")
    assert "kept on m1, m2" in (said := bea.say(f"checkpoint {bea.name}")), said
    bea.say(f"migrate {bea.name} m2")
    bea.say(f"checkpoint {bea.name}")
    first.run(f"touch {bea.place}/write", "bea")
    bea.hear("written")
    _restore_on_first(bea, "write")


def stall(first: Machine, second: Machine) -> None:
    """the server is silent for 90 s: both engines answer, neither is called lost, and a job's output is whole"""
    outlast_stall(Cluster(first, second, PROGRAM, "bea"), "bea")


def outlast_stall(user: Cluster, name: str) -> None:
    """Stall the server under a job.  Root asks for the user meanwhile, because a login would wait for the home."""
    env = f"HOME=/none XDG_RUNTIME_DIR=/run/user/$(id -u {name})"
    ask = f"cd /; timeout 60 setpriv --reuid {name} env {env} {PROGRAM} nodes --json"
    user.say("run --detach --on m2 --name stalled -- bash -c 'cd /; while sleep 1; do echo $((++n)); done'")
    goes_on("it", lambda: user.counted("stalled"))
    user.first.run(STALL, "root")
    try:
        last = clock.monotonic() + STALL_S
        while clock.monotonic() < last:
            for machine in (user.first, user.second):
                assert '"lost"' not in (said := machine.run(ask, "root")), said
            time.sleep(5 * clock.SLOWER)  # a lost node would stay so until the stall ends
    finally:
        user.first.run("nft delete table inet stall", "root")
    until("its output comes", lambda: str(int(STALL_S)) in user.tries("logs stalled")[1].split())
    user.hop("stalled", user.first)
    user.say("kill stalled")


SCENES = (nfs, unserved, names, results, messages, writers, appends, automount, stall, unlinked, deleted, server)
