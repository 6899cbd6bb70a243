"""A lab whose hosts can be treated badly: engines, shims and criu killed, links cut, memory and disks filled."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import psutil

from omcore.client import SocketClient
from omcore.common import faults
from omcore.errors import EngineUnreachable, OmError
from omcore.handoff.journal import SLOT_BYTES, decode_file, decode_slot
from omcore.handoff.records import Journal
from omcore.protocol.codec import unpack
from omcore.setup import lab
from omcore.setup.lab.record import HostStatus
from omcore.types import ClusterView
from tests.chaos.watch import Watch
from tests.support.agreeing import connect_agreeing

ROOT = "/run/omview-lab"
SOCKET = f"{ROOT}/run/omview/engine.sock"
LOG = f"{ROOT}/engine.log"
OTHER_LOG = f"{ROOT}/state/omview/*/engine.log"
IN_MEMORY = (f"{ROOT}/run/omview", "/dev/shm/omview-*")
MEMORY = 3 << 30
NODES = ("node1", "node2", "node3")
HERE = Path(__file__).parent
STILL_CLOCKS = HERE / "still_clocks.c"

OnHit = Callable[[str, str], Awaitable[str]]


class Host:
    """One host: its agent, and what can be done to it from outside."""

    def __init__(self, status: HostStatus, holder: int, rootless: bool, lab_name: str) -> None:
        self.name = status.name
        self.number = status.number
        self.address = status.address
        self.init = status.pid
        self.root = Path(f"/proc/{status.pid}/root")
        self._holder = holder
        self._groups = status.cgroup
        self._user = ["-t", str(holder), "-U", "--preserve-credentials"] if rootless else []
        self._lab = lab_name
        self._agent: asyncio.subprocess.Process | None = None
        self._turn = asyncio.Lock()
        self.restarts = 0
        self.image_room = "50%"
        self._preload: list[str] = []
        self._paused: Path | None = None

    async def start(self) -> None:
        """Put our hands into it."""
        words = [sys.executable, "-P", "-m", "omview", "lab", "exec", "--name", self._lab, self.name, "--"]
        self._agent = await asyncio.create_subprocess_exec(
            *words, sys.executable, "-I", "-S", str(HERE / "agent.py"),
            stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
        )  # fmt: skip
        await self.do("find", "/")  # now it is there
        pid = str(self._agent_pid())
        self._adopt(pid)

    async def close(self) -> None:
        """Wait for the agent and its pipes, which cannot be closed once the event loop has ended."""
        if self._agent is not None:
            self._agent.stdin.close()
            if self._agent.returncode is None:
                kill(self._agent.pid)
            await self._agent.wait()

    def _adopt(self, pid: str) -> None:
        """What we start belongs to the host, as what its init starts."""
        for group in self._groups:
            with contextlib.suppress(OSError):
                Path(group, "cgroup.procs").write_text(pid)

    def _agent_pid(self) -> int:
        assert self._agent is not None
        children = Path(f"/proc/{self._agent.pid}/task/{self._agent.pid}/children").read_text().split()
        return int(children[0])

    async def do(self, what: str, *words: Any) -> Any:
        """Have the agent do something."""
        assert self._agent is not None
        assert self._agent.stdin is not None
        assert self._agent.stdout is not None
        async with self._turn:
            self._agent.stdin.write(json.dumps({"do": what, "with": words}).encode() + b"\n")
            answer = json.loads(await self._agent.stdout.readline())
        if "error" in answer:
            raise RuntimeError(f"{self.name}: {what}: {answer['error']}")
        return answer["value"]

    async def client(self) -> SocketClient:
        """Connect to its engine; raises OmError."""
        return await connect_agreeing(self.root / SOCKET.lstrip("/"))

    async def ready(self) -> SocketClient:
        """Connect as soon as its engine answers."""
        async with asyncio.timeout(120):  # a fault after the end of a move may just have stalled it for a minute
            while True:
                with contextlib.suppress(OmError):
                    return await self.client()
                await asyncio.sleep(0.05)

    async def ask[T](self, question: Callable[[SocketClient], Awaitable[T]]) -> T:
        """Ask its engine; if a fault kills that one before it answers, ask the next."""
        async with asyncio.timeout(90):
            while True:
                with contextlib.suppress(EngineUnreachable):
                    async with await self.ready() as client:
                        return await question(client)
                await asyncio.sleep(0.05)

    async def sees(self, true: Callable[[ClusterView], object]) -> None:
        """Follow its engine's views until one is as wished."""

        async def follow(client: SocketClient) -> None:
            async for view in client.snapshots():
                if true(view):
                    return
            raise EngineUnreachable("The views have ended.")

        await self.ask(follow)

    async def engine_gone(self, pid: int) -> None:
        """Wait until this killed engine has closed its socket, which takes a while on a busy machine."""
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
            if self._dial(sock) == pid:
                sock.setblocking(False)
                await asyncio.get_running_loop().sock_recv(sock, 1)

    def engine(self) -> int:
        """PID of its engine, as seen here; 0: none runs."""
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
            return self._dial(sock)
        return 0

    def _dial(self, sock: socket.socket) -> int:
        """Connect to its engine and return that one's PID; raises OSError."""
        sock.settimeout(1)
        sock.connect(str(self.root / SOCKET.lstrip("/")))
        return struct.unpack("iII", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]

    async def serve(self) -> None:
        """Start an engine, unless one runs."""
        if not self.engine():
            self.restarts += 1
            await self.do("spawn", [*self._preload, "omview", "serve"], "/dev/null", LOG, LOG)
        await (await self.ready()).close()

    async def restart(self) -> None:
        """Replace its engine in good order."""
        await self.do("call", [*self._preload, "omview", "serve", "--restart"])
        await self.serve()

    async def give_own_clocks(self, library: Path) -> None:
        """Restart its engine with `still_clocks.c`, as all that `serve` starts later."""
        self._paused = library.with_name(f"paused-{self.name}")
        self._paused.write_bytes(bytes(8))
        self._preload = ["env", f"LD_PRELOAD={library}", f"OMVIEW_TEST_PAUSED={self._paused}"]
        await self.do("call", ["omview", "serve", "--stop"])
        await self.serve()
        self.restarts = 0

    def inside(self, *kinds: str) -> list[str]:
        """The beginning of a command line that runs the rest in namespaces of this host."""
        outer = ["nsenter", *self._user] if self._user else []
        return [*outer, "nsenter", "-t", str(self.init), *kinds]

    def switch(self) -> list[str]:
        """The same for the lab's switch."""
        outer = ["nsenter", *self._user] if self._user else []
        return [*outer, "nsenter", "-t", str(self._holder), "-n"]

    def link(self, up: bool) -> None:
        """Plug its cable in or pull it."""
        _run(*self.switch(), "ip", "link", "set", f"port{self.number}", "up" if up else "down")

    def slow(self, rate: str) -> None:
        """Let its link carry only so much; "": as before."""
        device = f"port{self.number}"
        if rate:
            words = ["replace", "dev", device, "root", "tbf", "rate", rate, "burst", "16kb", "latency", "400ms"]
        else:
            words = ["del", "dev", device, "root"]
        _run(*self.switch(), "tc", "qdisc", *words, check=bool(rate))

    def split(self, other: str, hooks: tuple[str, ...] = ("input", "output")) -> None:
        """Drop all packets from and to other hosts' addresses, or only those of one hook; "": none any more."""
        nft = [*self.inside("-n"), "nft"]
        _run(*nft, "delete table inet chaos", check=False)
        if other:
            for hook in hooks:
                side = "saddr" if hook == "input" else "daddr"
                chain = f"chain {hook} {{ type filter hook {hook} priority 0; ip {side} {other} drop; }}"
                _run(*nft, f"table inet chaos {{ {chain}; }}")

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop all its processes for the block, while its clocks run on."""
        found: set[psutil.Process] = set()
        roots = psutil.Process(self.init), psutil.Process(self._agent_pid())  # `serve` starts engines below the agent
        try:
            while more := {process for root in roots for process in root.children(recursive=True)} - found:
                found |= more
                for process in more:
                    with contextlib.suppress(psutil.NoSuchProcess):
                        process.suspend()
            yield
        finally:
            for process in found:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.resume()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Stop its processes and the clocks of its engine and pods, as a hypervisor does.  Needs `own_clocks`."""
        assert self._paused is not None
        with self.stopped(), self._paused.open("r+b", 0) as file:
            began, (before,) = time.monotonic_ns(), struct.unpack("q", file.read())
            try:
                yield
            finally:
                os.pwrite(file.fileno(), struct.pack("q", before + time.monotonic_ns() - began), 0)

    def cpu_s(self) -> float:
        """The CPU time of its processes so far, with that of the ended ones."""
        total = 0.0
        for root in psutil.Process(self.init), psutil.Process(self._agent_pid()):
            for process in (root, *root.children(recursive=True)):
                with contextlib.suppress(psutil.NoSuchProcess):
                    total += sum(process.cpu_times()[:4])
        return total

    def fill(self, place: str, free: int | None) -> None:
        """Leave so many bytes free on one of its tmpfs; None: as many as ever."""
        for again in range(9, -1, -1):  # it may grow between our look and our word
            stat = os.statvfs(self.root / place.lstrip("/"))
            used = (stat.f_blocks - stat.f_bfree) * stat.f_frsize
            usual = self.image_room if place == "/dev/shm" else "50%"
            size = usual if free is None else str(max(4096, used + free))  # 0 would be: no limit, for ever
            if _run(*self.inside("-m"), "mount", "-o", f"remount,size={size}", place, check=not again):
                return

    def squeeze(self, free: int | None) -> bool:
        """Let all that runs there have only so much more memory; None: enough.  False: there is no such limit here."""
        for group in self._groups:
            for limit, usage in (
                ("memory.max", "memory.current"),
                ("memory.limit_in_bytes", "memory.usage_in_bytes"),
            ):
                path = Path(group, limit)
                if path.exists():
                    self._expose(Path(group, "cgroup.procs"))
                    size = MEMORY if free is None else int(Path(group, usage).read_text()) + free
                    with contextlib.suppress(OSError):  # it may not get that small
                        path.write_text(str(size))
                    return True
        return False

    def _expose(self, members: Path) -> None:
        """Where memory runs out the kernel shall take an engine, a shim, criu or a job.

        It shall spare the host itself, and `omview run` or `attach`, by whose status a run is judged.
        """
        for pid in map(int, members.read_text().split()):
            with contextlib.suppress(OSError):
                words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
                if pid not in (self.init, self._agent_pid()) and not {b"run", b"attach"}.intersection(words):
                    Path(f"/proc/{pid}/oom_score_adj").write_text("500")

    def groups(self, pattern: str) -> list[Path]:
        """Cgroups that its engine made below its own."""
        return [path for group in self._groups for path in Path(group).glob(pattern)]

    def forget_groups(self) -> None:
        """As after a reboot: the cgroups of jobs are gone with what was in them."""
        for path in self.groups("omview-*"):
            with contextlib.suppress(OSError):
                path.rmdir()

    def tear(self, job: str) -> None:
        """The write to its journal that was not synced yet was torn by a power cut."""
        for path in self.root.glob(f"{ROOT.lstrip('/')}/state/omview/*/jobs/{job}/journal"):
            data = path.read_bytes()
            slots = [decode_slot(data[at : at + SLOT_BYTES]) for at in (0, SLOT_BYTES)]
            newest = max((0, 1), key=lambda n: found[0] if (found := slots[n]) else -1)
            with open(path, "r+b") as file:
                file.seek(newest * SLOT_BYTES + 24)
                file.write(b"\xff" * 64)

    def logs(self) -> list[Path]:
        """Where its engines write."""
        return [self.root / LOG.lstrip("/"), *self.root.glob(OTHER_LOG.lstrip("/"))]

    def journal(self, job: str) -> Journal | None:
        """What its disk says of a job."""
        for path in self.root.glob(f"{ROOT.lstrip('/')}/state/omview/*/jobs/{job}/journal"):
            found = decode_file(path.read_bytes())
            if found is not None:
                return unpack(found[2], Journal)
        return None

    def heal(self) -> None:
        """Take back whatever was done to it, but for dead engines."""
        self.link(True)
        self.slow("")
        self.split("")
        self.squeeze(None)
        for place in ("/dev/shm", "/run"):
            self.fill(place, None)


class ChaosLab:
    """Three hosts whose engines ask us at every fault point; one in a process, whose environment names its door."""

    def __init__(
        self,
        cached: bool = False,
        hosts: int = 3,
        settings: tuple[str, ...] = (),
        own_clocks: bool = False,
        own_disks: bool = False,
    ) -> None:
        """With `cached`, the hosts see `shared`/cached as on NFS.  With `own_clocks`, they can be `paused`.

        With `own_disks`, each has a disk of its own at `own`.
        """
        self._count, self._settings, self._own_clocks = hosts, settings, own_clocks
        self.name = f"chaos-{uuid.uuid4().hex[:8]}"
        self.shared = Path(tempfile.mkdtemp(prefix=".omview-chaos-", dir=Path.home()))
        self._cached = str(self.shared / "cached") if cached else ""
        if cached:
            os.mkdir(self._cached)
        self.own = self.shared / "own"
        self._own_disks = [str(self.own)] * own_disks
        if own_disks:
            self.own.mkdir()
        self.here = HERE
        self.hosts: dict[str, Host] = {}
        self.on_hit: OnHit | None = None
        self._server: asyncio.Server | None = None

    async def __aenter__(self) -> ChaosLab:
        door = self.shared / "door"
        self._server = await asyncio.start_unix_server(self._asked, str(door))
        os.environ[faults.VARIABLE] = str(door)
        try:
            options = {"memory_bytes": MEMORY, "settings": self._settings, "cached": self._cached, "varied": True}
            status = await asyncio.to_thread(lab.up, self.name, self._count, own=self._own_disks, **options)
            for one in status.hosts:
                host = self.hosts[one.name] = Host(one, status.holder, status.rootless, self.name)
                await host.start()
            if self._own_clocks:
                _run("cc", "-shared", "-fPIC", "-o", str(library := self.shared / "clocks.so"), str(STILL_CLOCKS))
                for host in self.hosts.values():
                    await host.give_own_clocks(library)
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.on_hit = None
        await asyncio.to_thread(lab.down, self.name)
        for host in self.hosts.values():
            await host.close()
        if self._server:
            self._server.close()
        shutil.rmtree(self.shared, ignore_errors=True)

    def watch(self) -> Watch:
        """A watcher of all hosts."""
        return Watch({name: host.init for name, host in self.hosts.items()})

    async def _asked(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """A process stands at a fault point."""
        with contextlib.suppress(ConnectionError, ValueError):  # it may be killed while it speaks
            point, node = (await reader.readline()).decode().split()
            answer = await self.on_hit(point, node) if self.on_hit else "go"
            writer.write(answer.encode() + b"\n")
            await writer.drain()
        writer.close()


def end_on_sigterm() -> None:
    """Have that signal cancel this task, which then takes its lab down."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)


def kill(pid: int) -> bool:
    """SIGKILL; whether there was somebody."""
    if pid <= 1:
        return False
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return False
    return True


def _run(*words: str, check: bool = True) -> bool:
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=20)
    if check and done.returncode:
        raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()}")
    return not done.returncode
