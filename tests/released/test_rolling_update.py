"""The nodes of a cluster of the last release are updated one after the other, while work of every kind runs there."""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from omcore.forwarding import fuse
from omcore.host.linux import cgroups
from tests.released.unpack import LATEST, ROOT, unpack
from tests.support.lab.all_users import SHARED, shared_lab
from tests.support.userkit import OPEN_FUSE
from tools.bench.lab import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can make hosts with real users"),
]

NODES = ("node1", "node2")
TODAY = shlex.join((sys.executable, "-P", "-m", "omview"))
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
TASK = "echo {0} >>ran; echo {0} begins; until test -e go{0}; do sleep 0.2; done; echo {0} ends"


class Program:
    """A running program that counts the lines that it is given, and says where it runs."""

    def __init__(self, process, home):
        self.process, self.home, self.node, self.count = process, home, home, 0
        self.answers()

    def answers(self):
        self.count += 1
        print(file=self.process.stdin, flush=True)
        count, node, self.pid = self.process.stdout.readline().split()
        assert (int(count), node) == (self.count, self.node)


class Site:
    """Two nodes, the omview that each of them has now, and a user's programs there."""

    def __init__(self, lab, place, released, owner, stack):
        self.lab, self.place, self.owner, self.stack = lab, place, owner, stack
        self.commands = dict.fromkeys(NODES, shlex.join(released))
        self.programs = {}

    def omview(self, words, node="node1", fails=False):
        return " ".join(self.lab.type("ana", f"cd {SHARED}; {self.commands[node]} {words}", node, fails=fails).split())

    def json(self, words, node="node1"):
        return json.loads(self.omview(f"{words} --json 2>/dev/null", node))

    def login(self):
        """Return what root does for a login: the engine for all users cannot adopt from the topmost cgroup."""
        if self.owner:
            return ":"
        (group := Path(cgroups.group_of("self").directory, f"login{os.getpid()}")).mkdir()
        self.stack.callback(group.rmdir)
        return f"echo $$ >{group}/cgroup.procs"

    def start(self, command, node="node1", first=":"):
        words = self.lab.words("ana", f"exec {command}", node, first)
        process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        return Program(self.stack.enter_context(process), node)

    def run(self, name, program=PROGRAM, options="", node="node1"):
        self.programs[name] = self.start(f"{self.commands[node]} run --name {name} {options} -- {program}", node)

    def move(self, name, to, options="", part=False):
        program = self.programs[name]
        self.omview(f"migrate {options} {name}{f'/{program.pid}' * part} {to}", program.home)
        program.node = program.home if to == "home" else to
        program.answers()

    def all_answer(self):
        for program in self.programs.values():
            program.answers()

    def tasks(self):
        return [task["state"] for task in self.json("tasks sweep")]

    def needing_an_update(self):
        nodes = self.json("nodes")
        return [node["name"] for node in nodes if node.get("needs_update") or node["state"] != "up"]

    def replace_files(self):
        (packages,) = self.place.glob("lib/*/site-packages")
        for name in ("omcore", "omview"):
            shutil.rmtree(packages / name)
            shutil.copytree(ROOT / name, packages / name)

    def restart(self, node):
        known = self.lab.engine(int(node[-1])).environ()
        kept = [f"{name}={known[name]}" for name in ("OMVIEW_CRIU", "CONFIGURATION_DIRECTORY") if name in known]
        self.lab.type(self.owner or "root", f"env {shlex.join(kept)} {self.commands[node]} serve --restart", node)


@pytest.fixture(params=["ana", pytest.param("", marks=pytest.mark.long)], ids=["own engines", "engines for all"])
def site(request):
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/opt")))  # all hosts and users see it
        place.chmod(0o755)
        released = unpack(LATEST, place) or pytest.skip("it takes the history of git")
        with shared_lab(f"update{os.getpid()}", python=released[0], owner=request.param) as lab:
            yield Site(lab, place, released, request.param, stack)


def begin_work(site):
    """Return the names of the jobs that have a part on node2, and that of the adopted program."""
    families = {"script": WITH_CHILD}
    if fuse.may_mount():
        families["pool"] = WITH_WORKER
        for node in NODES:
            site.lab.type("root", OPEN_FUSE, node)
    for name, program in families.items():
        site.run(name, program)
        site.move(name, "node2", part=True)
    site.run("unmoved")
    site.run("family", WITH_CHILD)
    site.run("protected", options="--checkpoint 1h")
    site.omview("checkpoint protected")
    site.run("away")
    site.move("away", "node2")
    site.run("guest", node="node2")
    site.move("guest", "node1")
    plain = site.start(f"prlimit --nofile=1024 setsid -w {WITH_CHILD} 2>/dev/null", first=site.login())
    site.programs[adopted := plain.pid] = plain
    site.move(adopted, "node2")
    site.omview("run -d --name sleeper -- sleep 600", "node2")
    site.lab.type("ana", f"printf '%s\\n' {shlex.join(map(TASK.format, (1, 2, 3)))} >{SHARED}/list")
    site.omview("run -d --name sweep --each list -j 2 --only node2")
    wait_for(lambda: site.lab.type("ana", f"cat {SHARED}/ran 2>/dev/null | wc -l") == "2\n", 120)
    return families, adopted


def test_all_work_survives_and_moves_afterwards(site):
    families, adopted = begin_work(site)

    site.commands["node1"] = TODAY
    assert "omview serve --restart" in site.omview("run true", fails=True)
    site.restart("node1")
    wait_for(lambda: site.needing_an_update() == ["node2"], 120)
    site.all_answer()
    step = "omview add node2" if site.owner else "omview service install"
    assert step in site.omview("nodes")
    assert step in site.omview("doctor || true")
    for words in ("run --on node2 true", "migrate unmoved node2", "migrate away home", f"migrate {adopted} home"):
        assert step in site.omview(words, fails=True)
    for words in ("run --on node1 true", "migrate guest home"):
        wait_for(lambda words=words: step in site.omview(words, "node2", fails=True), 120)
    site.omview("checkpoint protected")
    site.omview("kill sleeper")
    site.omview("wait sleeper", "node2", fails=True)
    site.lab.type("ana", f"touch {SHARED}/go1")
    wait_for(lambda: "needs an update" in site.omview("jobs --json"), 120)
    assert site.tasks() == ["done", "running", "waiting"]
    if site.owner:  # the engine for all users shows output only at home
        assert site.omview("logs sweep.1", "node2") == "1 begins 1 ends"

    site.replace_files()
    assert "omview serve --restart" in site.omview("run true", "node2", fails=True)
    site.all_answer()
    site.restart("node2")
    wait_for(lambda: site.needing_an_update() == [], 120)
    site.all_answer()

    site.lab.type("ana", f"touch {SHARED}/go2 {SHARED}/go3")
    site.omview("wait sweep")
    assert site.lab.type("ana", f"sort {SHARED}/ran") == "1\n2\n3\n"
    assert site.omview("logs sweep") == " ".join(f"{number} begins {number} ends" for number in (1, 2, 3))
    site.move("unmoved", "node2", "--verify")
    site.move("protected", "node2")
    site.move("guest", "node2")
    site.move("family", "node2", part=True)
    for name in ("away", adopted, *families):
        site.move(name, "home")
    for program in site.programs.values():
        assert program.process.communicate(timeout=120)[0] == ""
        assert program.process.returncode == 0
