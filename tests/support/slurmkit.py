"""A user in a lab who has installed omview's commands for Slurm, on a machine that may also have the real ones."""

import itertools
import os
import shlex
import subprocess
from pathlib import Path

from omview.own_slurm import COMMANDS
from tests.support.lab.cluster import OMVIEW, Cluster
from tests.support.waiting import wait_for

SECONDS = 120
_numbers = itertools.count()


def path_without_slurm(place, path=None):
    """A PATH on which each directory with Slurm's commands is replaced by one in `place` with links to all else."""
    folders = []
    for folder in (path or os.environ["PATH"]).split(":"):
        if any(os.path.exists(f"{folder}/{name}") for name in COMMANDS):
            others = Path(place, "no-slurm", os.path.realpath(folder).replace("/", "-"))
            if not others.exists():
                others.mkdir(parents=True)
                for name in set(os.listdir(folder)) - set(COMMANDS):
                    (others / name).symlink_to(f"{folder}/{name}")
            folder = str(others)
        folders.append(folder)
    return ":".join(folders)


def install(lab: Cluster):
    """Install the commands in the lab's shared directory, and return the PATH that has them."""
    path = path_without_slurm(lab.shared, lab.on("node1", "printenv", "PATH").stdout.strip())
    done = lab.on("node1", "env", f"PATH={path}", "omview", "slurm", "install", str(lab.shared / "slurm"))
    assert done.returncode == 0, done.stderr
    return f"{lab.shared}/slurm:{path}"


class Desk:
    """A shell on node1, in a new directory that all nodes see."""

    def __init__(self, lab: Cluster, path):
        self.lab, self.dir = lab, lab.shared / f"desk-{next(_numbers)}"
        self.dir.mkdir()
        self._before = f"cd {self.dir}; export PATH={shlex.quote(path)} USER=${{USER:-$(id -un)}}; set -e"

    def __call__(self, script, status=0):
        """Return what a script prints, without the last line break."""
        done = self.lab.on("node1", "bash", "-c", f"{self._before}\n{script}", timeout=SECONDS)
        assert status in (None, done.returncode), f"{script}: {done.returncode}\n{done.stdout}{done.stderr}"
        return (done.stdout + done.stderr).removesuffix("\n")

    def start(self, script):
        """Start a script whose output goes to the file `log`."""
        words = self.lab.words("node1", "bash", "-c", f"{self._before}\nexec >log 2>&1\n{script}")
        return subprocess.Popen(words, stdin=subprocess.DEVNULL)

    def write(self, name, text):
        (self.dir / name).write_text(text)
        (self.dir / name).chmod(0o755)

    def read(self, pattern):
        return "".join(path.read_text() for path in sorted(self.dir.glob(pattern)))

    def until(self, true, seconds=SECONDS):
        """Return the first true result of a function."""
        return wait_for(true, seconds, lambda: f"{self('sacct; omview jobs', None)}\n{self.read('log')[-4000:]}")

    def state(self, job):
        return self(f"sacct -nP -o state -j {job}")

    def becomes(self, job, *states, seconds=SECONDS):
        """Wait until the tasks of a job have these states."""
        self.until(lambda: self.state(job).split() == list(states), seconds)

    def move(self, job):
        """Move a running job to another node, as the guide says; return the old node and the new one."""
        old = self(f"squeue -h -j {job} -o %N")
        new = "node2" if old == "node3" else "node3"
        self(f"omview migrate $(squeue -h -j {job} -o %Y) {new}")
        self.until(lambda: self(f"squeue -h -j {job} -o %N") == new)
        return old, new

    def power_off(self, node):
        subprocess.run([*OMVIEW, "lab", "off", "--name", self.lab.name, node], check=True)

    def tidy(self):
        self("scancel --me --signal KILL")
        self.until(lambda: not self("squeue -h"))
