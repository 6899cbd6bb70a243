"""One chaos run: a job that counts, a move, faults on the way, and then the question whether anything was lost."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import itertools
import os
import signal
import time
from collections import Counter
from collections.abc import Coroutine
from dataclasses import dataclass, field
from random import Random
from typing import Any

from omcore.client import SocketClient
from omcore.errors import EngineUnreachable, OmError
from omcore.types import JobId, JobState, JobView, NodeState, NodeView
from tests.chaos.hosts import IN_MEMORY, ROOT, ChaosLab, Host, kill
from tests.chaos.plan import HALVES, Fault, Plan
from tests.support.waiting import until

COUNTED = signal.SIGRTMIN + 5
SETTLE_S = 60.0
QUIET_S = 10.0
MOVE_S = 75.0
IMAGE_ROOM = "24m"
RUNS = itertools.count()
NOT_JUDGED = "not judged"
"""The outcome of a run that broke off before its last check.  It always has a problem."""


@dataclass
class Result:
    """What came of a run; it is well when there are no `problems`."""

    plan: Plan
    outcome: str = "?"
    problems: list[str] = field(default_factory=list)
    fired: list[str] = field(default_factory=list)
    hits: Counter[str] = field(default_factory=Counter)
    moves: list[str] = field(default_factory=list)
    story: list[str] = field(default_factory=list)
    seconds: float = 0.0

    def __str__(self) -> str:
        lines = [f"{self.plan}", f"  {self.outcome} in {self.seconds:.1f} s; moves: {' | '.join(self.moves)}"]
        lines += [f"  fired: {one}" for one in self.fired] + [f"  PROBLEM: {one}" for one in self.problems]
        return "\n".join(lines + [f"  {one}" for one in self.story])


class Run:
    """The life of one plan."""

    def __init__(self, lab: ChaosLab, plan: Plan, other: bool) -> None:
        self.lab = lab
        self.other = other  # a doubt is answered with the other of its two choices
        self.plan = plan
        self.result = Result(plan)
        self.name = f"chaos{plan.seed}-{os.getpid()}-{next(RUNS)}"  # a lab still lists the jobs of earlier runs
        self.dice = Random(plan.seed ^ 0x5EED)
        self.waiting = [list(chain) for chain in plan.chains]
        self.legal = {"ok"}
        self.job: JobId | None = None
        self.began = time.monotonic()
        self.healing: set[asyncio.Task[None]] = set()
        self.typed = 0
        self.sent = 0  # signals that may have been taken
        self.taken = 0  # signals that an engine took for certain
        self.due = 0  # and of those the ones that the job was told to wait for
        self.ending = False
        self.home_died = False
        self.went_down: set[str] = set()
        self.rebooted = 0  # how often its home, and so its terminal, was gone
        self.may_lose: set[str] = set()  # outcomes that are legal where a copy had been told to go on
        self.deputy = 0
        self.stdin = -1
        self.choice = ""

    # -- places

    def host(self, role: str) -> Host:
        """The host in this role."""
        return self.lab.hosts[self.plan.host(role)]

    @property
    def home(self) -> Host:
        """Where the terminal is."""
        return self.host("home")

    def file(self, name: str) -> str:
        """A file of this run, seen by all hosts."""
        return str(self.lab.shared / f"{name}-{self.plan.seed}")

    def note(self, text: str) -> None:
        """For who must find out what happened."""
        self.result.story.append(f"{time.monotonic() - self.began:7.3f} {text}")

    def problem(self, text: str) -> None:
        """Something that must not be."""
        self.note(f"PROBLEM {text}")
        self.result.problems.append(text)

    # -- the whole of it

    async def go(self) -> Result:
        """Live through it."""
        watch = self.lab.watch()
        self.began = time.monotonic()
        try:
            for host in self.lab.hosts.values():
                await host.serve()
                host.image_room = IMAGE_ROOM if self.plan.streamed else "50%"
                host.fill("/dev/shm", None)
            await self._meet()
            watch.start()
            await self._begin()
            self.lab.on_hit = self._hit
            talking = asyncio.create_task(self._talk())
            try:
                await self._moves()
            finally:
                talking.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await talking
            await self._end()
            watch.check()
        except Exception as error:
            self.result.outcome = NOT_JUDGED
            self.problem(f"{type(error).__name__}: {error}")
        finally:
            watch.stop()
            self.lab.on_hit = None
            await self._clean()
        self.result.problems += [f"two copies ran: {one}" for one in watch.doubles[:3]]
        self.result.seconds = time.monotonic() - self.began
        self.result.story += [f"{at - self.began:7.3f} copies: {what}" for at, what in watch.story]
        self.result.story.sort(key=lambda line: float(line.split()[0]))
        return self.result

    async def _meet(self) -> None:
        """All engines know each other."""
        for host in self.lab.hosts.values():
            async with asyncio.timeout(30):
                await host.sees(
                    lambda view: sum(one.state is NodeState.UP for one in view.nodes) == len(self.lab.hosts)
                )

    async def _await_newer_figures(self) -> None:
        """Wait until the home has newer figures of all nodes, unless a late fault prevents it."""
        began = time.monotonic()

        def fresh(node: NodeView) -> bool:
            return node.age_s is not None and node.age_s < time.monotonic() - began

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(QUIET_S):
                await self.home.sees(lambda view: all(node.me or fresh(node) for node in view.nodes))

    async def _begin(self) -> None:
        plan = self.plan
        for name in ("shared", "out0", "err"):
            os.close(os.open(self.file(name), os.O_CREAT | os.O_EXCL, 0o600))
        os.mkfifo(self.file("in"))
        self.stdin = os.open(self.file("in"), os.O_RDWR | os.O_NONBLOCK)
        job = ["/usr/bin/python3", "-I", "-S", str(self.lab.shared / "job.py"), self.file("shared")]
        words = ["omview", "run", "--name", self.name, "--on", plan.source, "--", *job]
        (self.lab.shared / "job.py").write_bytes((self.lab.here / "job.py").read_bytes())
        await self._sit(*words, str(plan.mib), str(plan.children), plan.lock or "none", self.file("lock"))
        await self._until(lambda: self._counted() > 10, 30, "the job did not start")
        view = await self._view()
        if view is None:
            raise RuntimeError("the job is not listed at its home")
        self.job = view.id
        self.note(f"runs, job {self.job[:8]}")

    async def _sit(self, *words: str) -> None:
        """Start what stands for the job at its home: at pipes, or at a terminal with only its errors elsewhere."""
        kind = "terminal" if self.plan.terminal else "spawn"
        files = (self.file("in"), self.file(f"out{self.rebooted}"), self.file("err"))
        self.deputy = int(await self.home.do(kind, words, *files))

    async def _ended_with(self) -> int | None:
        """The exit status of who stands for the job; one that came when the engine was just killed comes again."""
        status: int | None = await self.home.do("status", self.deputy)
        if status == 1 and self.rebooted and b"No engine runs here" in self._read("err"):
            os.truncate(self.file("err"), 0)
            await self.home.serve()
            await self._sit("omview", "attach", self.name)
            return None
        return status

    async def _sit_again(self) -> None:
        """Its home is back: somebody connects to the job again.  What was typed and not taken is gone."""
        os.close(os.open(self.file(f"out{self.rebooted}"), os.O_CREAT | os.O_EXCL, 0o600))
        with contextlib.suppress(BlockingIOError):
            # No real pipe outlives a reboot, and this one may still hold lines that the job has read.
            os.read(self.stdin, 1 << 16)
        await self._sit("omview", "attach", self.name)
        if self.ending:
            self._say_end()

    async def _moves(self) -> None:
        await self._migrate(self.plan.dest)
        if not self.ending:
            await self._settle()
        if self.plan.back and not self.ending and self.result.outcome == "?":
            view = await self._view()
            names = {1: "node1", 2: "node2", 3: "node3"}
            here = names.get(await self._number(view), "")
            if view is not None and view.state is JobState.RUNNING:
                await self._migrate(self.plan.third if here != self.plan.third else self.plan.dest)
                await self._settle()

    async def _number(self, view: JobView | None) -> int:
        if view is None:
            return 0
        for node in (await self.home.ask(SocketClient.snapshot)).nodes:
            if node.number == view.node:
                return int(node.name[-1])
        return 0

    async def _migrate(self, to: str) -> None:
        assert self.job is not None
        for _ in range(3):
            try:
                async with asyncio.timeout(max(MOVE_S, SETTLE_S)), await self.home.ready() as client:
                    moved = await client.migrate(self.job, to)
                    self.result.moves.append(f"to {moved.dest} in {moved.total_s:.2f} s")
            except EngineUnreachable:
                self.result.moves.append("home's engine died")
            except OmError as error:
                self.result.moves.append(error.text)
            except TimeoutError:
                self.result.moves.append("no end")
            self.note(f"move: {self.result.moves[-1]}")
            if self.result.fired or self.ending or "in" in self.result.moves[-1].split():
                return
            await self._await_newer_figures()  # refused before any fault: new engines may not know all nodes yet

    async def _settle(self) -> None:
        """All faults are taken back; the job runs, or it has ended, or it is in doubt."""
        while self.healing:
            await asyncio.wait(self.healing)
        for host in self.lab.hosts.values():
            await host.serve()
        counted = self._counted()
        deadline = time.monotonic() + SETTLE_S
        seen: JobView | None = None
        while time.monotonic() < deadline:
            if await self._ended_with() is not None:
                return
            with contextlib.suppress(OmError):
                seen = await self._view()
            if seen is not None and seen.state is JobState.DOUBT:
                self.result.outcome = "doubt"
                self.note(f"doubt: {seen.note}")
                return
            if seen is not None and seen.state is JobState.RUNNING and self._counted() > counted + 5:
                return
            await asyncio.sleep(0.1)
        state = f"{seen.state.value}, {seen.note}" if seen else "not listed"
        raise RuntimeError(f"the job did not settle: {state}, counted {self._counted() - counted}")

    async def _talk(self) -> None:
        """Type and send signals all the time."""
        client: SocketClient | None = None
        try:
            while True:
                await asyncio.sleep(0.03)
                if self.ending:
                    return
                self._type(f"line {self.typed}")
                if client is None:
                    with contextlib.suppress(OmError):
                        client = await self.home.client()
                elif self.typed % 3 == 0:
                    client = await self._signal(client)
        finally:
            if client:
                await client.close()

    def _type(self, line: str) -> None:
        with contextlib.suppress(BlockingIOError):
            os.write(self.stdin, line.encode() + b"\n")
            self.typed += 1

    async def _signal(self, client: SocketClient) -> SocketClient | None:
        assert self.job is not None
        self.sent += 1
        try:
            await client.signal(self.job, COUNTED)
        except EngineUnreachable:
            await client.close()
            return None
        except OmError:
            self.sent -= 1  # it was refused
        else:
            self.taken += 1
        return client

    # -- faults

    async def _hit(self, point: str, node: str) -> str:
        """Somebody stands at a fault point."""
        self.result.hits[point] += 1
        self.note(f"{node} {point}")
        answer = "go"
        for chain in self.waiting:
            if not chain or HALVES.get(chain[0].point, chain[0].point) != point:
                continue
            fault = chain.pop(0)
            if fault.point in HALVES:
                self.result.hits[fault.point] += 1
                self._later(self.dice.uniform(0.0, 0.06), self._do(fault))
            else:
                answer = await self._do(fault)
        return answer

    async def _do(self, fault: Fault) -> str:
        """Do it; what is to be answered to who waits."""
        host = self.host(fault.role)
        self.result.fired.append(str(fault))
        self.note(f"FAULT {fault} on {host.name}")
        kind = fault.action
        if kind in ("eio", "enospc"):
            return str(errno.EIO if kind == "eio" else errno.ENOSPC)
        if kind in ("engine", "torn"):
            self._kill_engine(host, fault)
        elif kind == "shim":
            self._kill_shims(host, fault)
        elif kind == "criu":
            self._later(self.dice.uniform(0, 0.08), self._kill_criu(host))
        elif kind == "cut":
            host.link(False)
            self._later(fault.seconds, self._heal(lambda: host.link(True)))
        elif kind == "split":
            others = [one for one in self.lab.hosts.values() if one is not host]
            host.split(self.dice.choice(others).address)
            self._later(fault.seconds, self._heal(lambda: host.split("")))
        elif kind == "worker":
            await self._kill_workers(host)
        elif kind == "slow":
            host.slow(self.dice.choice(("8mbit", "30mbit")))
            self._later(max(fault.seconds, 2.0), self._heal(lambda: host.slow("")))
        elif kind in ("full", "disk"):
            place = "/dev/shm" if kind == "full" else "/run"
            host.fill(place, self.dice.choice((0, 4096, 300_000)))
            self._later(fault.seconds, self._heal(lambda: host.fill(place, None)))
        elif kind == "memory":
            self._squeeze(host, fault)
        elif kind == "reboot":
            await self._reboot(host, fault)
        elif kind == "gone":
            await self._lose_home()
        elif kind == "type" and not self.ending:
            for _ in range(5):
                self._type(f"line {self.typed}")
        elif kind == "exit":
            self._finish()
        elif kind in ("again", "cancel"):
            self._later(0, self._ask(kind))
        return "go"

    def _later(self, seconds: float, what: Coroutine[Any, Any, Any]) -> None:
        async def wait() -> None:
            try:
                await asyncio.sleep(seconds)
            except asyncio.CancelledError:
                what.close()
                raise
            await what

        task = asyncio.create_task(wait())
        self.healing.add(task)
        task.add_done_callback(self._healed)

    def _healed(self, task: asyncio.Task[None]) -> None:
        self.healing.discard(task)
        if not task.cancelled() and (error := task.exception()):
            self.problem(f"the run itself failed: {error!r}")

    async def _heal(self, deed: Any) -> None:
        self.note("healed")
        deed()

    async def _lose_home(self) -> None:
        raise NotImplementedError  # see `heirs.py`

    def _kill_engine(self, host: Host, fault: Fault) -> None:
        pid = host.engine()
        kill(pid)
        if host is self.home:
            self.home_died = True
        if fault.action == "torn" and self.job:
            host.tear(self.job)
        self._later(fault.seconds, self._serve(host, pid))

    async def _serve(self, host: Host, killed: int = 0) -> None:
        if killed:
            await host.engine_gone(killed)
        self.note(f"{host.name} engine starts")
        await host.serve()

    def _kill_shims(self, host: Host, fault: Fault) -> None:
        watch = self.lab.watch()
        for copy in watch.look():
            if copy.host == host.name:
                self.note(f"killed shim of a {copy.state} copy")
                self._may_die(copy.state, host)
                kill(copy.shim)
        for shim in watch.shims(host.name):
            kill(shim)

    async def _kill_workers(self, host: Host) -> None:
        """Who carries an image; not the fork server that they come from."""
        found = {pid: parent for pid, parent in await host.do("processes", "transfer.fork_server")}
        idle = await host.do("named", "omview-idle")
        await host.do("strike", [pid for pid, parent in found.items() if parent in found and pid not in idle])

    def _may_die(self, state: str, host: Host) -> None:
        """Where a copy's death is the job's, or nobody can know."""
        if self.plan.streamed and host is self.host("source"):
            self.legal |= {"lost", "killed"}  # the images are not all of it
        if host.name in (self.plan.dest, self.plan.third):
            self.may_lose |= {"doubt", "killed"}  # the word to go on may come before the news of its death
        if state == "running" or not {"source.ship.last", "source.seal.before_record"} & set(self.result.hits):
            # later there are whole images
            self.legal.add("killed")
        if host is self.host("source") and "source.undo.before_record" in self.result.hits:
            self.legal.add("killed")  # it, or a part of it, may run again
        if host.name in (self.plan.dest, self.plan.third) and {"home.go.before_send", "dest.go.before_record"} & set(
            self.result.hits
        ):
            self.legal |= {"doubt", "killed"}

    async def _kill_criu(self, host: Host) -> None:
        if host is self.host("source"):
            self.legal.add("status -5")  # it was just putting its code into the job: `shim/lifecycle/freezer.py`
        deadline = time.monotonic() + 2
        watch = self.lab.watch()
        while time.monotonic() < deadline:
            if found := watch.criu(host.name):
                for pid in found:
                    kill(pid)
                self.note(f"killed criu on {host.name}")
                return
            await asyncio.sleep(0.001)
        self.note("there was no criu to kill")

    def _squeeze(self, host: Host, fault: Fault) -> None:
        if not host.squeeze(self.dice.choice((0, 1 << 20, 4 << 20))):
            self.note("there is no memory limit here")
            return
        self._may_die("running" if host is self.host("source") else "stopped", host)
        self.home_died = self.home_died or host is self.home

        async def back() -> None:
            host.squeeze(None)
            await host.serve()

        self._later(1.0, back())

    async def _reboot(self, host: Host, fault: Fault) -> None:
        seen = set(self.result.hits)
        if host.name in (self.plan.source, self.plan.dest, self.plan.third):
            self.legal.add("doubt")
        ran_here = any(copy.host == host.name and copy.state == "running" for copy in self.lab.watch().look())
        self.went_down.add(host.name)
        if {self.plan.source, self.plan.dest} <= self.went_down:
            self.legal.add("lost")
        only = "dest.sealed.after_record" not in seen or "dest.void.before_delete" in seen
        if ran_here or (host is self.host("source") and only):
            self.legal.add("lost")  # the destination has no whole images, or has given them up
        if "source.undo.before_record" in seen or "dest.go.after_record" in seen:
            self.legal.add("lost")
        if host is self.home:
            self.home_died, self.deputy = True, 0
            self.rebooted += 1
        await host.do("reboot", IN_MEMORY)
        host.forget_groups()
        self._later(fault.seconds, self._back(host))

    async def _back(self, host: Host) -> None:
        """After a reboot."""
        await self._serve(host)
        if host is self.home:
            await self._sit_again()

    async def _ask(self, kind: str) -> None:
        """Somebody asks for another move meanwhile, or takes this one back."""
        assert self.job is not None
        try:
            async with asyncio.timeout(10), await self.home.client() as client:
                if kind == "cancel":
                    self.note(await client.cancel_move(self.job))
                else:
                    await client.migrate(self.job, self.plan.third)
        except OmError as error:
            self.note(f"{kind}: {error.text}")
        except TimeoutError:
            self.note(f"{kind}: no answer")

    def _finish(self) -> None:
        if not self.ending:
            self.ending = True
            self._say_end()

    def _say_end(self) -> None:
        self.due = 0 if self.home_died else self.taken  # one under way may still come, or find that the job has ended
        os.write(self.stdin, b"end %d %d\n" % (self.plan.status, self.due))  # signals have no order with what is typed
        self.note("told to end")

    # -- the end, and what must hold

    async def _end(self) -> None:
        again = self.result.outcome == "doubt" and await self._decide()
        self._finish()
        while self.healing:
            await asyncio.wait(self.healing)
        for host in self.lab.hosts.values():
            await host.serve()
        status = await self._status()
        if status is None and not self.choice and (seen := await self._view()) and seen.state is JobState.DOUBT:
            again = await self._decide()  # it had been told to end before
            status = await self._status()
        self.note(f"the deputy ended with {status}")
        view = await self._view()
        if status is None:
            state = f"{view.state.value}, {view.note}" if view else "not listed"
            self.problem(f"the job did not end within {SETTLE_S:g} s: {state}")
            return
        if status in (-9, 137):
            self.result.outcome = "killed"
        elif status == 255 and view is not None and (view.state is JobState.LOST or self.choice == "drop"):
            self.result.outcome = "lost"
        elif status == self.plan.status:
            self.result.outcome = "ok"
        else:
            self.result.outcome = f"status {status}"
        if self.choice:
            wanted = "lost" if self.choice == "drop" else "ok"
            if self.result.outcome != wanted:
                self.problem(f"{self.result.outcome} after {self.choice}: {view.note if view else ''}")
            self.result.outcome = f"doubt, {self.choice}"
        elif self.result.outcome not in self._legal():
            self.problem(f"{self.result.outcome}, but only {sorted(self._legal())} may be: {view.note if view else ''}")
        await self._check_output(whole=self.result.outcome in ("ok", "doubt, rerun", "doubt, salvage"), again=again)
        await self._check_quiet()

    async def _decide(self) -> bool:
        """Somebody answers a doubt; whether what the job did after the cut may happen again."""
        assert self.job is not None
        if "doubt" not in self._legal():
            self.problem("a doubt where there must be none")
        view = await self._view()
        assert view is not None
        assert view.doubt is not None
        words = [choice.word for choice in view.doubt.choices]
        self.choice = words[(self.plan.seed + self.other) % len(words)]
        self.note(f"{self.choice}: {await self.home.ask(self._resolve)}")
        if self.choice != "drop" and not self.ending:
            before = self._counted()
            await self._until(lambda: self._counted() > before + 5, SETTLE_S, f"{self.choice} did not let it go on")
        return self.choice != "drop"

    async def _resolve(self, client: SocketClient) -> str:
        """Give the answer, unless an engine that was killed before it could confirm it has already taken it."""
        assert self.job is not None
        job = next((job for job in (await client.snapshot()).jobs if job.id == self.job), None)
        if job is None or job.doubt is None:
            return "taken already"
        return await client.resolve(self.job, self.choice)

    def _legal(self) -> set[str]:
        """The outcomes that may be after what was done."""
        went_on = {"home.go.before_send", "dest.go.before_record"} & set(self.result.hits)
        return self.legal | (self.may_lose if went_on else set())

    async def _status(self) -> int | None:
        deadline = time.monotonic() + SETTLE_S
        while time.monotonic() < deadline:
            status = await self._ended_with()
            if status is not None:
                return status
            view = None
            with contextlib.suppress(OmError):
                view = await self._view()
            doubt = view.doubt if view is not None and view.state is JobState.DOUBT else None
            # A fault may strike while the job's files come home.  Its node is then missing until the link is back.
            if doubt is not None and ("doubt" in self._legal() or doubt.unheard_s is None):
                return None
            await asyncio.sleep(0.1)
        return None

    def _read(self, name: str) -> bytes:
        with open(self.file(name), "rb") as file:
            return file.read()

    def _counted(self) -> int:
        return self._read("shared").count(b"\n")

    def _check_shared(self, again: bool) -> int:
        """The job did each of its deeds once, in order; with `again` those after one moment twice.  How many?"""
        lines = self._read("shared").decode().splitlines()
        number = 0
        for at, line in enumerate(lines):
            if again and int(line.split()[0]) < number:
                number, again = int(line.split()[0]), False
            if int(line.split()[0]) != number:
                near = " / ".join(lines[max(0, at - 2) : at + 3])
                self.problem(f"deed {number} is {line!r}: {near}")
                return number
            number += 1
        return number

    async def _printed(self, said: bytes, whole: bool, again: bool) -> tuple[bytes, list[bytes]]:
        """Its output and errors, as those at its home saw them; after a reboot in pieces, and whole in its log."""
        if not self.rebooted:
            return self._read("out0"), self._read("err").splitlines()
        seen = [self._read(f"out{number}") for number in range(self.rebooted + 1)]
        if not self.choice and not (said.startswith(seen[0]) and all(piece in said for piece in seen)):
            self.problem("what was printed between reboots is no part of it")
        if whole and not is_end(seen[-1], said, again):
            self.problem(f"the last to connect did not see the end, but {seen[-1][-40:]!r}")
        for stream in ("1", "2"):
            os.close(os.open(self.file(f"log{stream}"), os.O_CREAT | os.O_TRUNC, 0o600))
        reader = await self.home.do(
            "spawn", ["omview", "logs", self.job], "/dev/null", self.file("log1"), self.file("log2")
        )
        async with asyncio.timeout(30):
            status = None
            while status is None:
                await asyncio.sleep(0.05)
                status = await self.home.do("status", reader)
        if status:
            self.problem(f"omview logs: {self._read('log2')[-200:]!r}")
        return self._read("log1"), self._read("log2").splitlines()

    async def _check_output(self, whole: bool, again: bool) -> None:
        done = self._check_shared(again)
        said = b"".join(b"%d\n" % number for number in range(done))
        out, lines = await self._printed(said, whole, again)
        if again and out != said:
            out = once(out, said)
        if out != said if whole else not said.startswith(out):
            at = next((n for n, (a, b) in enumerate(zip(out, said, strict=False)) if a != b), min(len(out), len(said)))
            self.problem(f"output differs at byte {at} of {len(said)}: {out[at : at + 20]!r}, {len(out)} came")
        lines = [line for line in lines if not line.startswith(b"omview:")]
        echoes = [b"in %d: line %d" % (number, number) for number in range(self.typed)]
        if self.rebooted:  # what was typed and not taken went with its terminal
            echoes = self._echoes([line for line in lines if not line.startswith(b"end ")])
        if not whole:
            lines = [line for line in lines if not line.startswith(b"end ")]
            if lines != echoes[: len(lines)]:
                self.problem("the echo of what was typed is not in order")
            return
        if again:
            lines = [*once(lines[:-1], echoes), *lines[-1:]]
        if lines[:-1] != echoes:
            wrong = next((n for n, (a, b) in enumerate(zip(lines, echoes, strict=False)) if a != b), len(lines) - 1)
            self.problem(f"{self.typed} lines were typed, {len(lines) - 1} came; first wrong: {wrong} {lines[wrong]!r}")
        words = dict(word.split("=") for word in lines[-1].decode().split()[1:]) if lines else {}
        signals = int(words.get("signals", -1))
        if words.get("memory") != "whole" or words.get("n") != str(done) or words.get("lock") == "lost":
            self.problem(f"the job says {words}")
        least = 0 if self.home_died else self.due
        if not least <= signals <= self.sent:
            self.problem(f"{least} to {self.sent} signals were sent, {signals} counted")

    def _echoes(self, lines: list[bytes]) -> list[bytes]:
        """What must have been echoed where some lines may never have come: all else in order, and once."""
        last, echoes = -1, []
        for number, line in enumerate(lines):
            typed = int(line.rpartition(b" ")[2])
            echoes.append(b"in %d: line %d" % (number, max(typed, last + 1)))
            last = typed
        return echoes

    async def _check_quiet(self) -> None:
        """After a while nothing is left of it anywhere."""
        deadline = time.monotonic() + QUIET_S
        left: list[str] = []
        while time.monotonic() < deadline:
            left = await self._left()
            if not left:
                return
            await asyncio.sleep(0.2)
        self.problem(f"left after {QUIET_S:g} s: {', '.join(left)}")

    async def _left(self) -> list[str]:
        left = []
        watch = self.lab.watch()
        for name, host in self.lab.hosts.items():
            left += [f"{name}: pod {pid}" for pid in watch.shims(name)]
            for pattern in (f"/dev/shm/omview-*/{self.job}-*", f"{ROOT}/run/omview/jobs/{self.job}/*.*/pod.lock"):
                left += [f"{name}: {path}" for path in await host.do("find", pattern)]
            found = {pid: parent for pid, parent in await host.do("processes", "transfer.fork_server")}
            # The fork server of an engine stays for the next move, and so do its idle children; none is an orphan.
            for pid in await host.do("named", "omview-idle"):
                if found.get(pid) in found:
                    del found[pid]
            left += [f"{name}: worker {pid}" for pid, parent in found.items() if parent in found or parent == 1]
            left += [f"{name}: {path}" for path in host.groups(f"omview-{(self.job or '')[:16]}")]
        journal = self.home.journal(self.job or "")
        if journal is None or journal.end is None:
            left.append("the journal has no end")
        elif journal.leftovers:
            left.append(f"the journal waits for {len(journal.leftovers)} nodes")
        return left

    async def _clean(self) -> None:
        """As before, also after a failure."""
        for task in tuple(self.healing):
            task.cancel()
        for host in self.lab.hosts.values():
            try:
                host.heal()
            except (RuntimeError, OSError) as error:
                self.problem(f"{host.name} cannot be healed: {error}")
                continue
            logs = host.logs()
            log = "".join(path.read_text(errors="replace") for path in logs)
            if "Traceback" in log:
                where = log.index("Traceback")
                self.problem(f"{host.name}: " + " | ".join(log[max(0, where - 200) : where + 1800].splitlines()[-16:]))
                for path in logs:
                    os.truncate(path, 0)
            if self.result.problems:
                self.result.story += [f"99999 {host.name} log: {line}" for line in log.splitlines()[-25:]]
                for path in host.root.glob(f"{ROOT}/run/omview/jobs/{self.job}/*/shim.log".lstrip("/")):
                    said = path.read_text(errors="replace").splitlines()[-25:]
                    self.result.story += [f"99999 {host.name} {path.parent.name}/shim.log: {line}" for line in said]
        if self.result.problems:
            with contextlib.suppress(OSError):
                said = [line for line in self._read("err").decode(errors="replace").splitlines() if "line" not in line]
                self.result.story += [f"99998 err: {line}" for line in said[-8:]]
        if self.deputy:
            with contextlib.suppress(Exception):
                await self.home.do("kill", self.deputy)
        if self.stdin >= 0:
            os.close(self.stdin)
        for path in self.lab.shared.glob(f"*-{self.plan.seed}"):
            path.unlink()

    async def _view(self) -> JobView | None:
        view = await self.home.ask(SocketClient.snapshot)
        return next((job for job in view.jobs if job.name == self.name and job.id == (self.job or job.id)), None)

    async def _until(self, true: Any, seconds: float, text: str) -> None:
        await until(true, seconds, lambda: f"{text}: {self._read('err').decode(errors='replace')}")


def is_end(seen: bytes, said: bytes, again: bool) -> bool:
    """Whether a viewer saw all from some moment on.  With `again` the count may go back once, and then end lower."""
    numbers = [int(line) for line in seen.split()[1:]]  # the first may be half a line
    jumps = [b - a for a, b in zip(numbers, numbers[1:], strict=False) if b != a + 1]
    went_back_once = again and len(jumps) == 1 and jumps[0] <= 0
    return numbers[-1] == int(said.split()[-1]) if went_back_once else said.endswith(seen)


def once[S: (bytes, list[bytes])](seen: S, wanted: S) -> S:
    """Without what was printed before a person had it happen again: the beginning, then all from some moment on."""
    common = next(
        (n for n, (a, b) in enumerate(zip(seen, wanted, strict=False)) if a != b), min(len(seen), len(wanted))
    )
    start = len(wanted) - (len(seen) - common)
    return wanted if 0 <= start <= common and wanted[start:] == seen[common:] else seen
