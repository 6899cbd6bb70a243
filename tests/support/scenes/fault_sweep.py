"""Raises an exception at each step of a dump, rollback, restore and resume in real pods: see `faulty_shim.py`."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from itertools import dropwhile
from pathlib import Path

from omcore.errors import BUG, OmError
from omcore.host.forking.client import OPTIONS
from omcore.host.linux import procfs
from omcore.pods.control.part import Departure, Streams
from omcore.pods.control.pod import Pod
from omcore.shim.protocol import Call
from tests.support.pods.kit import CRIU, PYTHON
from tests.support.waiting import until

PROGRAM = """
import ctypes, mmap, os, pty, select, signal, socket, struct, sys, threading, tty
libc, has, wrong = ctypes.CDLL(None), set(sys.argv[1:]), []
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1, signal.SIGCONT, signal.SIGCHLD, signal.SIGALRM})
def check(what, good):
    wrong.extend([] if good else [what])
if "family" in has:
    if not (child := os.fork()):
        os.kill(os.getpid(), signal.SIGSTOP)
        os._exit(0)
    os.waitid(os.P_PID, child, os.WSTOPPED | os.WNOWAIT)
    signal.sigwait({signal.SIGCHLD})
    clock = libc.timerfd_create(1, 0)
    libc.timerfd_settime(clock, 0, struct.pack("4q", 0, 10**7, 0, 10**7), None)
    signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
    threading.Thread(target=lambda: (libc.poll(None, 0, -1), wrong.append("poll ended")), daemon=True).start()
if "terminal" in has:
    master, slave = pty.openpty()
    tty.setraw(slave)
if "connection" in has:
    with socket.create_server(("127.0.0.1", 0)) as server:
        near = socket.create_connection(server.getsockname())
        far = server.accept()[0]
parameters = ctypes.create_string_buffer(120)
if "ring" in has and (ring := libc.syscall(425, 1, parameters)) >= 0:
    libc.prctl(15, b"mariadbd")  # whose use of a ring omview knows
    queues, requests = mmap.mmap(ring, 4096), mmap.mmap(ring, 64, offset=0x10000000)
    for number in range(ring + 1, 64):  # the copies that mmap() has made
        if os.path.exists(f"/proc/self/fd/{number}") and "io_uring" in os.readlink(f"/proc/self/fd/{number}"):
            os.close(number)
else:
    has.discard("ring")
def unread(fd):
    return select.select([fd], [], [], 20)[0] and os.read(fd, 99)
for turn in range(10**6):
    word = b"%d\\n" % turn
    if "terminal" in has:
        os.write(master, word), os.write(slave, word), select.select([master], [], []), select.select([slave], [], [])
    if "connection" in has:
        near.send(word), select.select([far], [], [])
    os.write(1, f"{turn} {wrong}\\n".encode())
    while "busy" in has and signal.SIGUSR1 not in signal.sigpending():
        sum(range(9999))
    signal.sigwait({signal.SIGUSR1})
    check("signals", signal.sigpending() <= {signal.SIGALRM})
    if "input" in has:
        check("input", unread(0) == word)
    if "family" in has:
        check("child", os.waitid(os.P_PID, child, os.WSTOPPED | os.WNOWAIT | os.WNOHANG))
        check("timer", unread(clock) and signal.sigtimedwait({signal.SIGALRM}, 20))
    if "terminal" in has:
        check("terminal", unread(master) == unread(slave) == word)
    if "connection" in has:
        check("connection", unread(far.fileno()) == word)
    if "ring" in has:
        struct.pack_into("I", queues, struct.unpack_from("I", parameters, 44)[0], turn + 1)
        check("ring", libc.syscall(426, ring, 1, 1, 1, 0, 0) == 1)
        struct.pack_into("I", queues, struct.unpack_from("I", parameters, 80)[0], turn + 1)
"""
"""Leaves bytes unread wherever it can and waits for SIGUSR1.  Then it checks all it has, and prints what is wrong."""

SCENES = {
    "inner": ("inner", "input", "family", "terminal", "connection", "ring"),
    "kept": ("keep", "input", "connection"),
    "busy": ("", "input", "busy"),
}
"""What becomes of connections, and what the program has.  CRIU itself stops a busy one."""
LOSS = b"may not be as before (Unforeseen"


class Faults:
    """Gives orders to the faulty shims of a home."""

    def __init__(self, here, monkeypatch):
        self._place = here.path
        program = str(Path(__file__).with_name("faulty_shim.py"))
        monkeypatch.setattr("omcore.pods.control.spawn.SHIM", (*OPTIONS, program, str(here.path)))
        monkeypatch.setattr(here.fork_server, "make", lambda *_: b"")

    def order(self, text):
        for name in ("steps", "failed"):
            (self._place / name).unlink(missing_ok=True)
        (self._place / "order").write_text(text)

    def steps(self):
        return list(dict.fromkeys((self._place / "steps").read_text().splitlines()))

    def failed(self):
        """Where the last order has raised: in "work", in an "undo", or "" for nowhere."""
        path = self._place / "failed"
        return path.read_text() if path.exists() else ""

    async def meet(self, step, call):
        """Make a call with a fault at this step, and return whether it has succeeded."""
        self.order(f"fail {step}")
        try:
            await call()
        except OmError as error:
            problem = error
        else:
            return True
        assert problem.code == BUG, f"{step}: {problem.text}"
        assert "omview has a bug (Unforeseen: " in problem.text or self.failed() == "undo", problem.text
        assert "unharmed" in problem.text or self.failed() == "undo", problem.text
        assert "log" in problem.hint
        return False


class Sweep:
    """One job, which meets fault after fault."""

    def __init__(self, here, faults, job, tcp):
        self.here, self.faults, self.job, self.tcp = here, faults, job, tcp
        self._turn = self._told = 0

    @classmethod
    async def start(cls, here, faults, scene):
        tcp, *has = SCENES[scene]
        sweep = cls(here, faults, await here.start([PYTHON, "-S", "-c", PROGRAM, *has]), tcp)
        await sweep._await_turn()
        return sweep

    async def _await_turn(self, step=""):
        job = self.job
        await job.sink.until(lambda: job.sink.out().count(b"\n") > self._turn or job.sink.ended or job.sink.gone)
        assert job.sink.out().splitlines()[-1] == b"%d []" % self._turn, (step, job.sink.out("err"))
        job.type(b"%d\n" % self._turn)
        await job.sink.until(lambda: job.sink.taken == len(job.typed))

    async def is_unharmed(self, step=""):
        """The job runs and finds all as it was.  It has been told of a failed undo, and of nothing else."""
        self._turn += 1
        self.job.kill(signal.SIGUSR1)
        await self._await_turn(step)
        told, self._told = self.job.sink.out("err")[self._told :], len(self.job.sink.out("err"))
        return told

    async def steps(self):
        """Move the job, and return the steps of each call."""
        job, found, images = self.job, {}, self.here.images()
        other = await self.here.pod(job.sink)
        await self._list(found, "dump", lambda: job.pod.dump(self.here.images(), 20, self.tcp))
        await self._list(found, "undo", job.pod.undo)
        await job.pod.dump(images, 20, self.tcp)
        await self._list(found, "restore", lambda: other.restore(images, 20))
        await job.pod.retire()
        await self._list(found, "resume", lambda: job.go_on(other))
        assert await self.is_unharmed() == b""
        return [(call, step) for call, steps in found.items() for step in steps]

    async def _list(self, found, name, call):
        self.faults.order("list")
        await call()
        await self.job.pod.link.call(Call(op="system_v"))  # it has done what follows its answer
        found[name] = self.faults.steps()

    async def meet(self, call, step):
        """Fail once, check the job, and move it.  Return whether the step was taken at all."""
        job, images, root = self.job, self.here.images(), self.job.pod.root_pid
        other = await self.here.pod(job.sink)
        if call == "dump":
            await self.faults.meet(step, lambda: job.pod.dump(images, 20, self.tcp))
        else:
            await job.pod.dump(images, 20, self.tcp)
        if call == "undo":
            await self.faults.meet(step, job.pod.undo)
            assert job.pod.phase == "running", step
        elif call == "restore":
            if await self.faults.meet(step, lambda: other.restore(images, 20)):
                await other.retire()
                other = await self.here.pod(job.sink)
            assert other.phase == "empty", step
            await until(lambda: not procfs.children(other.shim_pid))
        elif call == "resume":
            await other.restore(images, 20)
            await job.pod.retire()
            await self.faults.meet(step, lambda: job.go_on(other))
            assert other.phase == "running", step
            root, other = other.root_pid, await self.here.pod(job.sink)
        if job.pod.phase == "frozen":
            await job.pod.undo()
        told, failed = await self.is_unharmed(step), self.faults.failed()
        assert job.pod.root_pid == root, step
        assert LOSS in told if failed == "undo" and call != "restore" else not told, (step, told)
        shutil.rmtree(images)
        await job.move_to(other, tcp=self.tcp)
        assert await self.is_unharmed(step) == b"", step
        return bool(failed)


class PartSweep:
    """One child of a job, which fails to leave it again and again."""

    def __init__(self, here, faults, job, output):
        self.here, self.faults, self.job, self._output = here, faults, job, output
        self._turn = 0

    @classmethod
    async def start(cls, here, faults):
        output = here.path / "output"
        script = f'"$0" -S -c "$1" family </dev/null >{output} 2>{output}.errors; echo ended'
        sweep = cls(here, faults, await here.start(["sh", "-c", script, PYTHON, PROGRAM]), output)
        await until(lambda: output.exists() and output.read_bytes())
        (sweep.pid,) = procfs.children(sweep.job.pod.root_pid)
        return sweep

    async def _save_and_roll_back(self, images):
        departure = await Departure.begin(self.job.pod, self.pid, patience=5)
        try:
            await departure.save(CRIU, images, Streams((), "", (0, 0, 0), False), None, 1000, 20)
        finally:
            await departure.close()

    async def steps(self):
        self.faults.order("list")
        await self._save_and_roll_back(self.here.images())
        steps = dropwhile(lambda step: not step.startswith("call Departure._save"), self.faults.steps())
        return [("part", step) for step in steps if not step.startswith(_OF_THE_CONNECTION)]

    async def meet(self, _, step):
        """Fail once, check the part, and restore a copy of it.  Return whether the step was taken at all."""
        images = self.here.images()
        await self.faults.meet(step, lambda: self._save_and_roll_back(self.here.images()))
        await self._save_and_roll_back(images)
        async with _pod(self.here) as trial:
            await trial.rehearse(images, 20)
        self._turn += 1
        os.kill(self.pid, signal.SIGUSR1)
        await until(lambda: self._output.read_bytes().count(b"\n") > self._turn)
        assert self._output.read_bytes().splitlines()[-1] == b"%d []" % self._turn, step
        errors = self._output.with_suffix(".errors")
        assert (LOSS in errors.read_bytes()) <= (self.faults.failed() == "undo"), step
        errors.write_bytes(b"")
        assert not self.job.sink.out(), step
        return bool(self.faults.failed())


_OF_THE_CONNECTION = ("call serve",)
"""A fault in these steps ends the process that saves the part, without an answer."""


@contextlib.asynccontextmanager
async def _pod(here):
    pod: Pod = await here.pod(lambda _: None)
    yield pod
    await pod.retire()
