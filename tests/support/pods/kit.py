"""Real pods for tests: a sink that checks offsets, and a job that can hop from pod to pod."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from pathlib import Path

from omcore.files.placement import CopyMounts
from omcore.files.service.control import FileServer, NodeView
from omcore.files.service.process import ServerTask, ViewTask
from omcore.host.criu import find_criu
from omcore.host.processor.cpuid import this_kind
from omcore.host.processor.features import BITS
from omcore.host.processor.kind import ProcessorKind
from omcore.host.processor.past_processors import History
from omcore.pods.control.events import Continued, Ended, Gone, Output, PodEvent, SignalTaken, Stopped, Taken
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import PodForkServer, PodSpec
from omcore.types import HomeDoor, JobId, PlaceTable, RunSpec, replace
from tests.support.waiting import until

CRIU = find_criu()
PYTHON = os.path.realpath(sys.executable)
LIMIT_S = 40.0
HERE = this_kind()
RICHER = HERE and ProcessorKind(HERE.features | BITS["3DNow"], HERE.layout)
"""This processor with instructions that none has had since 2010."""


def traced_history() -> str:
    """That of a job which is traced here, both for missing instructions and for CPUID."""
    history = History(RICHER, "common", HERE.features & ~BITS["RDRAND"])
    history.arrive(HERE)
    return str(history)


WAIT_FOR_SIGNALS = """
import os, signal, sys
wanted = {int(word) for word in sys.argv[1:]}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
os.write(1, b"up\\n")
while True:
    number = signal.sigwait(wanted)
    size = os.get_terminal_size(1) if os.isatty(1) else (0, 0)
    os.write(1, b"got %d %d %d\\n" % (number, size[1], size[0]))
"""
"""A program that tells each signal it gets, and the window size; blocked signals, so that none is between two steps."""

SYSTEM_V = """
import ctypes, sys
libc = ctypes.CDLL(None, use_errno=True)
libc.shmat.restype = ctypes.c_void_p
class Message(ctypes.Structure):
    _fields_ = [("kind", ctypes.c_long), ("text", ctypes.c_char * 8)]
memory = libc.shmget(0x1234, 4096, 0o1600)
place = libc.shmat(memory, None, 0)
ctypes.memmove(place, b"hello", 6)
queue = libc.msgget(0x1235, 0o1600)
assert libc.msgsnd(queue, ctypes.byref(Message(7, b"msg")), 8, 0) == 0
gate = libc.semget(0x1236, 1, 0o1600)
libc.semctl(gate, 0, 16, ctypes.c_int(5))
print("up", flush=True)
sys.stdin.readline()
got = Message()
assert libc.msgrcv(queue, ctypes.byref(got), 8, 0, 0) == 8
print(ctypes.string_at(place).decode(), got.kind, got.text.decode(), libc.semctl(gate, 0, 12))
sys.exit(libc.semctl(gate, 0, 12))
"""
"""A program that keeps something in System V memory, in a queue and in a semaphore."""


def environment() -> tuple[str, ...]:
    return f"PATH={os.environ['PATH']}", "HOME=/", "TERM=dumb", "PS1=> ", "LC_ALL=C.UTF-8"


def in_pods_only(scene):
    """Mark a scene that works on pods or images itself, so that `scenes/ways.py` cannot take it another way."""
    scene.in_pods_only = True
    return scene


class Sink:
    """Takes a job's events from whichever pod has it: every byte once, in order, the same when it comes twice."""

    def __init__(self) -> None:
        self.got = {"out": bytearray(), "err": bytearray(), "tty": bytearray()}
        self.ended: Ended | None = None
        self.stopped = 0
        self.taken = 0
        self.signals = 0
        self.gone = False
        self.ack = True
        self.just_started = False  # its first output may have come with the answer to the start, and counts as new
        self.pod: Pod | None = None

    def __call__(self, event: PodEvent) -> None:
        match event:
            case Output(stream, offset, data):
                have = self.got[stream]
                assert offset <= len(have), f"gap in {stream}: {offset} after {len(have)}"
                repeat = bytes(have[offset : offset + len(data)])
                assert repeat == data[: len(repeat)], "another byte at the same offset"
                have += data[len(repeat) :]
                if self.ack and self.pod:
                    self.pod.acknowledge(stream, len(have))
            case Ended():
                self.ended = event
            case Stopped(signum):
                self.stopped = signum
            case Continued():
                self.stopped = 0
            case Taken(offset):
                self.taken = offset
            case SignalTaken(seq):
                self.signals = seq
            case Gone():
                self.gone = True

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait for the events that make the condition true."""
        await until(condition, LIMIT_S, self._describe)

    def _describe(self) -> str:
        got = {stream: (len(data), bytes(data[-200:])) for stream, data in self.got.items() if data}
        return f"{got}, {self.ended}, taken {self.taken}"

    async def status(self) -> int:
        """Wait for the end; what came must be the totals."""
        await self.until(lambda: self.ended)
        assert self.ended is not None
        for stream, total in self.ended.totals.items():
            assert len(self.got[stream]) == total
        return self.ended.status

    async def more(self, stream: str, count: int) -> None:
        """Wait for `count` more bytes of a stream, or the end."""
        goal = count + (0 if self.just_started else len(self.got[stream]))
        await self.until(lambda: len(self.got[stream]) >= goal or self.ended)

    def out(self, stream: str = "out") -> bytes:
        return bytes(self.got[stream])


class Home:
    """A scratch directory on a tmpfs with all pods that were made in it."""

    def __init__(self, own_net: bool = False) -> None:
        self.own_net = own_net
        place = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
        self.path = Path(tempfile.mkdtemp(prefix="omview-test-", dir=place))
        self.pods: list[Pod] = []
        self.cgroups: list[Path] = []
        self.fork_server = PodForkServer()
        self.made = 0
        self.masks: tuple[str, ...] = ()
        self.store: Path | None = None
        self.files = CopyMounts()
        self.home: HomeDoor | None = None
        self.apart: tuple[str, ...] = ()
        self.away = False
        self.kind = HERE  # that the next pod takes its processor for
        self.history = traced_history() if os.environ.get("TRACED") else ""

    def bring(self, program: str, place: Path) -> Path:
        """From now on each pod has a copy of a program at `place`/tool, from a store of its own; returns its path.

        `place` is a directory without it, with a file, a link and a directory of its own.
        """
        (place / "below").mkdir(parents=True)
        (place / "below" / "deep").write_text("deep")
        (place / "other").write_text("other")
        (place / "link").symlink_to("other")
        self.store = self.path / "store"
        self.store.mkdir(mode=0o700)
        shutil.copy(program, self.store / "content")
        (self.store / "content").chmod(0o755)
        self.files = CopyMounts((str(place),), (("content", str(place / "tool")),))
        return place / "tool"

    async def start_file_server(self, *hide: str) -> None:
        """From now on each pod has this machine's file system, served over the channel, as its root."""
        server = FileServer(ServerTask(str(self.path / "server"), str(self.path / "grants"), hide))
        self.home = server.grant("0" * 32, (0, 1), "node", self.path / "door", "127.0.0.1")

    async def go_away(self) -> None:
        """From now on each job is trapped as on another node than its home, but keeps this machine's files."""
        await self.start_file_server()
        self.home, self.away = replace(self.home, table=PlaceTable(("/run/lock",), ("/",))), True

    def spec(self) -> PodSpec:
        self.made += 1
        directory = self.path / f"pod{self.made}"
        store = self.store
        if self.store is not None:  # every node has its own
            store = self.path / f"store{self.made}"
            shutil.copytree(self.store, store)
        masks = (*map(str, self.path.glob("store*")), *self.masks)
        return PodSpec(
            JobId("0" * 32), directory, CRIU, self.path / "kdat", masks,
            own_net=self.own_net, store=store, files=self.files, home=self.home,
            view=self.home and NodeView(ViewTask(f"{self.path}/view", f"{self.path}/cache", 1 << 28, self.home.door)),
            apart=self.apart, away=self.away, processor=str(self.kind or ""),
        )  # fmt: skip

    async def pod(self, on_event: Callable[[PodEvent], None]) -> Pod:
        if os.environ.get("AWAY") and not self.home:
            await self.go_away()
        pod = await Pod.create(
            self.spec(), on_event, self.fork_server if self.pods else None
        )  # as engines do for guests
        self.pods.append(pod)
        return pod

    def images(self) -> Path:
        return Path(tempfile.mkdtemp(prefix="images-", dir=self.path))

    async def start(self, command: Iterable[str], tty: tuple[int, ...] = (), ack: bool = True) -> Job:
        """Output can come with the answer to the start, so `ack` must be decided before it."""
        sink = Sink()
        sink.ack = ack
        job = Job(self, sink, await self.pod(sink))
        sink.pod = job.pod
        run = RunSpec(tuple(command), cwd="/", env=environment(), tty=tty, rows=24, cols=80)
        await job.pod.start(run, history=self.history)
        sink.just_started = True
        asyncio.get_running_loop().call_soon(setattr, sink, "just_started", False)
        return job

    async def clean(self) -> None:
        await asyncio.to_thread(self.fork_server.close)
        for pod in self.pods:
            await pod.retire()
        (self.path / "door").unlink(missing_ok=True)
        for cgroup in self.cgroups:
            cgroup.rmdir()
        shutil.rmtree(self.path)


class Job:
    """A job in its present pod."""

    def __init__(self, home: Home, sink: Sink, pod: Pod) -> None:
        self.home = home
        self.sink = sink
        self.pod = pod
        self.typed = b""
        self.seq = 0

    @property
    def pid(self) -> int:
        return self.pod.root_pid

    def type(self, data: bytes) -> None:
        self.pod.feed(len(self.typed), data)
        self.typed += data

    def eof(self) -> None:
        self.pod.feed_eof(len(self.typed))

    def kill(self, signum: int) -> None:
        self.seq += 1
        self.pod.signal(self.seq, signum)

    async def move_to(self, other: Pod, images: Path | None = None, tcp: str = "") -> None:
        images = images or self.home.images()
        await self.pod.dump(images, 20, tcp)
        await other.restore(images, 20)
        await self.pod.retire()
        await self.go_on(other)
        shutil.rmtree(images)

    async def go_on(self, other: Pod) -> None:
        """Resume in this pod; then all that was ever typed is said again: it takes what it has not."""
        self.pod = self.sink.pod = other
        await other.resume()
        other.feed(0, self.typed)  # before the resume it would be ignored

    async def hop(self, tcp: str = "", kill_first: bool = False) -> None:
        """`kill_first`: the old copy ends before the restore, as it must where it holds locks or ports of this host."""
        other = await self.home.pod(self.sink)
        if not kill_first:
            await self.move_to(other, tcp=tcp)
            return
        await self.pod.dump(images := self.home.images(), 20, tcp)
        await self.pod.retire()
        await other.restore(images, 20)
        await self.go_on(other)

    async def undone(self, tcp: str = "") -> None:
        """A move that comes to nothing after its dump."""
        await self.pod.dump(self.home.images(), 20, tcp)
        await self.pod.undo()


@asynccontextmanager
async def home(own_net: bool = False) -> AsyncIterator[Home]:
    """A scratch home; all its pods are gone afterwards."""
    place = Home(own_net)
    try:
        yield place
    finally:
        await place.clean()


async def count_output(job: Job) -> int:
    """Take a job's output without keeping it, until the job ends; return how many bytes it was."""
    seen = 0

    def count(event: object) -> None:
        nonlocal seen
        if isinstance(event, Output):
            seen = event.offset + len(event.data)
            job.pod.acknowledge("out", seen)

    job.pod._on_event = count
    await job.sink.until(lambda: job.pod.phase == "ended")
    return seen
