"""A scene for each order about a job, and the means to disturb it; see tests/engine/test_order_sweep.py.

A scene prepares real engines and returns the request, and a function that says whether it has been carried out.
"""

import asyncio
import contextlib
import itertools
import os
import signal
import subprocess
import sys
import types

from omcore.client import connect
from omcore.common import faults
from omcore.errors import OmError
from omcore.handoff.records import CopyState
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.moves.driver.preflight import Preflight
from omcore.protocol import requests
from omcore.types import Pace, ProcKey, Resources, replace
from tests.support import queuekit
from tests.support.engines.faults import state_at
from tests.support.engines.kit import meet, spec
from tests.support.engines.shared import left_on
from tests.support.recoverykit import Job, power_off
from tests.support.waiting import until

LARGE = "memory = os.urandom(40 << 20)"
LOCKS = f"import fcntl; fcntl.flock(locked := open('locked', 'w'), fcntl.LOCK_EX); {LARGE}"
PARENT = "import os, time\nif not os.fork():\n    memory = os.urandom({}); open('ready', 'w').close()\ntime.sleep(600)"


class Bug(Exception):
    """An error that no step foresees."""


def _waits_in(work):
    """Name the innermost line of a handler at which it is suspended, leaving out the engine's general helpers."""
    found = "its handler"
    while frame := getattr(work, "cr_frame", None):
        if "/omcore/" in (file := frame.f_code.co_filename) and "/runtime/" not in file:
            found = f"{work.__qualname__}:{frame.f_lineno}"
        work = work.cr_await
    return found


class World:
    """Three engines and `sim`, a job with checkpoints, which must survive whatever happens to an order."""

    def __init__(self, engines, place, monkeypatch):
        self.engines = self.ash, self.birch, self.cedar = engines
        self.place, self.patch = place, monkeypatch
        self.numbers = itertools.count(1)
        self.passed = []  # the moments of the latest order
        self._at, self._act, self._watching = None, None, False
        self._request, self._over = None, asyncio.Event()
        self._strays = []

    async def begin(self, scene):
        if scene in (streamed, streamed_with_locks, streamed_part):
            self.patch.setattr(Preflight, "_is_short", lambda *_: True)
        await meet(*self.engines)
        setup = {streamed: LARGE, streamed_with_locks: LOCKS, with_locks: LOCKS}.get(scene, "")
        self.sim = await Job.start(self.ash, self.place, setup)
        self.sim.stream.cancel()  # unread, its messages would fill the client's buffer and block all answers
        self.patch.setattr(faults, "SOCKET_PATH", "in this process")
        self.patch.setattr(faults, "environment", dict)
        self.patch.setattr(faults, "_report", self.reach)
        answer = self.ash.node.answers.to_front_end

        async def watched(caller, request):
            if request != self._request:
                return await answer(caller, request)
            self._request = None
            try:
                return await self._pausing(answer(caller, request))
            finally:
                self._over.set()

        self.patch.setattr(self.ash.node.answers, "to_front_end", watched)

    @types.coroutine
    def _pausing(self, work):
        """Await a request's handler; each place at which it waits is a moment."""
        step, value = work.send, None
        while True:
            try:
                awaited = step(value)
            except StopIteration:
                return
            self.reach(f"wait in {_waits_in(work)}")
            try:
                step, value = work.send, (yield awaited)
            except BaseException as error:
                step, value = work.throw, error

    def reach(self, moment):
        if self._watching and moment not in self.passed:
            self.passed.append(moment)
            if moment == self._at:
                self._act()

    async def order(self, request, at=None, bug=False):
        """Send a request.  At the moment `at` hang up, or raise `Bug`.  Return its error, if the caller gets one."""
        client, loop = await connect(self.ash.places.socket), asyncio.get_running_loop()

        def act():
            if bug:
                raise Bug(at)
            loop.call_soon_threadsafe(client._writer.transport.abort)

        self.passed, self._at, self._act, self._watching = [], at, act, True
        self._request, self._over = request, asyncio.Event()
        problem = None
        try:
            async with asyncio.timeout(90):
                stream = client.open(request)
                if at == "sent":
                    self.passed.append(at)
                    client._writer.close()
                try:
                    async for _ in stream:
                        pass
                except OmError as error:
                    problem = error
                await self._over.wait()
            await until(lambda: not self._left("move"))
        finally:
            self._watching = False
            await client.close()
        return problem

    def _left(self, *kinds):
        found = (left for engine in self.engines if not engine.closed for left in left_on(engine))
        return [left for left in found if left.split()[3] in kinds]

    @property
    def elsewhere(self):
        return "birch" if self.sim.home.runner == self.ash.node.me else "ash"

    async def check(self):
        """Assert that nothing is open or reserved, and that `sim` takes a checkpoint and moves."""
        ash, sim = self.ash, self.sim
        await self._end_others()
        with contextlib.suppress(AssertionError):  # the next line says what is left
            await until(lambda: not self._left("move", "reservation") and len(self._left("pod")) == 1, 30)
        assert self._left("move", "reservation") == []
        assert len(self._left("pod")) == 1
        await sim.checkpoint()
        assert (await ash.client.migrate(sim.id, self.elsewhere)).ok
        assert await sim.do("6 * 7") == "42"

    async def _end_others(self):
        ash = self.ash
        if ash.node.context.settings.drain:
            await until(lambda: not ash.node.drain.running)
            async for _ in ash.client.drain_node("ash", "undrain"):
                pass
        await ash.client.lock(self.sim.id, False)
        for job in [*ash.node.jobs.queue.entries, *ash.node.jobs.homes]:
            if job != self.sim.id:
                with contextlib.suppress(OmError):  # it has ended
                    await ash.client.signal(job, signal.SIGKILL)
        self.end()

    def end(self):
        while self._strays:
            os.killpg(self._strays[-1].pid, signal.SIGKILL)
            self._strays.pop().wait()

    def name(self):
        return f"other{next(self.numbers)}"

    async def start(self, *command, **more):
        run = replace(spec(*command or ("sleep", "600"), detach=True), name=self.name(), cwd=str(self.place), **more)
        return self.ash.node.jobs.homes[(await self.ash.client.start(run)).job]

    async def stray(self):
        """Start a program that is no job, and return its PID."""
        words = ["sh", "-c", "sleep 600 & wait"]  # an engine does not adopt its own children
        quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        shell = await asyncio.to_thread(subprocess.Popen, words, cwd="/", start_new_session=True, **quiet)
        self._strays.append(shell)
        await until(
            lambda: [(one.name, one.state) for one in procfs.stats(procfs.children(shell.pid))] == [("sleep", "S")]
        )
        return procfs.children(shell.pid)[0]

    def runs_at(self, engine, wanted):
        homes = self.ash.node.jobs.homes.values()
        return any(wanted(home.meta) and engine.node.jobs.jobs.running_pod(home.id) for home in homes)


async def plain(world):
    to, sim = world.elsewhere, world.sim
    return requests.Migrate(sim.id, to), lambda: sim.runs_on(*world.engines) == [to]


async def streamed(world):
    return await plain(world)


async def with_locks(world):
    return await plain(world)


async def streamed_with_locks(world):
    return await plain(world)


async def part(world, size=0):
    (world.place / "ready").unlink(missing_ok=True)
    whole = await world.start(sys.executable, "-S", "-c", PARENT.format(size))
    await until((world.place / "ready").exists)
    child = tree(world.ash.node.jobs.copies[whole.id].root_pid())[-1]
    request = requests.MovePart(whole.id, child, "birch")
    return request, lambda: world.runs_at(world.birch, lambda meta: meta.part_of == whole.id)


async def streamed_part(world):
    return await part(world, 40 << 20)


async def gather(world):
    request, _ = await part(world)
    await world.ash.client.move_part(request.job, request.pid, "birch")
    request = requests.Migrate(request.job, "home")
    return request, lambda: world.runs_at(world.ash, lambda meta: meta.part_of == request.job)


async def adopt(world):
    pid = await world.stray()
    return requests.Adopt(pid, "birch"), lambda: world.runs_at(world.birch, lambda meta: meta.deputy == pid)


async def adopt_at(world):
    request, done = await adopt(world)
    key = ProcKey(world.ash.node.info.number, request.pid, procfs.stat(request.pid).start)
    return requests.AdoptAt(key, "birch"), done


async def run(world):
    wanted = replace(spec("sleep", "600", on="birch", detach=True), name=world.name())
    return requests.Run(wanted), lambda: world.runs_at(world.birch, lambda meta: meta.name == wanted.name)


async def queue(world):
    request, done = await run(world)
    return requests.Run(replace(request.spec, queue=Resources(1))), done


async def drain(world):
    if world.elsewhere == "ash":
        await world.ash.client.migrate(world.sim.id, "ash")
    return requests.Drain("ash", "drain"), lambda: world.sim.runs_on(*world.engines) in (["birch"], ["cedar"])


async def _slow_move(world):
    """Return a job that is on its way to ash for a long time."""
    (world.place / "ready").unlink(missing_ok=True)
    home = await world.start(sys.executable, "-S", "-c", PARENT.format(4 << 20), on="birch")
    await until((world.place / "ready").exists)
    moving = asyncio.create_task(world.ash.client.migrate(home.id, "ash", pace=Pace(rate=65536)))
    moving.add_done_callback(lambda task: task.exception())
    await until(lambda: state_at(world.birch, home.id) is CopyState.FROZEN)
    return home, lambda: not home.moving and world.birch.node.jobs.jobs.running_pod(home.id)


async def cancel_move(world):
    home, stays = await _slow_move(world)
    return requests.CancelMove(home.id), stays


async def carry(world):
    home, stays = await _slow_move(world)
    return requests.Carry(home.id, "void"), stays


async def set_job(world):
    sim, number = world.sim, next(world.numbers)
    return requests.SetJob(sim.id, ("max-moves", str(number))), lambda: sim.home.meta.wishes.moves_hour == number


async def lock(world):
    return requests.Lock(world.sim.id, True), lambda: world.sim.home.meta.locked


async def kill(world):
    home = await world.start(on="birch")
    return requests.Signal(home.id, signal.SIGTERM), lambda: home.status == -signal.SIGTERM


async def checkpoint(world):
    def newest():
        return max(
            (serial for one in world.engines for serial in one.node.jobs.recovery.keeper.store.of(job)), default=0
        )

    job = world.sim.id
    before = newest()
    return requests.Checkpoint(job), lambda: newest() != before


async def _on_a_lost_node(world, home):
    await until(lambda: home.streams.heard)
    await power_off(world.cedar)
    await until(lambda: home.hearing.silent_s)


async def _with_cedar(world):
    if world.cedar.closed:
        await world.cedar.reopen()
        await meet(*world.engines)


async def restore(world):
    await _with_cedar(world)
    sim = world.sim
    await world.ash.client.migrate(sim.id, "cedar")
    await sim.checkpoint()
    await _on_a_lost_node(world, sim.home)
    return requests.Restore(sim.id, on="ash", sure=True), lambda: sim.runs_on(*world.engines) == ["ash"]


async def resolve(world):
    await _with_cedar(world)
    home = await world.start(on="cedar")
    await _on_a_lost_node(world, home)
    return requests.Resolve(home.id, "drop"), lambda: home.given_up


async def save(world):
    home = await world.start()
    path = world.place / f"{home.meta.name}.omview"
    return requests.Save(home.id, str(path), libraries=False), lambda: home.end and os.path.exists(path)


async def resume_file(world):
    saving, _ = await save(world)
    await world.ash.client.save(saving)
    request, old = requests.ResumeFile(saving.path, detach=True), (saving.job, world.sim.id)
    return request, lambda: world.runs_at(world.ash, lambda meta: meta.id not in old)


async def suspend(world):
    home = await world.start()
    return requests.Suspend(home.id), lambda: home.suspended and not home.saving


async def resume(world):
    request, _ = await suspend(world)
    await world.ash.client.suspend(request)
    return requests.Resume(request.job, "birch"), lambda: world.birch.node.jobs.jobs.running_pod(request.job)


async def _held_list(world):
    """Return a list of which no task starts, and whose second task is cancelled."""
    job = await queuekit.submit(world.ash, world.place, ["sleep 600"] * 3, world.name(), at_once=1)
    entry = world.ash.node.jobs.queue.entries[job]
    await until(lambda: entry.running)
    await world.ash.client.cancel_task(job, 2)
    return job, entry


async def retry(world):
    job, entry = await _held_list(world)
    return requests.Retry(job), lambda: entry.counts["waiting"] == 2


async def retry_task(world):
    job, entry = await _held_list(world)
    return requests.RetryTask(job, 2), lambda: entry.counts["waiting"] == 2


async def cancel_task(world):
    job, entry = await _held_list(world)
    return requests.CancelTask(job, 3, signal.SIGTERM), lambda: entry.counts["cancelled"] == 2


async def correct_tasks(world):
    job, entry = await _held_list(world)
    before = entry.size_bytes
    return requests.CorrectTasks(job, {2: "true"}), lambda: entry.size_bytes > before


async def steer_batch(world):
    made = await queuekit.batch(world.ash, world.place, "sleep 600", indexes=(1, 2), at_once=1)
    entry = world.ash.node.jobs.queue.entries[made.job]
    await until(lambda: entry.running)
    return requests.SteerBatch(made.number, "cancel", 2), lambda: entry.counts["cancelled"] == 1


SCENES = {
    requests.Migrate: (plain, streamed, with_locks, streamed_with_locks, gather),
    requests.MovePart: (part, streamed_part),
    requests.Adopt: (adopt,),
    requests.AdoptAt: (adopt_at,),
    requests.Run: (run, queue),
    requests.Drain: (drain,),
    requests.CancelMove: (cancel_move,),
    requests.Carry: (carry,),
    requests.Resolve: (resolve,),
    requests.SetJob: (set_job,),
    requests.Lock: (lock,),
    requests.Signal: (kill,),
    requests.Checkpoint: (checkpoint,),
    requests.Restore: (restore,),
    requests.Save: (save,),
    requests.ResumeFile: (resume_file,),
    requests.Suspend: (suspend,),
    requests.Resume: (resume,),
    requests.Retry: (retry,),
    requests.RetryTask: (retry_task,),
    requests.CancelTask: (cancel_task,),
    requests.CorrectTasks: (correct_tasks,),
    requests.SteerBatch: (steer_batch,),
}
