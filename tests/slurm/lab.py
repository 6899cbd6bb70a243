"""A real Slurm from Debian's packages on the hosts of a lab, set up like a strict site.  ana has a shared home.

Where the machine has control groups of version 1, they track each job and limit its memory, and it has a /tmp of its
own.  Elsewhere, or with `strict=False`, Slurm finds a job's processes by their parents.
"""

import os
import shlex
import shutil
import stat
import subprocess
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from omcore.common.paths import find_paths
from omcore.setup import lab
from tests.support import covering
from tests.support.slurmkit import path_without_slurm
from tests.support.systemkit import GROUP, PASSWD
from tests.support.waiting import wait_for
from tools.bench.lab import Hosts

NODES = ("node1", "node2", "node3")
CONTROLLERS = ("freezer", "memory")
CAN_BE_STRICT = all(Path(f"/sys/fs/cgroup/{one}/tasks").exists() for one in CONTROLLERS)
CAN_RUN = os.geteuid() == 0 and all(shutil.which(one, path="/usr/sbin") for one in ("slurmctld", "slurmd", "munged"))
HOME = "/srv/ana"

_CONF = """
ClusterName=lab
SlurmctldHost=node1(10.77.0.1)
SlurmUser=root
AuthInfo=cred_expire=10
MailProg=/bin/true
MpiDefault=none
JobCompType=jobcomp/filetxt
JobCompLoc=/srv/completed
StateSaveLocation=/run/slurmctld
SlurmdSpoolDir=/run/slurmd
SlurmctldLogFile=/srv/slurmctld.log
SlurmdLogFile=/srv/%n.log
SlurmdParameters=config_overrides
SchedulerParameters=sched_interval=2,batch_sched_delay=0,bf_interval=2
MessageTimeout=60
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
DefMemPerCPU=512
ReturnToService=2
KillWait=30
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
TaskProlog=/etc/slurm/task-prolog
Epilog=/etc/slurm/epilog
NodeName=node[1-3] NodeAddr=10.77.0.[1-3] CPUs=2 RealMemory=2048
PartitionName=main Nodes=ALL Default=YES PriorityTier=1
PartitionName=urgent Nodes=ALL PriorityTier=2 PreemptMode=OFF
"""
_STRICT = """
ProctrackType=proctrack/cgroup
TaskPlugin=task/cgroup
PrologFlags=Contain
JobContainerType=job_container/tmpfs
"""
_FILES = {
    "cgroup.conf": "CgroupPlugin=cgroup/v1\nConstrainRAMSpace=yes\n",
    "job_container.conf": "AutoBasePath=true\nBasePath=/mnt/containers\n",
    "task-prolog": "#!/bin/sh\nmkdir -p /mnt/job.$SLURM_JOB_ID; echo export TMPDIR=/mnt/job.$SLURM_JOB_ID\n",
    "epilog": "#!/bin/sh\n/bin/rm -rf /mnt/job.$SLURM_JOB_ID\n",
    "passwd": PASSWD,
    "group": GROUP,
}
_HOST = """
{shared}
umask 022; export PATH=/usr/sbin:/usr/bin:/sbin:/bin
for place in /var/tmp /mnt; do mkdir -pm1777 /srv/$HOSTNAME$place; mount --bind /srv/$HOSTNAME$place $place; done
{accounts}
cp /srv/etc/* /etc/slurm; rm -f /etc/resolv.conf /etc/machine-id; echo $HOSTNAME | md5sum | cut -c-32 >/etc/machine-id
(echo 127.0.0.1 localhost; for n in 1 2 3; do echo 10.77.0.$n node$n; done) >/etc/hosts
for group in {groups}; do mkdir $group/$HOSTNAME; echo $$ >$group/$HOSTNAME/cgroup.procs; done
exec unshare --cgroup sh -ec '
[ -z "$*" ] || mount -t tmpfs -o mode=755 none /sys/fs/cgroup
for one; do mkdir /sys/fs/cgroup/$one; mount -t cgroup -o $one none /sys/fs/cgroup/$one; done
mkdir -p /run/munge /run/slurmd /run/slurmctld
munged --force --key-file=/srv/munge.key --log-file=/run/munged.log --seed-file=/run/munged.seed --origin=127.0.0.1
[ $HOSTNAME != node1 ] || slurmctld
touch /srv/$HOSTNAME/up; exec slurmd -D' - {controllers}
"""


class Site:
    def __init__(self, hosts, disk):
        self.hosts, self.disk = hosts, disk

    def path(self, inside):
        """How the test reaches a file in ana's home."""
        return self.disk / Path(inside).relative_to("/srv")

    def root(self, script, node="node1"):
        return self._run(node, "sh", "-ec", script)

    def ana(self, script, cwd=HOME, node="node1", status=0):
        """Return all that a script prints."""
        criu = os.environ.get("OMVIEW_CRIU") or (find_paths().criu if find_paths().criu.is_dir() else "")
        env = [f"PATH={Path(sys.executable).parent}:/usr/bin:/bin", f"HOME={HOME}", f"OMVIEW_CRIU={criu}"]
        become = ["setpriv", "--reuid=ana", "--regid=ana", "--init-groups", "env", "-i", "-C", cwd, "LANG=C.UTF-8"]
        return self._run(node, *become, *env, "sh", "-ec", script, status=status)

    def _run(self, node, *words, status=0):
        enter = ["nsenter", "--target", str(self.hosts.status.host(node).pid), "-m", "-u", "-i", "-n", "-p"]
        done = subprocess.run([*enter, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
        assert done.returncode == status, f"{words[-1]}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr


@contextmanager
def slurm_site(name, strict=CAN_BE_STRICT):
    with ExitStack() as stack:
        disk = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="omview-slurm-", dir="/var/cache")))
        _furnish(disk, strict)
        controllers = CONTROLLERS if strict else ()
        groups = [stack.enter_context(_control_group(one, name)) for one in controllers]
        closed = {
            next((above for above in reversed(place.parents) if not above.stat().st_mode & stat.S_IXOTH), None)
            for place in covering.needed()
        }
        script = "".join(f"{covering.cover(above)}\n" for above in closed if above) + _HOST.format(
            shared=covering.cover("/srv", f"--bind {disk}"),
            accounts=covering.accounts("/srv/etc"),
            groups=shlex.join(map(str, groups)),
            controllers=" ".join(controllers),
        )
        site = Site(Hosts(name, lab.up(name, len(NODES), engine_command=("sh", "-ec", script))), disk)
        stack.callback(lab.down, name)
        _renew_namespace_ids()
        wait_for(lambda: all((disk / node / "up").exists() for node in NODES), 120)
        site.root(f"install -d -o ana -g ana {HOME}")
        wait_for(lambda: site.root("sinfo -h -p main -o '%t %D' || :").strip() == "idle 3", 120)
        yield site


@contextmanager
def side_by_side(name):
    """A site, and two shells of ana: one with the real Slurm and one with ours.  Both use only node1."""
    with slurm_site(name, strict=False) as site:
        site.root("scontrol create PartitionName=omview Nodes=node1 Default=YES MaxTime=INFINITE")
        path = path_without_slurm(site.disk, "/usr/bin").replace(str(site.disk), "/srv")
        site.ana("mkdir real ours")

        def real(script):
            script = f'export SINFO_PARTITION=omview; sacct() {{ command sacct --completion "$@"; }}\n{script}'
            return site.ana(script, f"{HOME}/real")

        def ours(script):
            return site.ana(f"PATH={HOME}/bin:${{PATH%%:*}}:{path}\n{script}", f"{HOME}/ours")

        ours(f"omview slurm install {HOME}/bin")
        yield site, real, ours


def _renew_namespace_ids():
    """Make each new namespace count as younger than the hosts', or Slurm cannot mount that of a job.

    Linux 6.18 compares their IDs for that, but hands them to each processor in batches of 4,096.
    """
    burn = "import ctypes; [ctypes.CDLL(None).unshare(0x04000000) for _ in range(4200)]"
    for cpu in os.sched_getaffinity(0):
        subprocess.run(["taskset", "-c", str(cpu), sys.executable, "-c", burn], check=True)


def _furnish(disk, strict):
    (disk / "etc").mkdir()
    disk.chmod(0o755)
    conf = _CONF + (_STRICT if strict else "ProctrackType=proctrack/linuxproc\nTaskPlugin=task/none\n")
    for name, text in {**_FILES, "slurm.conf": conf}.items():
        (disk / "etc" / name).write_text(text)
        (disk / "etc" / name).chmod(0o755)
    (disk / "munge.key").touch(0o600)
    (disk / "munge.key").write_bytes(os.urandom(128))


@contextmanager
def _control_group(controller, name):
    """Below our own, so that all limits above it hold."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = next(path for _, which, path in rows if which == controller)
    (group := Path(f"/sys/fs/cgroup/{controller}{own}") / f"omtest-{name}").mkdir()
    try:
        yield group
    finally:
        remove = ["find", group, "-depth", "-type", "d", "-exec", "rmdir", "{}", "+"]
        wait_for(lambda: subprocess.run(remove, capture_output=True, check=False).returncode == 0)
