"""Runs a case without omview.  Other programs change its files at the same points as they change the job's."""

import itertools
import json
import os
import select
import signal
import sys
import time
from contextlib import suppress

from tests.generated.hosts import below, status_of
from tests.generated.program.paths import remove_tree
from tests.generated.resumes import program
from tests.generated.resumes.steps import HOME, INPUTS, OF_FILES, TARGETS, changes_of, habit_of, subjects_of
from tests.generated.run import Stuck
from tests.generated.steps import NODES

INPUT_BLOCKS = 1000
"""Of 6 kB: more than omview reads ahead, so the job's input has not ended when its terminal goes away."""
_numbers = itertools.count()


class Stopped(Exception):
    """omview has refused to resume the job."""


class Command:
    """A command on a host.  Its output is appended to `output`, or else to its errors."""

    def __init__(self, run, node, words, source=os.devnull, output=None):
        self._errors, self._status = run.directory / "terminal" / f"errors{next(_numbers)}", None
        self._errors.touch()

        def prepare():
            os.chdir(run.work)
            os.environ[program.VARIABLE] = run.plan
            os.dup2(os.open(source, os.O_RDONLY), 0)
            os.dup2(os.open(output or self._errors, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644), 1)
            os.dup2(os.open(self._errors, os.O_WRONLY | os.O_APPEND), 2)
            if source != os.devnull and ("given", "pipe") in run.steps:
                reader, writer = os.pipe()
                actions = [(os.POSIX_SPAWN_DUP2, writer, 1)]
                os.posix_spawnp("cat", ["cat"], os.environ, file_actions=actions, setsigdef=[signal.SIGPIPE])
                os.dup2(reader, 0)
            os.closerange(3, 1024)

        self._pid = run.hosts.start(prepare, words, node)
        self._ended = os.pidfd_open(self._pid)
        run.commands.append(self)

    @property
    def status(self):
        if self._status is None and select.select([self._ended], [], [], 0)[0]:
            self._status = status_of(self._pid)
        return self._status

    @property
    def said(self):
        return self._errors.read_text(errors="replace").strip()

    def send(self, signum):
        for pid, _ in list(below(self._pid)) if self.status is None else ():
            with suppress(ProcessLookupError):
                os.kill(pid, signum)

    def close(self):
        while self.status is None:
            self.send(signal.SIGKILL)
            select.select([self._ended], [], [], 1)
        os.close(self._ended)


class Plain:
    """Afterwards `results` has the answers and the files of each subject, unless the run was stuck or stopped."""

    def __init__(self, hosts, steps, patience_s):
        self.hosts, self.steps, self.patience_s = hosts, steps, patience_s
        self.name = f"resumed{next(_numbers)}"
        self.directory, self.tmp = hosts.directory / self.name, f"/tmp/{self.name}"
        self.work, self.gates = self.directory / "work", self.directory / "gates"
        self.plan = json.dumps([{"work": str(self.work), "tmp": self.tmp, "gates": str(self.gates)}, [*self._plan()]])
        self.home, self.gate, self.terminal, self.commands = HOME, 0, None, []
        self.results, self.output, self.stuck = {}, "", ""

    def _plan(self):
        gates = itertools.count()
        for step in self.steps:
            if step[0] == "use":
                yield from step[1:]
            elif step[0] in TARGETS:
                yield from (next(gates), *(one for how, one in changes_of(step) if how == "use"), next(gates))
        yield from subjects_of(self.steps)

    def run(self):
        self._prepare()
        try:
            self.open_terminal(*self.command())
            for step in (step for step in self.steps if step[0] in TARGETS):
                self.reach_gate()
                after = self.gate + 2
                self.happen(step)
                while self.gate < after:
                    self.open_gate()
            self.until(lambda: self.terminal.status is not None, "the program does not end")
            self._note_results()
        except Stuck as error:
            self.stuck = f"{error}\n{self.terminal.said[-1000:]}".strip()
        except Stopped:
            pass
        finally:
            self.clear()
        return self

    def _prepare(self):
        for directory in (self.work / "sub", self.gates, self.directory / "terminal"):
            directory.mkdir(parents=True)
        for subject in subjects_of(self.steps):
            if subject.startswith("work") and habit_of(subject) in INPUTS:
                program.provide(f"{self.stem(subject)}.dat")
                os.utime(f"{self.stem(subject)}.dat", (time.time() - 3600,) * 2)
        if not (source := self.hosts.directory / "input").exists():
            source.write_bytes(b"".join(b"%5d\n" % number * 1000 for number in range(INPUT_BLOCKS)))

    def command(self):
        return [sys.executable, "-S", "-E", "-P", program.__file__]

    def open_terminal(self, *words):
        source = self.hosts.directory / "input" if "stdin" in subjects_of(self.steps) else os.devnull
        self.terminal = Command(self, self.home, list(words), source, self.directory / "terminal" / "output")

    def happen(self, step):
        self.open_gate()
        self.reach_gate()
        self.change_files(step)

    def stem(self, subject):
        return self.tmp + subject.removeprefix("tmp") if subject.startswith("tmp") else str(self.directory / subject)

    def change_files(self, step):
        for how, subject in changes_of(step):
            if how in OF_FILES:
                with suppress(FileNotFoundError):  # the job has worked it off
                    _change(how, self.stem(subject))

    def until(self, done, complaint):
        deadline = time.monotonic() + self.patience_s
        while not done():
            if time.monotonic() > deadline:
                raise Stuck(complaint)
            time.sleep(0.03)

    def ask_gate(self):
        """Returns a function that says whether the program has been at the next gate since now."""
        (asked := self.gates / f"{self.gate}-asked").mkdir(exist_ok=True)
        return lambda: not asked.exists()

    def reach_gate(self):
        there = self.ask_gate()
        self.until(lambda: there() or self.terminal.status is not None, "the program does not answer")
        if not there():
            raise Stuck(f"the program ended early with status {self.terminal.status}")

    def open_gate(self):
        (self.gates / f"{self.gate}-open").mkdir()
        self.gate += 1

    def files_of(self, subject):
        stem = self.hosts.at(self.home, self.stem(subject))
        return {path.name: _described(path) for path in sorted(stem.parent.glob(f"{stem.name}*"))}

    def _note_results(self):
        if self.terminal.status or not (self.gates / "answers").exists():
            raise Stuck(f"the program ended early with status {self.terminal.status}")
        answers = json.loads((self.gates / "answers").read_text())
        self.results = {subject: {"answers": its, **self.files_of(subject)} for subject, its in answers.items()}
        self.output = (self.directory / "terminal" / "output").read_text()

    def empty_tmp(self, nodes=NODES):
        for node in nodes:
            remove_tree(self.hosts.at(node, self.tmp))

    def clear(self):
        for command in self.commands:
            command.close()
        remove_tree(self.directory)
        self.empty_tmp()


def _change(how, stem):
    path, data = f"{stem}.dat", b"from another program\n"
    if how == "delete":
        os.unlink(path)
    elif how == "rename":
        os.rename(path, f"{stem}.moved")
    elif how == "replace":
        program.write(f"{stem}.other", data * 20)
        os.rename(f"{stem}.other", path)
    elif how == "make":
        program.write(f"{stem}-9.dat", data)
    else:
        program.write(path, data, {"grow": "ab", "rewrite": "r+b"}[how])


def _described(path):
    if not path.is_file():
        return "no regular file"
    with open(os.open(path, os.O_RDONLY | os.O_NOATIME), "rb") as file:  # omview goes by access times
        return program.digest(file.read()) + ("" if program.is_sparse(path) else ", filled")
