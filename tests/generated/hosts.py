"""The lab in which cases run: starts programs on its hosts, asks their engines, and causes failures."""

import asyncio
import inspect
import os
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import traceback
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import omview.cli.run  # noqa: F401  loaded once, for all forks
from omcore.common import faults
from omcore.common.exit_status import end_like
from omcore.setup import lab
from omcore.setup.lab.cluster_plan import ENGINE_LOG, engine_socket, host_environment
from omcore.setup.lab.enter import _join
from omcore.setup.lab.power import power_off
from omcore.types import NodeState
from omview.cli.root import run_cli
from tests.generated.program.paths import remove_tree
from tests.generated.steps import NODES
from tests.support.agreeing import connect_agreeing

ARGUMENT = "/tmp/older-than-any-job"
PATIENCE_S = 60.0


def fork(function):
    """Run a function in a child, which ends with its result; returns the PID."""
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    try:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        status = function() or 0
        sys.stdout.flush()
        os._exit(end_like(status))
    except SystemExit as end:
        os._exit(end.code or 0)
    except BaseException:
        traceback.print_exc()
    os._exit(125)


def status_of(pid):
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def below(pid):
    """All processes below one, each with its parent."""
    with suppress(OSError):
        for task in os.listdir(f"/proc/{pid}/task"):
            for child in map(int, Path(f"/proc/{pid}/task/{task}/children").read_text().split()):
                yield child, pid
                yield from below(child)


class Hosts:
    """Three hosts for many cases.  `directory` is one that all of them see; with `own`, each has its disk at `own`."""

    def __init__(self, little_room=False, own=False):
        self._little_room = little_room
        self.name = f"generated-{os.getpid()}"
        self.directory = Path(tempfile.mkdtemp(prefix=".omview-generated-", dir=Path.home()))
        self.own = self.directory / "own" if own else None
        self._door = str(self.directory / "faults")
        self._loop = asyncio.new_event_loop()
        self.client = self.lab = None

    def __enter__(self):
        try:
            self.up()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.down()
        self._loop.close()
        remove_tree(self.directory)

    def up(self):
        os.environ[faults.VARIABLE] = self._door  # nobody listens there except in `failing`
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGQUIT, signal.SIG_IGN)  # as after `omview serve &` in a script: no job may inherit it
        varied = {"varied": True} if "varied" in inspect.signature(lab.up).parameters else {}  # an older checkout
        if self.own:
            self.own.mkdir(exist_ok=True)
        own = {"own": [str(self.own)]} if self.own else {}
        self.lab = lab.up(self.name, len(NODES), cpu=None, **varied, **own)
        del os.environ[faults.VARIABLE]
        for host in self.lab.hosts if self._little_room else ():
            user = ["nsenter", "-t", str(self.lab.holder), "-U", "--preserve-credentials"] if self.lab.rootless else []
            remount = ["mount", "--options-mode=ignore", "-o", "remount,size=96m", "/dev/shm"]
            subprocess.run([*user, "nsenter", "-t", str(host.pid), "-m", *remount], check=True)
        self.at_home(ARGUMENT).write_text("input\n")
        self.client = self.wait(self.connect(NODES[0]))
        self._until_all_are_up()

    def down(self):
        if self.client:
            self.wait(self.client.close())
        self.client = None
        lab.down(self.name)

    def wait(self, awaitable, seconds=PATIENCE_S):
        async def limited():
            async with asyncio.timeout(seconds):
                return await awaitable

        return self._loop.run_until_complete(limited())

    def until(self, condition, seconds=PATIENCE_S):
        """Wait until the condition holds for home's view of the cluster."""

        async def follow():
            while not condition(await self.client.snapshot()):  # noqa: ASYNC110  views are pushed once a second only
                await asyncio.sleep(0.05)

        self.wait(follow(), seconds)

    def _until_all_are_up(self):
        self.until(lambda view: sum(one.state is NodeState.UP and one.can_guest for one in view.nodes) == len(NODES))

    def at(self, node, path):
        return Path(f"/proc/{self.lab.host(node).pid}/root{path}")

    def at_home(self, path):
        return self.at(NODES[0], path)

    def connect(self, node):
        return connect_agreeing(self.at(node, engine_socket(host_environment(os.environ, node))))

    def start(self, prepare, command, node=NODES[0]):
        """Start a command in a session of its own; returns the PID of a process that ends as it does."""

        def inside():
            os.setsid()
            environment = host_environment(os.environ, node)
            os.environ.clear()
            os.environ.update(environment)
            prepare()
            if command[0] != "omview":
                os.execv(command[0], command)
            sys.argv = command
            sys.stdout, sys.stderr = (os.fdopen(fd, "w", buffering=1, closefd=False) for fd in (1, 2))
            return run_cli(command[1:])

        def enter():
            _join(self.lab, self.lab.host(node))
            child = fork(inside)
            os.closerange(3, 1024)
            return status_of(child)

        return fork(enter)

    def reboot(self, node):
        self.power_off(node)
        self.power_on(node)

    def power_off(self, node):
        status_of(fork(lambda: power_off(self.name, node)))

    def power_on(self, node):
        def serve():
            for fd in (1, 2):
                os.dup2(os.open(os.devnull, os.O_WRONLY), fd)
            os.environ[faults.VARIABLE] = self._door
            return lab.enter(self.name, node, ("omview", "serve", "--daemon"))

        status_of(fork(serve))

    def complaints(self):
        """The ends of the engines' logs."""
        logs = (Path(f"/proc/{host.pid}/root{ENGINE_LOG}") for host in self.lab.hosts)
        return "".join(log.read_text(errors="replace")[-400:] for log in logs)

    @asynccontextmanager
    async def failing(self, point, node, fail):
        """Call `fail(pid)` for whoever reaches the fault point on this node, and give that process its answer."""

        callers = {}

        async def answer(caller):
            with caller, suppress(ConnectionError):
                said = "go"
                if (await self._loop.sock_recv(caller, 256)).decode().split() == [point, node]:
                    who = caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
                    said = await fail(struct.unpack("3i", who)[0])
                caller.send(str(said).encode())

        def accept():
            caller = door.accept()[0]
            caller.setblocking(False)
            callers[caller] = self._loop.create_task(answer(caller))

        # Our loop stands still between requests, so no caller may be left waiting for an answer afterwards.
        with socket.create_server(self._door, family=socket.AF_UNIX) as door:
            self._loop.add_reader(door, accept)
            try:
                yield
            finally:
                os.unlink(self._door)
                self._loop.remove_reader(door)
                door.close()
                await asyncio.gather(*callers.values())
