"""Takes a scene through one of the five ways of moving, between two real engines.

A scene knows nothing of this: inside `Way.taken()`, its `home()` gives it jobs whose `hop()` goes that way, and whose
`undone()` is such a move that fails.  After a refusal the scene goes on, which shows that the program is unharmed.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import inspect
import os
import signal
import struct
import sys
import termios
from types import ModuleType
from unittest import mock

from omcore.errors import CheckpointFailed, MigrationError, NotMovable, OmError, Refused
from omcore.files.places.proof import Proof
from omcore.host.linux import procfs
from omcore.moves.driver.preflight import Preflight
from omcore.pods.control.events import Ended, Output
from omcore.pods.control.pod import Pod
from omcore.preflight import room
from omcore.protocol import requests
from omcore.types import RunSpec
from tests.support.engines.kit import Engine, attached
from tests.support.pods import kit
from tests.support.scenes.parent import PARENT

NAMES = ("plain", "streamed", "part", "adoption", "saved", "separate")
"""The last is a plain move between nodes that share no disk."""
FAULT = "the test has made this move fail"
_PORT_IS_TAKEN = ("Address already in use", "socket back: Cannot assign requested address")


def scenes_of(module: ModuleType) -> list[str]:
    """Return the names of a module's scenes: its coroutines without arguments, except those marked `in_pods_only`."""
    return [
        name
        for name, one in vars(module).items()
        if inspect.iscoroutinefunction(one)
        and one.__module__ == module.__name__
        and not inspect.signature(one).parameters
        and not hasattr(one, "in_pods_only")
    ]


def _at_least_a_byte(pids, rss_bytes):
    """A restored shell may have fewer resident pages than its stack counts, which would leave nothing to stream."""
    return max(1, room.streamed_bytes(pids, rss_bytes))


class Way:
    """One way of moving, in the role of `kit.Home`.

    Afterwards it has the number of `moves`, and the `refusals`, each as "code: text".
    """

    def __init__(self, name: str, home: Engine, other: Engine) -> None:
        self.name, self.home, self.other = name, home, other
        self.moves = 0
        self.refusals: list[str] = []
        self._jobs: list[Job] = []

    @contextlib.contextmanager
    def taken(self):
        with contextlib.ExitStack() as stack:
            stack.enter_context(mock.patch.object(kit, "Home", return_value=self))
            if self.name == "streamed":
                stack.enter_context(mock.patch.object(Preflight, "_is_short", return_value=True))
                stack.enter_context(mock.patch("omcore.preflight.room._LEAST_STREAMED", 0))
                stack.enter_context(mock.patch("omcore.preflight.steps.streamed_bytes", _at_least_a_byte))
            if self.name == "separate":  # both engines are on this machine, so the proof has to be made to fail
                stack.enter_context(mock.patch.object(Proof, "is_shared", return_value=False))
            yield

    async def start(self, command, tty=()):
        job = {"part": Part, "adoption": Adopted, "saved": Saved, "streamed": Streamed}.get(self.name, Job)(self)
        await job.start(tuple(command), tty)
        self._jobs.append(job)
        return job

    async def clean(self):
        while self._jobs:
            await self._jobs.pop().end()


class Job:
    """A job that moves as a whole, in the role of `kit.Job`."""

    def __init__(self, way: Way) -> None:
        self.way, self.client, self.sink = way, way.home.client, kit.Sink()
        self.id = None  # of the job that the program is
        self._typed = 0

    async def start(self, command, tty):
        self._stream = self.client.run(RunSpec(command, cwd="/", env=kit.environment(), tty=tty))
        self.id = self._whole = await attached(self._stream)
        self._listening = asyncio.create_task(self._listen())

    async def _listen(self):
        async for item in self._stream:
            if isinstance(item, requests.Output):
                self.sink(Output(item.stream, item.offset, item.data))
                self._stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
            elif isinstance(item, requests.JobEnded):
                self.sink(Ended(item.status, {}))
                return

    @property
    def pid(self):
        """Of the program, until its first move."""
        return self.way.home.node.jobs.copies[self._whole].root_pid()

    def type(self, data):
        self._stream.send(requests.Input(self._typed, data))
        self._typed += len(data)

    def eof(self):
        self._stream.send(requests.Input(self._typed, b"", True))

    async def end(self):
        with contextlib.suppress(OmError):  # it has ended
            await self.client.signal(self._whole, signal.SIGKILL)
        async with asyncio.timeout(kit.LIMIT_S):
            await self._listening

    async def hop(self, tcp="", kill_first=False):
        """The engines decide what becomes of connections, and which copy ends first."""
        try:
            await self._move()
        except (Refused, NotMovable) as refusal:
            self._note(refusal)
        except MigrationError as error:
            if not (kill_first and any(words in error.text for words in _PORT_IS_TAKEN)):
                raise
            self.way.refusals.append(f"one_network: {error.text}")
        else:
            self.way.moves += 1

    async def undone(self, tcp=""):
        with self._failing_once():
            try:
                await self._move()
            except (Refused, NotMovable) as refusal:
                self._note(refusal)
            except OmError as error:
                if FAULT not in error.text:
                    raise
            else:
                raise AssertionError("the move has not met its fault")

    def _note(self, refusal):
        self.way.refusals.append(f"{refusal.code}: {refusal.text}")

    async def _move(self):
        at_home = self.way.home.node.jobs.homes[self.id].runner == self.way.home.node.me
        await self.client.migrate(self.id, (self.way.other if at_home else self.way.home).config.name)

    @contextlib.contextmanager
    def _failing_once(self):
        faults = [CheckpointFailed(FAULT)]

        def failing(name):
            real = getattr(Pod, name)

            async def call(*arguments, **named):
                if faults:
                    raise faults.pop()
                return await real(*arguments, **named)

            return mock.patch.object(Pod, name, call)

        with failing("restore"), mock.patch("omcore.jobs.runner.source.rehearse", side_effect=faults[0]):
            yield


class Streamed(Job):
    async def _move(self):
        """A job that needs its images, as one with a named pipe does, is not streamed.  That counts as a refusal."""
        with mock.patch.object(Pod, "dump", autospec=True, side_effect=Pod.dump) as dump:
            await super()._move()
        if not dump.call_args.kwargs.get("streamed"):
            raise Refused("It has moved with images.", code="not_streamed")


class Saved(Job):
    """`suspend` and `resume` run the code of `save` and `resume FILE`, and keep the job's streams."""

    async def _move(self):
        await self.client.suspend(requests.Suspend(self.id, accept=("*",)))
        try:
            await self.client.resume(requests.Resume(self.id, "home"))
        except OmError as error:
            raise AssertionError(f"it was ended, and does not resume: {error.text}") from error

    def _failing_once(self):
        return mock.patch("omcore.checkpoints.saved.saving._commit", side_effect=CheckpointFailed(FAULT))


class Part(Job):
    async def start(self, command, tty):
        await super().start((sys.executable, "-S", "-c", PARENT, "follows", *command), tty)

    @property
    def pid(self):
        return procfs.children(super().pid)[0]

    async def _move(self):
        if self.id == self._whole:
            self.id = (await self.client.move_part(self._whole, self.pid, self.way.other.config.name)).job
        else:
            await super()._move()


class Adopted(Job):
    async def start(self, command, tty):
        master, slave = os.openpty()
        fcntl.ioctl(master, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))
        (reads, keys), (out, writes), (err, complains) = os.pipe(), os.pipe(), os.pipe()
        stdin, stdout, stderr = (slave if fd in tty else end for fd, end in enumerate((reads, writes, complains)))
        self._parent = await asyncio.create_subprocess_exec(
            *(sys.executable, "-S", "-c", PARENT, "leads", *command),
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            cwd="/",
            env=dict(one.split("=", 1) for one in kit.environment()),
            start_new_session=True,
        )
        for fd in (reads, writes, complains):
            os.close(fd)
        self._keys, self._outputs = master if 0 in tty else keys, {"out": out, "err": err, "tty": master}
        self._open = {master, slave, keys, out, err}
        for stream, fd in self._outputs.items():
            os.set_blocking(fd, False)
            asyncio.get_running_loop().add_reader(fd, self._read, stream)
        self._listening = asyncio.create_task(self._listen())

    def _read(self, stream):
        with contextlib.suppress(BlockingIOError):
            while data := os.read(self._outputs[stream], 65536):
                self.sink(Output(stream, len(self.sink.got[stream]), data))
            asyncio.get_running_loop().remove_reader(self._outputs[stream])

    async def _listen(self):
        status = await self._parent.wait()
        for stream in self._outputs:
            self._read(stream)
        self.sink(Ended(status, {}))

    @property
    def pid(self):
        return procfs.children(self._parent.pid)[0]

    def type(self, data):
        os.write(self._keys, data)

    def eof(self):
        self._open.remove(self._keys)
        os.close(self._keys)

    async def end(self):
        for pid in procfs.family(self._parent.pid)[1:] if self._parent.returncode is None else ():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        await self._listening
        for fd in self._open:
            asyncio.get_running_loop().remove_reader(fd)
            os.close(fd)

    async def _move(self):
        if self.id is None:
            self.id = (await self.client.adopt(self.pid, "home")).job
        else:
            await super()._move()
