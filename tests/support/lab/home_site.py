"""A lab whose node1 is the home of jobs on other nodes, and can stall, go off and boot."""

import json
import os
import signal
from contextlib import contextmanager, suppress

from omcore.host.linux.proc import tree
from omcore.setup import lab
from tests.support.lab.cluster import OMVIEW, counted
from tests.support.waiting import wait_for

STATE = "/run/omview-lab/state/omview/*"
BOOT = "/proc/sys/kernel/random/boot_id"
WRITER = "exec 3>>$0; n=0; while ! test -e $0.stop; do echo $n >&3; n=$((n+1)); sleep 0.05; done"


class Site:
    def __init__(self, cluster, disk):
        self.cluster, self.disk = cluster, disk

    def sh(self, script, node="node1"):
        done = self.cluster.on(node, "sh", "-ec", f"cd {self.disk}; {script}")
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def refusal(self, words, node="node1"):
        return " ".join(self.sh(f"! omview {words} 2>&1", node).split())

    def away(self, name, script=WRITER, options=""):
        self.sh(f"omview run -d --name {name} --files home {options} -- sh -c '{script}' {name}")
        wait_for(lambda: self.sh(f"cat {name} || true"))
        self.cluster.migrate(name, "node2")

    def task(self, name, script):
        (self.cluster.shared / name).write_text(f"sh -c '{script}' {name}\n")
        self.sh(f"omview run -d --name {name} --files home --only node2 --each {self.cluster.shared / name}")
        wait_for(lambda: self.sh(f"cat {name} || true"))

    def writes(self, name):
        before = self.sh(f"cat {name}")
        wait_for(lambda: self.sh(f"cat {name}") != before)

    def finishes(self, name):
        self.writes(name)
        self.sh(f"touch {name}.stop; omview wait {name}")
        counted(self.sh(f"cat {name}").encode(), 1)

    def pids(self, name, node):
        return self.sh(f"pgrep -x --ns $$ --nslist net {name} || true", node).split()

    def signal(self, how, name, node):
        self.sh(f"kill -{how} {' '.join(self.pids(name, node))}", node)

    def granted(self):
        """The names of the jobs that have a grant, once for each."""
        names = {job["id"]: name for name, job in self.cluster.jobs().items()}
        grants = json.loads(self.sh(f"cat {STATE}/file-server/server.json"))["grants"]
        return sorted(names.get(grant["job"], "?") for grant in grants.values())

    def switch_off(self, node):
        self.cluster.doors.pop(node).close()
        (self.cluster.shared / f"door-{self.cluster.name}-{node}").unlink(missing_ok=True)
        assert os.spawnv(os.P_WAIT, OMVIEW[0], [*OMVIEW, "lab", "off", "--name", self.cluster.name, node]) == 0

    def boot(self, node):
        """The hosts of a lab share a kernel, so this one gets another boot id.  To take it back would be a boot too."""
        self.sh(f"cat /proc/sys/kernel/random/uuid >boot; mount --bind boot {BOOT}", node)
        self.cluster.restart(node)

    @contextmanager
    def paused(self, node):
        def send(number):
            for pid in tree(lab.status(self.cluster.name).host(node).pid)[1:]:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

        send(signal.SIGSTOP), send(signal.SIGSTOP)  # again, for what has just been forked
        try:
            yield
        finally:
            send(signal.SIGCONT)
