"""Runs a case once: plainly, or as a job to which its events happen."""

import asyncio
import errno
import fcntl
import itertools
import json
import os
import select
import signal
import sys
import termios
import time
from collections import namedtuple
from contextlib import suppress
from pathlib import Path

from omcore import requests  # the public name, which a release given by --omview has too
from omcore.errors import EngineUnreachable, NotMovable, OmError, Refused
from omcore.types import JobState, Pace
from tests.generated.hosts import ARGUMENT, below, status_of
from tests.generated.left_out import environment, port_outlived_the_reboot
from tests.generated.program.paths import content, described, remove_tree
from tests.generated.steps import NODES, POINTS, is_operation, with_ending, within
from tests.support.scenes.parent import PARENT

MAIN = str(Path(__file__).parent / "program" / "main.py")
STATUS = 3
OVER = (JobState.ENDED, JobState.LOST)
Event = namedtuple("Event", "kind outcome reason", defaults=[""])
"""Outcomes: done, refused, and failed (it began, and was rolled back for a reason that the case did not cause)."""
_numbers = itertools.count()


class Stuck(Exception):
    """The run cannot go on."""


class Lost(Exception):
    """A restart was refused, as the list of checkpoints had said, or came after `omview run` had ended."""


class Plain:
    """A run without omview.  Afterwards `answers` has the answers to each step, and `ending` the status and files."""

    def __init__(self, hosts, steps, patience_s):
        self.hosts, self.patience_s = hosts, patience_s
        self.steps = with_ending(steps)
        self.options = {step[1] for step in steps if step[0] == "start"}
        self.name = f"case{next(_numbers)}"
        self.directory, self.tmp = hosts.directory / self.name, f"/tmp/{self.name}"
        self.work = (hosts.own or hosts.directory) / self.name / "work"
        self.answers, self.ending, self.events = {}, {}, []
        self.stuck, self.lost, self.errors = "", False, ""
        self._in_file = bool(self.options & {"file", "append"})
        self._output, self._status, self._next = b"", None, 0

    def run(self):
        self.directory.mkdir()
        self.hosts.at_home(self.work).mkdir(parents=True)
        self._start()
        try:
            while self._next < len(self.steps):
                number, step = self._next, self.steps[self._next]
                self._next += 1
                if is_operation(step):
                    self._send(number, step)
                elif step[0] != "start":
                    pid = self._ask(f"before-{number}", step[1] if step[0] == "part" else "/")
                    self.happen(number, step, pid)
            self._ask("last", "/")
            self._send("exit", ("/", "exit", str(STATUS)))
            self._until(lambda: self._status is not None, "the program does not end")
            self._note_ending()
        except Stuck as error:
            self.stuck = str(error)
        except Lost:
            self.lost = True
        finally:
            self._note_answers()
            self._clear()
        return self

    def command(self):
        named = [ARGUMENT] if any(step[1:2] == ("read_argument",) for step in self.steps) else []
        inherited = str(int("descriptor" in self.options))
        parent = [sys.executable, "-S", "-E", "-c", PARENT, "leads"] if "adopted" in self.options else []
        return [*parent, sys.executable, "-S", "-E", MAIN, str(self.work), self.tmp, inherited, *named]

    def happen(self, number, step, pid):
        """Nothing happens to a plain run."""

    def _start(self):
        (orders, self._orders), (self._pipe, output) = os.pipe(), os.pipe()
        self._screen, terminal = os.openpty()
        for name in ("output", "errors", "third"):
            (self.directory / name).touch()

        def prepare():
            os.chdir(self.work)
            os.environ.update(environment(self.steps))
            os.dup2(orders, 0)
            appending = os.O_APPEND if "append" in self.options else 0
            os.dup2(os.open(self.directory / "output", os.O_WRONLY | appending) if self._in_file else output, 1)
            os.dup2(terminal if "terminal" in self.options else os.open(self.directory / "errors", os.O_WRONLY), 2)
            if "terminal" in self.options:
                fcntl.ioctl(2, termios.TIOCSCTTY, 0)
            os.closerange(3, 1024)
            if "descriptor" in self.options:
                os.set_inheritable(os.open(self.directory / "third", os.O_WRONLY), True)
            for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM):
                signal.signal(number, signal.SIG_DFL)
            if "nohup" in self.options:
                signal.signal(signal.SIGHUP, signal.SIG_IGN)

        self._pid = self.hosts.start(prepare, self.command())
        self._ended = os.pidfd_open(self._pid)
        self._open = [self._orders, self._pipe, self._screen, self._ended, output, terminal]
        os.close(orders)

    def _send(self, number, step):
        with suppress(BrokenPipeError):
            os.write(self._orders, f"{number} {' '.join(step)}\n".encode())

    def _ask(self, label, process):
        """Wait until all operations so far are done; returns the PID of the process, or why it has none."""
        self._send(label, (process, "pause"))
        mark = f"\n{label} ".encode()

        def answer():
            line, end, _ = (b"\n" + self._output).partition(mark)[2].partition(b"\n")
            return line if end else b""

        self._until(answer, "the program does not answer")
        return json.loads(answer())

    def _until(self, done, complaint):
        deadline = time.monotonic() + self.patience_s
        while not done():
            if self._status is not None:
                raise Stuck(f"the program ended early with status {self._status}")
            if time.monotonic() > deadline:
                raise Stuck(complaint)
            self._listen(0.01 if self._in_file else 1.0)

    def _listen(self, seconds):
        ready = select.select([self._pipe, self._screen, self._ended], [], [], seconds)[0]
        if self._screen in ready:
            self.errors += os.read(self._screen, 65536).decode(errors="replace")
        if self._in_file:
            self._output = (self.directory / "output").read_bytes()
        if self._pipe in ready:
            self._output += os.read(self._pipe, 1 << 20)
        elif self._ended in ready:
            self._status = status_of(self._pid)

    def _note_answers(self):
        for line in self._output.split(b"\n")[:-1]:
            label, _, answer = line.decode(errors="replace").partition(" ")
            if label.isdigit():
                self.answers.setdefault(int(label), []).append(answer)
        self.errors += (self.directory / "errors").read_text(errors="replace")

    def _note_ending(self):
        self.ending = {"status": self._status, "descriptor 3 content": content(self.directory / "third")}
        self.ending |= described(self.hosts.at_home(self.work), "work")
        for node in NODES[1:] if self.hosts.own else ():
            self.ending[f"files on {node}'s own disk"] = os.listdir(self.hosts.at(node, self.hosts.own))
        self.ending |= described(self.hosts.at_home(self.tmp), "tmp")
        self.ending["beside tmp"] = [one.suffix for one in self.hosts.at_home("/tmp").glob(f"{self.name}.*")]
        if self._in_file or not any(step[0] == "restart" for step in self.steps):  # a pipe gets lines again
            labels = [line.partition(b" ")[0].decode(errors="replace") for line in self._output.splitlines()]
            self.ending["output lines"] = " ".join(label for label in labels if not label.startswith("after-"))

    def _end(self):
        if self._status is None:
            for pid in [pid for pid, _ in below(self._pid)]:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            status_of(self._pid)
        for fd in self._open:
            os.close(fd)

    def _clear(self):
        self._end()
        remove_tree(self.hosts.at_home(self.work.parent))
        remove_tree(self.directory)
        for path in self.hosts.at_home("/tmp").glob(f"{self.name}*"):
            remove_tree(path)


class Job(Plain):
    """A run under `omview run`, or adopted at its first event.  Afterwards `events` says what became of each."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._parts = {}  # process: (its PID, its job)
        self._id, self._saved, self._left_running = None, False, False

    def command(self):
        if "adopted" in self.options:
            return super().command()
        saved = ["--checkpoint", "1h", "--restart", "ask"] if ("checkpoint",) in self.steps else []
        return ["omview", "run", "--name", self.name, *saved, "--", *super().command()]

    def happen(self, number, step, pid):
        try:
            if "adopted" in self.options and not (self._id or self._adopt(number)):
                return
            self._id = self._id or next(job.id for job in self._view().jobs if job.name == self.name)
            getattr(self, f"_{step[0]}")(*step[1:], *([pid] if step[0] == "part" else []))
        except TimeoutError:
            raise Stuck(f"{step[0]} does not end") from None
        except OmError as error:
            raise Stuck(error.text) from None
        try:
            self._ask(f"after-{number}", "/")
        except Stuck:
            if (step, self._status) != (("restart",), 255) or not self._has_reported_the_loss():
                raise
            # With `--restart ask`, `omview run` ends within a second of the loss, and the job resumes without it.
            self.events[-1] = Event("restart, too late", "done")
            self._left_running = True
            raise Lost from None

    def _adopt(self, number):
        if result := self._try("adoption", self.hosts.client.adopt(self._ask(f"after-{number}-pid", "/"), "home")):
            self._id = result.job
        return result

    def _has_reported_the_loss(self):
        said = self.errors + (self.directory / "errors").read_text(errors="replace")
        return "was rebooted; it has a checkpoint" in said

    def _listed_as_good(self):
        return all(one.goes_on for one in self.hosts.wait(self.hosts.client.checkpoints()) if one.job == self._id)

    def _view(self):
        return self.hosts.wait(self.hosts.client.snapshot())

    def _node_of(self, job):
        view = self._view()
        number = next(one.node for one in view.jobs if one.id == job)
        return next(node.name for node in view.nodes if node.number == number)

    def _other(self, job, node):
        """The node, or the next one if the job is there: so a step stays valid when others are taken out."""
        return node if node != self._node_of(job) else NODES[(NODES.index(node) + 1) % len(NODES)]

    def _try(self, kind, request, caused=()):
        try:
            result = self.hosts.wait(request)
        except EngineUnreachable:
            raise
        except OmError as error:
            refused = isinstance(error, Refused | NotMovable)
            outcome = "done" if caused else "refused" if refused else "failed"
            self.events.append(Event(kind, outcome, "" if caused else error.text.replace(self.name, "JOB")))
            return None
        if caused:
            raise Stuck("a move that was made to fail was reported as good")
        kind = "move" if kind.startswith("rollback") else kind  # it never reached the fault point
        self.events.append(Event(f"{kind}, copied ahead" if getattr(result, "ahead", None) else kind, "done"))
        return result

    def _suspend(self):
        suspended = self._try("suspend", self.hosts.client.suspend(requests.Suspend(self._id, accept=("*",))))
        if suspended and not self._try("resume", self.hosts.client.resume(requests.Resume(self._id, "home"))):
            raise Stuck(f"it was suspended, and does not resume: {self.events[-1].reason}")

    def _move(self, node, how):
        if how == "suspended":
            self._suspend()
        client, to = self.hosts.client, self._other(self._id, node)
        how = "plain" if how == "verified" and not hasattr(Pace(), "verify") else how  # an older checkout
        pace = Pace(verify=True) if how == "verified" else Pace()
        copies = "copy" in self.options and not (self.hosts.own or any(step[0] == "part" for step in self.steps))
        request = client.migrate(self._id, to, files="check" if copies else None, pace=pace)
        self._try("move" if how == "plain" else f"move {how}", self._busy(request) if how == "busy" else request)
        if how == "frozen" and (node := self._node_of(self._id)) != NODES[0]:
            self._freeze(node)

    def _freeze(self, node):
        hour = time.localtime().tm_hour
        for lend in (f"{(hour + 3) % 24}-{(hour + 4) % 24}", "always"):
            self.hosts.wait(self.hosts.client.set_node(node, ("lend", lend)))
            wanted = self._id, lend != "always"
            self.hosts.until(lambda view, wanted=wanted: wanted in {(job.id, job.frozen) for job in view.jobs})
        self.events.append(Event("freeze for the owner", "done"))

    async def _busy(self, request):
        moving = asyncio.ensure_future(request)
        while not moving.done() and self._next < len(self.steps) and is_operation(self.steps[self._next]):
            self._send(self._next, self.steps[self._next])
            self._next += 1
            await asyncio.wait([moving], timeout=0.015)
        return await moving

    def _rollback(self, node, point):
        to, caused = self._other(self._id, node), []
        where = self._node_of(self._id) if POINTS[point].startswith("source") else to  # a source may restore, too

        async def fail(pid):
            caused.append(pid)
            if point == "killed":
                os.kill(pid, signal.SIGKILL)
            elif point == "restored":
                try:
                    await self.hosts.client.cancel_move(self._id)
                except OmError:  # too late: the original has ended
                    caused.clear()
            else:
                return errno.EIO
            return "go"

        async def request():
            async with self.hosts.failing(POINTS[point], where, fail):
                return await self.hosts.client.migrate(self._id, to)

        self._try(f"rollback {point}", request(), caused)

    def _part(self, process, node, pid):
        if not isinstance(pid, int):
            return
        living = {job.id for job in self._view().jobs if job.state not in OVER}
        self._parts = {one: job for one, job in self._parts.items() if job in living}
        if process in self._parts:
            job = self._parts[process]
            self._try("move of a part", self.hosts.client.migrate(job, self._other(job, node)))
            return
        job = self._parts.get(max((one for one in self._parts if within(process, one)), default=""), self._id)
        if "live" in self.options and not self._would_be_worker(job, pid):
            return
        files = "home" if "copy" in self.options else None  # such a part is no worker
        if result := self._try("part", self.hosts.client.move_part(job, pid, self._other(job, node), files=files)):
            self._parts[process] = result.job

    def _would_be_worker(self, job, pid):
        plan = self._try("plan of a part", self.hosts.client.plan_part(job, pid))
        return bool(plan) and all(check.code != "untrapped" for check in plan.checks)

    def _is_away(self):
        """Whether the job is, or could be moved, where a power failure spares `omview run` and this client."""
        if self._node_of(self._id) == NODES[0]:
            self._move(NODES[1], "plain")
        return self._node_of(self._id) != NODES[0]

    def _checkpoint(self):
        if self._is_away() and self._try("checkpoint", self.hosts.client.checkpoint(self._id)):
            self._saved = True
        else:
            self._saved = False  # the steps since an older one were not chosen to be repeated

    def _restart(self):
        if not (self._saved and self._is_away()):
            return
        hosts = self.hosts
        hosts.reboot(self._node_of(self._id))
        hosts.until(lambda view: any(job.id == self._id and job.state in OVER for job in view.jobs))
        good = self._listed_as_good()
        if self._try("restart", hosts.client.restore(requests.Restore(self._id))):
            return
        self.events[-1] = self.events[-1]._replace(outcome="refused")
        if good and self._has_reported_the_loss() and "/errors has grown" in self.events[-1].reason:
            good = self._listed_as_good()  # `omview run` has written to that file and closed it since the first list
        if good and not port_outlived_the_reboot(self.events[-1].reason):
            raise Stuck(f"the checkpoint is listed as good, but: {self.events[-1].reason}")
        raise Lost

    def _end(self):
        if self._status is not None and not (self.stuck or self._left_running):
            super()._end()
            return
        self.errors += self.hosts.complaints()
        super()._end()
        self.hosts.down()  # what is left of the job, or of an engine, must not meet the next case
        self.hosts.up()
