"""An update replaces omview's files under running engines of a release, which are restarted only later."""

import os
import shlex
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import msgspec
import pytest

from omcore.adoption.steps import stand
from omcore.errors import RESTART_SYSTEM_ENGINE, Refused
from omcore.forwarding import fuse
from omcore.preflight.steps import Look
from tests.released.unpack import LATEST, ROOT, THIRD, unpack
from tests.support.lab.all_users import shared_lab
from tests.support.userkit import OPEN_FUSE
from tools.bench.lab import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can start engines for all users"),
]

NODES = ("node1", "node2")
ANSWERS = """
import os
for count, _ in enumerate(open(0), 1):
    print(count, os.uname().nodename, os.getpid(), flush=True)
"""
PROGRAM = shlex.join(("/usr/bin/python3", "-c", ANSWERS))
WITH_CHILD = shlex.join(("sh", "-c", f"{PROGRAM}; true"))
WITH_WORKER = shlex.join(
    ("/usr/bin/python3", "-c", f"import multiprocessing; multiprocessing.Pool(1).apply(exec, [{ANSWERS!r}, {{}}])")
)


class Program:
    """A running program that counts the lines that it is given, and says where it runs."""

    def __init__(self, process):
        self.process = process
        self.count = 0
        self.runs_on("node1")

    def runs_on(self, node):
        self.count += 1
        print(file=self.process.stdin, flush=True)
        count, where, self.pid = self.process.stdout.readline().split()
        assert (int(count), where) == (self.count, node)


class Installation:
    """Two nodes whose engines and commands all come from one directory, and the jobs of a user there."""

    def __init__(self, lab, commit, place, command, owner, stack):
        self.lab = lab
        self.commit = commit
        self.place = place
        self.command = shlex.join(command)
        self.owner = owner
        self.stack = stack
        self.jobs = {}

    def omview(self, words, user="ana", **how):
        return self.lab.type(user, f"{self.command} {words}", **how)

    def start(self, command):
        words = self.lab.words("ana", f"exec {command}")
        process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        return Program(self.stack.enter_context(process))

    def run(self, name, program, options=""):
        self.jobs[name] = self.start(f"{self.command} run --name {name} {options} -- {program}")

    def move(self, name, *nodes, options=""):
        for node in nodes:
            self.omview(f"migrate {options} {name} {'home' if node == 'node1' else node}")
            self.jobs[name].runs_on(node)

    def move_part(self, name):
        self.omview(f"migrate {name}/{self.jobs[name].pid} node2")
        self.jobs[name].runs_on("node2")

    def update(self):
        (packages,) = self.place.glob("lib/*/site-packages")
        for name in ("omcore", "omview"):
            shutil.rmtree(packages / name)
            shutil.copytree(ROOT / name, packages / name)
        assert f"{self.commit} still runs" in self.omview("nodes")

    def restart(self):
        for number, node in enumerate(NODES, 1):
            known = self.lab.engine(number).environ()
            kept = [f"{name}={known[name]}" for name in ("OMVIEW_CRIU", "CONFIGURATION_DIRECTORY") if name in known]
            self.lab.type(self.owner or "root", f"env {shlex.join(kept)} {self.command} serve --restart", node)
        for node in NODES:
            wait_for(lambda node=node: self.omview("nodes --json", node=node).count('"up"') == 2, 60)
            assert "still runs" not in self.omview("nodes", node=node)

    def finish(self):
        for job in self.jobs.values():
            assert job.process.communicate(timeout=60)[0] == ""
            assert job.process.returncode == 0


@pytest.fixture(params=[THIRD, LATEST])
def commit(request):
    return request.param


@pytest.fixture
def installed(commit, owner):
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/opt")))  # all hosts and users see it
        place.chmod(0o755)
        command = unpack(commit, place) or pytest.skip("it takes the history of git")
        with shared_lab(f"update{os.getpid()}", python=command[0], owner=owner, same_groups=True) as lab:
            yield Installation(lab, commit, place, command, owner, stack)


@pytest.mark.parametrize("owner", ["ana", ""], ids=["own engines", "engines for all"])
def test_old_and_new_jobs_move_before_and_after_the_restart(installed):
    families = {"script": WITH_CHILD}
    if fuse.may_mount():
        families["pool"] = WITH_WORKER
        for node in NODES:
            installed.lab.type("root", OPEN_FUSE, node)
    for name, program in {"job": PROGRAM, "unmoved": PROGRAM, **families}.items():
        installed.run(f"old-{name}", program)

    installed.update()
    for name, program in {"job": PROGRAM, **families}.items():
        installed.run(f"new-{name}", program)
    parted = [f"{age}-{name}" for age in ("old", "new") for name in families]
    for name in ("old-job", "new-job"):
        installed.move(name, "node2", "node1")
    # That engine's fork server is older than the update, and cannot load today's code for workers.
    refused = [name for name in parted if "pool" in name and installed.commit == LATEST and not installed.owner]
    for name in parted:
        if name in refused:
            assert "unharmed" in installed.omview(f"migrate {name}/{installed.jobs[name].pid} node2", fails=True)
            installed.jobs[name].runs_on("node1")
        else:
            installed.move_part(name)

    installed.restart()
    for name in refused:
        installed.move_part(name)
    for name in ("old-job", "old-unmoved", "new-job"):
        installed.move(name, "node2", "node1")
    for name in parted:
        installed.move(name, "node1")
    installed.finish()


@pytest.mark.parametrize("owner", ["ana", ""], ids=["own engines", "engines for all"])
def test_helpers_that_an_earlier_move_has_started_keep_working(installed):
    installed.run("guest", PROGRAM)
    installed.move("guest", "node2")
    installed.update()
    installed.run("new", PROGRAM, "--checkpoint 1h" if installed.owner else "")
    installed.move("guest", "node1", "node2")
    installed.move("new", "node2", "node1", options="--files ship")
    if installed.owner:
        installed.omview("checkpoint new")
    installed.finish()


@pytest.mark.parametrize("commit", [THIRD])  # its engine knows files and questions that are gone
@pytest.mark.parametrize("owner", [""], ids=["engines for all"])
def test_adoption_and_checkpoints_ask_for_the_restart(installed):
    installed.update()
    plain = installed.start(PROGRAM)
    installed.run("protected", PROGRAM, "--checkpoint 1h")
    for words in (f"migrate {plain.pid} node2", "checkpoint protected"):
        assert RESTART_SYSTEM_ENGINE in " ".join(installed.omview(words, fails=True).split())
    plain.runs_on("node1")
    installed.move("protected", "node2")

    installed.restart()
    installed.omview("checkpoint protected")
    installed.finish()


def test_the_question_of_an_older_balancer_is_refused():
    asked = {"pid": 1, "tcp": "", "system_v": (0, 0, 0), "images": "", "criu": (), "machine": None, "unasked": True}
    with pytest.raises(Refused, match="must be restarted"):
        stand(msgspec.convert(asked, Look))
