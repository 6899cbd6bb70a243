"""Two nodes that begin with the last release, and the programs that a user runs there."""

import json
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from omcore.host.linux import cgroups
from tests.released.unpack import ROOT
from tests.support.lab.all_users import SHARED

NODES = ("node1", "node2")
TODAY = shlex.join((sys.executable, "-P", "-m", "omview"))
ANSWERS = """
import os
for count, line in enumerate(open(0), 1):
    print(count, os.uname().nodename, os.getpid(), line.strip(), flush=True)
"""
PROGRAM = shlex.join(("/usr/bin/python3", "-c", ANSWERS))


class Program:
    """A running program that counts the lines that it is given, and says where it runs."""

    def __init__(self, process, home):
        self.process, self.home, self.node, self.count = process, home, home, 0
        self.answers()

    def answers(self, word="x"):
        self.count += 1
        print(word, file=self.process.stdin, flush=True)
        count, node, self.pid, echo = self.process.stdout.readline().split()
        assert (int(count), node, echo == word) == (self.count, self.node, True)


class Site:
    """Two nodes, the omview that each of them has now, and a user's programs there."""

    def __init__(self, lab, place, released, owner, stack):
        self.lab, self.place, self.owner, self.stack = lab, place, owner, stack
        self.commands = dict.fromkeys(NODES, shlex.join(released))
        self.programs = {}
        self._environments = {node: lab.engine(int(node[-1])).environ() for node in NODES}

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

    def all_answer(self, word="x"):
        for program in self.programs.values():
            program.answers(word)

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
        known = self._environments[node]
        kept = [f"{name}={known[name]}" for name in ("OMVIEW_CRIU", "CONFIGURATION_DIRECTORY") if name in known]
        self.lab.type(self.owner or "root", f"env {shlex.join(kept)} {self.commands[node]} serve --restart", node)
