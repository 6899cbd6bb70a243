"""Runs a case as a job, with the commands that a user would type."""

import signal
from contextlib import ExitStack, suppress

import omview.cli.saved  # noqa: F401  loaded once, for all forks
from omcore.errors import OmError
from omcore.types import JobState
from tests.generated.resumes.plain import Command, Plain, Stopped
from tests.generated.resumes.steps import GUEST, changes_of, habit_of, subjects_of
from tests.generated.run import Event, Stuck
from tests.generated.steps import NODES


class Job(Plain):
    """Afterwards `refusal` has the step at which omview stopped and its message, or is None."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.events, self.refusal = [], None
        self.has_all_output = True
        self._asks = ("given", "ask") in self.steps
        self._locks, self._file = ExitStack(), ""

    def command(self):
        saved = ["--checkpoint", "1h"] + ["--restart", "ask"] * self._asks
        saved *= any(step[0] == "crash" for step in self.steps)
        return ["omview", "run", "--name", self.name, *saved, "--", *super().command()]

    def happen(self, step):
        take, resume = {
            "save": (self._save, self._resume_file),
            "suspend": (self._suspend, self._resume_job),
            "crash": (self._crash, self._restart),
        }[step[0]]
        try:
            take(step)
            self._resume(step, resume)
        except TimeoutError:
            raise Stuck(f"the engine does not answer after {step[0]}") from None
        except OmError as error:
            raise Stuck(error.text) from None

    def _resume(self, step, resume):
        """`resume` returns omview's refusal, or nothing if the job is to run."""
        self.change_files(step)
        if "empty:tmp" in step:
            self.empty_tmp([self._node(step[1])] if step[0] == "crash" else NODES)
        files, runs = self._files(), self.ask_gate()
        with self._locks:
            locked = [self._lock(subject) for how, subject in changes_of(step) if how == "lock"]
            said = resume(step[1], runs)
            if locked and not said:
                raise Stuck("it resumes although another program has its lock")
            if said and runs():
                raise Stuck(f"it runs in spite of a refusal\n{said}")
            if said and self._files() != files:
                raise Stuck(f"a refused resume has changed files\n{said}")
        if any(path in said for path in locked) and step[0] != "crash":  # a restart is tried again at its own pace
            self.events.append(Event(f"resume after {step[0]}", "refused", said))
            step, said = tuple(word for word in step if not word.startswith("lock:")), resume(step[1], runs)
        self.events.append(Event(f"resume after {step[0]}", "refused" if said else "done", said))
        if said:
            self.refusal = step, said
            raise Stopped
        self.until(runs, f"the program does not answer after {step[0]}")
        if self.terminal.status is not None:
            self._attach()

    def _files(self):
        return [self.files_of(subject) for subject in subjects_of(self.steps) if subject.startswith("work")]

    def _lock(self, subject):
        path, take = f"{self.stem(subject)}.dat", habit_of(subject)
        taken = self.gates / f"{self.gate}-{take}"
        # In a process of its own: this one reads the file, and closing it would release a POSIX lock.
        script = f"fcntl.{take}(os.open({path!r}, os.O_RDWR), fcntl.LOCK_EX); os.mkdir({str(taken)!r})"
        words = [*super().command()[:-1], "-c", f"import fcntl, os, signal; {script}; signal.pause()"]
        other = Command(self, NODES[0], words)
        self._locks.callback(self._end, other, signal.SIGKILL)
        self.until(taken.exists, "a job that does not run keeps its lock")
        return path

    def _end(self, command, signum=0):
        command.send(signum)
        self.until(lambda: command.status is not None, "a terminal does not end")

    def _try(self, *words):
        """Run a command at the job's home; returns what it said if it failed."""
        command = Command(self, self.home, ["omview", *words])
        self.until(lambda: command.status is not None, f"omview {words[0]} does not end")
        return (command.said or f"status {command.status}") if command.status else ""

    def _must(self, *words):
        if said := self._try(*words):
            raise Stuck(f"omview {words[0]} fails\n{said}")

    def _view(self):
        """The job as its home sees it, and the name of its node."""

        async def look():
            async with await self.hosts.connect(self.home) as client:
                return await client.snapshot()

        view = self.hosts.wait(look())
        for job in view.jobs:
            if (job.name, job.home) == (self.name, view.number) and job.state is not JobState.ENDED:
                return job, next((node.name for node in view.nodes if node.number == job.node), "")
        raise Stuck("the job has ended early")

    def _attach(self):
        self.has_all_output = False
        self.open_terminal("omview", "attach", self._view()[0].id)
        self.until(lambda: self.terminal.status is not None or self._view()[0].attached, "attach does not connect")

    def _save(self, step):
        self._file = str(self.directory / "terminal" / f"{self.gate}.job")
        self._must("save", self._view()[0].id, self._file)
        self._end(self.terminal)
        if "stale:tmp" in step and step[1] != self.home:
            self._make_stale(self.hosts.at(self.home, self.tmp), self.hosts.at(step[1], self.tmp))

    def _make_stale(self, here, there):
        for subject in subjects_of(self.steps):
            name = f"{subject.removeprefix('tmp/')}.dat"
            if (here / name).is_file():
                (there / name).parent.mkdir(parents=True, exist_ok=True)
                (there / name).write_text("left by an earlier run\n")

    def _resume_file(self, node, runs):
        self.home = node
        self.open_terminal("omview", "resume", self._file)
        self.until(lambda: runs() or self.terminal.status is not None, "omview resume does not end")
        return "" if self.terminal.status is None else self.terminal.said or f"status {self.terminal.status}"

    def _suspend(self, step):
        self._must("suspend", self._view()[0].id)
        if "logout:terminal" in step:
            self._end(self.terminal, signal.SIGHUP)

    def _resume_job(self, node, runs):
        return self._try("resume", self._view()[0].id, "--on", node)

    def _node(self, role):
        return self.home if role == "home" else GUEST

    def _crash(self, step):
        (job, now), node = self._view(), self._node(step[1])
        if now != node:
            self._must("migrate", "--yes", job.id, node)  # a lock in a copied /tmp is a loss
        self._must("checkpoint", job.id)
        self.open_gate()
        self.reach_gate()
        if node == self.home:  # a command that has entered a host is no child of it, so a power failure would spare it
            self.terminal.send(signal.SIGSTOP)
        self.hosts.power_off(node)
        if node == self.home:
            self._end(self.terminal, signal.SIGKILL)
            (self.directory / "terminal" / "output").write_bytes(b"")  # the manual says to use `omview logs` now

    def _restart(self, role, runs):
        self.hosts.power_on(self._node(role))
        if self._asks:
            self.until(lambda: self._view()[0].state is JobState.LOST, "the loss is not noticed")
            self._end(self.terminal)
            return self._try("restore", self._view()[0].id)

        def refusal():
            job = self._view()[0]  # trouble that names no file may pass, such as a node that has not answered yet
            return job.note if job.state is JobState.LOST and f"/{self.name}" in job.note else ""

        said = []
        try:
            self.until(lambda: runs() or said.append(refusal()) or said[-1], "it does not restart")
        except Stuck as error:
            raise Stuck(f"{error}\n{self._view()[0].note}") from None
        return "".join(said)

    def clear(self):
        if self.refusal and self.refusal[0][0] != "save":
            with suppress(Stuck):
                job = self._view()[0]
                self._try(*(("kill", "-s", "KILL", job.id) if job.suspended else ("resolve", job.id, "drop")))
        if self.stuck:
            with suppress(Stuck, OmError, OSError):
                job, node = self._view()
                self.stuck += f"\nit is {job.state_word} on {node} {job.note}\n{self.hosts.complaints()}"
        super().clear()
        if self.stuck:  # what is left of the job, or of an engine, must not meet the next case
            self.hosts.down()
            self.hosts.up()
