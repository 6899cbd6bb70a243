"""An engine's handles on the file service.  All methods block, so call them in a thread; they raise OSError.

ConnectionError means that the process is dead, and TimeoutError that it, or home behind it, does not answer.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import select
import socket
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import msgspec

from omcore.files.service import owners, server_calls
from omcore.files.service.process import LOG, SOCKET, ServerTask, ViewTask
from omcore.files.service.server.grants import stored_grants, sync_directory
from omcore.host.forking.client import standalone
from omcore.host.linux import syscalls
from omcore.shim import view_calls
from omcore.shim.view_calls import Counts, Reply, Standing, ViewCall
from omcore.types import HomeDoor

WORKER = standalone("files.home_worker")
_ANSWER_S = 20.0


class FileServer:
    """A home's server.  It is started when it is needed, and exits soon after its last grant has ended."""

    def __init__(self, task: ServerTask) -> None:
        self.task = task

    def grant(
        self,
        job: str,
        epoch: tuple[int, int],
        node: str,
        lease: Path,
        host: str,
        ports: Sequence[int] = (),
        tmp_since_ns: int = 0,
        tmp_named: tuple[str, ...] = (),
        pipes: tuple[str, ...] = (),
    ) -> HomeDoor:
        """Create the file `lease`, and serve one copy of a job on `node` for as long as it exists."""
        lease.touch(0o600)
        try:
            sync_directory(lease.parent)  # else a power cut could end the grant
            if self.task.owner:
                self._show(lease)
            grant = server_calls.Grant(
                job,
                epoch,
                node,
                str(lease),
                host,
                tuple(ports),
                tmp_since_ns=tmp_since_ns,
                tmp_named=tmp_named,
                pipes=tuple(server_calls.pipe_name(os.fsencode(path)) for path in pipes),
            )
            door = self._ask(grant)[0].door
        except OSError:
            lease.unlink(missing_ok=True)
            raise
        assert door is not None
        return door

    def _show(self, lease: Path) -> None:
        """Give a lease a second name where a user's server sees it, and remove those of leases that are gone."""
        owners.make_directory(self.task.store)
        for entry in os.scandir(self.task.store):
            with contextlib.suppress(OSError):
                if (info := entry.stat(follow_symlinks=False)).st_uid == os.geteuid() and info.st_nlink == 1:
                    os.unlink(entry.path)
        os.link(lease, Path(self.task.store, lease.name))

    def grants(self) -> dict[str, server_calls.Grant]:
        """Return the grants by name, whether the server runs or not."""
        return stored_grants(self.task.store)

    def take_connection(self, connection: socket.socket) -> None:
        """Have the server treat a connection to a node like one that it has accepted."""
        self._ask(server_calls.TakeConnection(), [connection.fileno()])

    def review(self) -> None:
        """End the grants whose leases are gone, and start a dead server again for the others, as after a reboot."""
        self._ask(server_calls.Review())

    def fence(self, job: str, epoch: tuple[int, int]) -> None:
        """Refuse a job's grants up to `epoch` for good, and release their locks.  On return nothing is under way."""
        self._ask(server_calls.Fence(job, epoch))

    def unkept(self) -> str:
        """Return a path in /tmp that jobs may need and a reboot would erase, or ""."""
        return self._ask(server_calls.AskUnkept())[0].text

    def stop(self) -> None:
        """Have a running server put all changes on the disk and exit, so that a reboot loses no job."""
        with (
            contextlib.suppress(ConnectionError),
            _socket_in(self.task.place) as place,
            open(os.pidfd_open(_pid_behind(place)), "rb", buffering=0) as process,
        ):
            view_calls.exchange(place, server_calls.Stop(), _ANSWER_S, [])
            poll = select.poll()
            poll.register(process, select.POLLIN)
            poll.poll(_ANSWER_S * 1000)

    def open_socket(self) -> int:
        """Start the server if it is dead, and return a descriptor with which its owner can call it."""
        self.review()
        with _socket_in(self.task.place) as place:
            return os.dup(place)

    def settle_locks(self, job: str) -> None:
        """Close what was deposited, because the job stays at home."""
        with contextlib.suppress(ConnectionError), _socket_in(self.task.place) as socket:  # a dead one has nothing
            view_calls.exchange(socket, server_calls.SettleLocks(job), _ANSWER_S, [])

    def _ask(
        self, call: server_calls.ServerCall, passed: Sequence[int] = ()
    ) -> tuple[server_calls.ServerReply, list[int]]:
        data, descriptors = _exchange_or_start(self.task, call, list(passed))
        return _reply_in(data), descriptors


class NodeView:
    """A node's view of one home.  Only `admit` starts it: the jobs of a dead view are lost.

    A call about a grant that the view does not know raises ConnectionError too, since another view has had it.
    """

    def __init__(self, task: ViewTask) -> None:
        self.task = task
        self.socket = os.path.join(task.place, SOCKET)

    def admit(self, door: HomeDoor, engine: str = "", closed: bool = False) -> None:
        """Prepare for a pod with this door's grant.  Home is not contacted yet."""
        _exchange_or_start(self.task, view_calls.Admit(door.grant, door.host, door.port, door.key, engine, closed), [])

    def barrier(self, grant: str, within_s: float | None) -> Standing:
        """Wait until all that this node has written is at home, and all that home has changed shows here."""
        return self._ask(view_calls.Barrier(grant), within_s).standing

    def begin_barrier(self, grant: str, outward: bool, lasting: bool = False) -> socket.socket:
        """Ask for a barrier without blocking.  When the socket can be read, pass it to `end_barrier`, and close it."""
        with _socket_in(self.task.place) as place, contextlib.ExitStack() as unless_sent:
            call = unless_sent.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
            call.connect(f"/proc/self/fd/{place}")
            view_calls.send(call.fileno(), view_calls.Barrier(grant, outward=outward, lasting=lasting), [])
            unless_sent.pop_all()
        return call

    def end_barrier(self, call: socket.socket) -> tuple[Standing, list[int]]:
        """Return what `barrier` would, and the descriptor of a barrier that lasts."""
        data, descriptors = view_calls.receive(call.fileno(), _ANSWER_S)
        return view_calls.reply_of(data).standing, descriptors

    def standing(self, grant: str) -> Standing:
        """Return a job's late error, loss, waits and locks at once, also after its pod has ended."""
        return self._ask(view_calls.AskStanding(grant), _ANSWER_S).standing

    def prefetch(self, paths: Iterable[str], within_s: float | None) -> None:
        """Bring files into the cache.  What is missing, or too large for it, is left out."""
        self._ask(view_calls.Prefetch(tuple(map(os.fsencode, paths))), within_s)

    def abandon(self, grant: str) -> None:
        """Give up a copy of a job: its waits for home end, so that it can die.  Also call it after the job's end."""
        self._ask(view_calls.Abandon(grant), _ANSWER_S)

    def counts(self) -> Counts:
        """Return the view's round trips and sizes."""
        return self._ask(view_calls.Prefetch(()), _ANSWER_S).counts

    def pid(self) -> int:
        """Return the view's PID."""
        with _socket_in(self.task.place) as place:
            return _pid_behind(place)

    def _ask(self, call: ViewCall, within_s: float | None) -> Reply:
        with _socket_in(self.task.place) as place:
            return view_calls.ask(place, call, within_s)[0]


def deposit_locks(server: int, job: str, files: list[int]) -> None:
    """Let a job's next copy take over the flock() and OFD locks of these open files, until it or home runs.

    `server` is from `FileServer.open_socket`.
    """
    for start in range(0, len(files), view_calls.MOST_DESCRIPTORS):
        some = files[start : start + view_calls.MOST_DESCRIPTORS]
        _reply_in(view_calls.exchange(server, server_calls.DepositLocks(job), _ANSWER_S, some)[0])


def _reply_in(data: bytes) -> server_calls.ServerReply:
    reply = msgspec.msgpack.decode(data, type=server_calls.ServerReply)
    if reply.error:
        raise OSError(reply.error, reply.text)
    return reply


def _pid_behind(place: int) -> int:
    with socket.socket(fileno=syscalls.connect_to(f"/proc/self/fd/{place}")) as caller:
        return caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)


@contextlib.contextmanager
def _socket_in(place: str) -> Iterator[int]:
    try:
        fd = os.open(os.path.join(place, SOCKET), os.O_PATH | os.O_NOFOLLOW)
    except FileNotFoundError:
        raise ConnectionRefusedError(errno.ECONNREFUSED, "the file service has ended") from None
    try:
        yield fd
    finally:
        os.close(fd)


def _exchange_or_start(task: ServerTask | ViewTask, call: object, passed: list[int]) -> tuple[bytes, list[int]]:
    def exchange() -> tuple[bytes, list[int]]:
        with _socket_in(task.place) as place:
            return view_calls.exchange(place, call, _ANSWER_S, passed)

    with contextlib.suppress(ConnectionError):
        return exchange()
    _make_directories(task)
    with open(_beside(task, "starting"), "wb") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)
        with contextlib.suppress(ConnectionError):
            return exchange()
        _start(task)
        return exchange()


def _make_directories(task: ServerTask | ViewTask) -> None:
    if task.owner is None:
        os.makedirs(task.place, 0o700, exist_ok=True)
        return
    owners.make_directory(task.place)
    owners.make_directory(task.store if isinstance(task, ServerTask) else task.cache)
    if isinstance(task, ViewTask):
        owners.make_directory(task.engine_place, 0o755)


def _beside(task: ServerTask | ViewTask, name: str) -> str:
    """Return the path of a file that the engine writes.  It is never in a directory that another user can change."""
    return f"{task.place}.{name}" if task.owner else os.path.join(task.place, name)


def _start(task: ServerTask | ViewTask) -> None:
    with open(_beside(task, LOG), "wb") as log:
        pipe = subprocess.PIPE
        process = subprocess.Popen(WORKER, stdin=pipe, stdout=pipe, stderr=log, env={}, cwd="/", start_new_session=True)
    with process:  # it only forks the one that stays
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(msgspec.json.encode(task) + b"\n")
        process.stdin.close()
        poll = select.poll()
        poll.register(process.stdout, select.POLLIN)
        if not poll.poll(_ANSWER_S * 1000):
            process.kill()
            raise TimeoutError(errno.ETIMEDOUT, "the file service does not start")
        said = json.loads(process.stdout.readline() or b'{"failed": "the file service has died at its start"}')
    if "failed" in said:
        raise OSError(errno.EIO, said["failed"])
