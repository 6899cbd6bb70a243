"""Starting the shim of a pod, and finding out whether one lives in a directory."""

from __future__ import annotations

import contextlib
import fcntl
import logging
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import msgspec

from omcore.common import build, remedies
from omcore.common.text import clean
from omcore.errors import PodError
from omcore.files.home_mount import prefix_of, root_of
from omcore.files.placement import CopyMounts
from omcore.files.service.control import NodeView
from omcore.host.criu import Criu
from omcore.host.forking.client import OPTIONS, STANDALONE, ForkClient
from omcore.host.forking.loop import KEEP_S
from omcore.host.linux import procfs
from omcore.pods.control import run_links
from omcore.protocol import records
from omcore.shim import lease
from omcore.shim.namespaces import HELD
from omcore.shim.protocol import PodConfig, SavedCopies, TapSpec
from omcore.types import Account, HomeDoor, JobId
from omcore.users.helper import Helper

SOCKET, LOCK, LOG = "shim.sock", "pod.lock", "shim.log"
SIDE_SOCKET = "pages.sock"  # see `omcore/shim/side_socket.py`; running shims listen at this name
CREATE_S = 60.0  # a pod takes 40 ms, on an emulated machine seconds; a failure is reported at once
SHIM = (*OPTIONS, str(STANDALONE), "shim.main")
_MADE = b"ok"
_END_BYTES = 4096

_log = logging.getLogger(__name__)


class PodSpec(msgspec.Struct, frozen=True):
    """The parameters for creating a pod."""

    job: JobId
    directory: Path  # the job's runtime directory, 0700; holds the socket, the lock, the shim's log
    criu: Criu | None
    kdat: Path | None  # this user's and node's cache of criu's kernel probes; shared by all pods
    masks: tuple[str, ...] = ()  # directories that the job must see empty; `directory` is always masked
    own_net: bool = False  # a network namespace of its own, with nothing but its loopback
    apart: tuple[str, ...] = ()  # the scratch directories that are private to this pod
    store: Path | None = None  # where the contents of `files` are
    files: CopyMounts = CopyMounts()  # where the files shipped with the job are mounted
    home: HomeDoor | None = None  # the endpoint of home's file system, if that is the pod's root
    view: NodeView | None = None  # of that home
    call_back: tuple[str, bool] = ("", False)  # for a home that cannot be dialled: see `root_of`
    account: Account | None = None  # its owner, unless that is the engine's own user
    helper: Helper | None = None  # creates the pod for that account
    tap: TapSpec | None = None  # its own network leads to its home
    processor: str = ""  # this node's, see `omcore.host.processor.kind`
    spool: str = ""  # the directory for output that the job's home does not take; "": the job waits
    disk_tag: str = ""  # names the directories of `apart` on the node's disk; "": they are in memory
    away: bool = False  # this node is not the job's home, so its /run/lock is not the job's


@contextlib.contextmanager
def short_name(directory: Path) -> Iterator[str]:
    """Yield an alias of a directory that is short enough for a socket address."""
    fd = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)


def is_alive(directory: Path) -> bool:
    """Return whether a shim holds the lock of this directory."""
    try:
        fd = os.open(directory / LOCK, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(fd)
    return False


def is_leased(directory: Path) -> bool:
    """Return whether the lock file of this pod has the deadline of a lease."""
    try:
        with open(directory / LOCK, "rb") as file:
            return lease.read_deadline(file.fileno()) != lease.NONE
    except FileNotFoundError:
        return False


def certainly_held(directory: Path) -> bool:
    """Return whether the pod is dead and its lock file shows that the job never resumed there after its dump."""
    if is_alive(directory):
        return False
    try:
        return (directory / LOCK).read_bytes()[:1] == HELD
    except OSError:
        return False


class PodForkServer:
    """The engine's client of `shim/fork_server.py`, which forks the pods.  Its calls block."""

    def __init__(self) -> None:
        self._client = ForkClient("shim.fork_server", inherit=True)
        self._used_at = time.monotonic()

    def make(self, config: bytes, log: int, listener: int, side: int) -> bytes:
        """Fork a pod and return its shim's reply, or b"" if none was made.  Raises OSError on timeout."""
        self._used_at = time.monotonic()
        try:
            ours = self._client.fork(log, listener, side)
        except OSError:
            return b""
        with ours:
            ours.settimeout(CREATE_S)
            said = b""
            try:
                ours.sendall(config)
                ours.shutdown(socket.SHUT_WR)
                while said != _MADE and (data := ours.recv(4096)):  # EOF can be late while other pods start
                    said += data
            except ConnectionError:
                return b""  # the fork server was exiting
            return said

    def warm_up(self) -> None:
        """Start the fork server now, because a move is likely to follow."""
        self._used_at = time.monotonic()
        with contextlib.suppress(OSError):  # that move then starts its shim directly
            self._client.keep_running()

    def tick(self, has_jobs: bool) -> None:
        """Reap the fork server, or end it when it is no longer needed.  Called once a second; does not block.

        It stays while there are jobs: it has little memory but theirs, and pods of another server could not share that.
        """
        if has_jobs:
            self._used_at = time.monotonic()
        if self._client.is_running() and time.monotonic() - self._used_at >= KEEP_S:
            self._client.hang_up()

    def close(self) -> None:
        """Stop the fork server.  Its pods keep running."""
        self._client.close()


def spawn(spec: PodSpec, fork_server: PodForkServer | None = None) -> PodConfig:
    """Start a shim and wait for it (40 ms: use a thread).  Return the configuration that it was given.

    The `fork_server` is tried first; if it fails, the shim is started directly.
    """
    if is_alive(spec.directory):
        raise PodError("there is a pod already", "Retire it first.")
    listener, side = (socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) for _ in range(2))
    try:
        for sock, name in ((listener, SOCKET), (side, SIDE_SOCKET)):
            (spec.directory / name).unlink(missing_ok=True)
            with short_name(spec.directory) as place:
                sock.bind(f"{place}/{name}")
            os.chmod(spec.directory / name, 0o600)
            sock.setblocking(False)
        config = PodConfig(
            op="pod",
            directory=str(spec.directory),
            listener=listener.fileno(),
            side=side.fileno(),
            masks=[str(spec.directory), *spec.masks],
            linked=list(run_links.targets()),
            kdat=str(spec.kdat) if spec.kdat else "",
            own_net=spec.own_net,
            tap=spec.tap,
            apart=list(spec.apart),
            in_slurm="SLURM_JOB_ID" in os.environ,
            kept=[prefix_of(spec.criu)] if spec.criu else [],
            files=SavedCopies(str(spec.store), list(spec.files.covers), spec.files.binds),
            home=root_of(spec.home, spec.view, spec.criu, *spec.call_back) if spec.home else None,
            processor=spec.processor,
            spool=spec.spool,
            disk_tag=spec.disk_tag,
            away=spec.away,
        )
        with open(spec.directory / LOG, "ab") as log:
            sockets = (listener.fileno(), side.fileno())
            if spec.account is not None:
                said = _become_user(spec, config, sockets, log.fileno())
            else:
                packed = records.pack(config)
                said = fork_server.make(packed, log.fileno(), *sockets) if fork_server else b""
                if not said or _is_forbidden(said.decode("utf-8", "replace")):  # a new Python may have a new profile
                    said = _run(packed, sockets, log)
    except (OSError, subprocess.SubprocessError) as error:
        raise PodError(f"a pod cannot be started: {error}") from error
    finally:
        listener.close()
        side.close()
    if said != _MADE:
        raise _pod_error(said.decode("utf-8", "replace"), spec.directory)
    return config


def _run(config: bytes, sockets: tuple[int, int], log: IO[bytes]) -> bytes:
    """Start the shim as the current user and return its reply."""
    return subprocess.run(
        [sys.executable, *SHIM],
        input=config,
        stdout=subprocess.PIPE,
        stderr=log,
        pass_fds=sockets,
        timeout=CREATE_S,
        check=False,
    ).stdout


def _become_user(spec: PodSpec, config: PodConfig, sockets: tuple[int, int], log: int) -> bytes:
    """Have the helper fork a shim as the job's owner, who then need not be able to read the interpreter."""
    assert spec.account is not None
    assert spec.helper is not None
    with contextlib.ExitStack() as opened:  # the shim shares the open file description, so its lock survives
        opened.callback(os.close, held := os.open(spec.directory / LOCK, os.O_RDWR | os.O_CREAT, 0o600))
        passed = [*sockets, held, log]
        if config.home:  # no user can walk to the view's socket
            opened.callback(os.close, view := os.open(config.home.view, os.O_PATH | os.O_NOFOLLOW))
            passed.append(view)
        sock = spec.helper.begin(spec.account, "pod", passed, pod=records.plain(config))
    with sock:
        sock.settimeout(CREATE_S)
        said = b""
        while said != _MADE and (more := sock.recv(4096)):
            said += more
    return said


def _is_forbidden(text: str) -> bool:
    return any(step in text for step in ("unshare", "setgroups", "uid_map"))  # Ubuntu 24.04 refuses only the second


def _pod_error(text: str, directory: Path) -> PodError:
    if build.is_replaced():
        return build.restart_error(PodError)
    if "unshare" in text and os.geteuid() == 0:  # as the service of all users is root, with four capabilities
        return PodError(
            "this engine holds too few rights to run programs of root",
            "Run it as an ordinary user, or with root's own engine: XDG_RUNTIME_DIR=/run/user/0 omview serve --daemon",
        )
    if _is_forbidden(text):
        if restriction := remedies.user_namespaces():
            return PodError(f"this system does not let you make a pod: {restriction[0]}", restriction[1])
        return PodError(
            f"this system does not let you make a pod ({text})",
            "User namespaces may be switched off: see `omview doctor`.",
        )
    return with_last_words(f"a pod cannot be made ({text or 'the shim died'})", directory)


def with_last_words(text: str, directory: Path) -> PodError:
    """Return an error that quotes the end of the shim's log, which is about to be deleted with its pod.

    More of it goes into the engine's log.
    """
    try:
        with open(os.open(directory / LOG, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - _END_BYTES))
            lines = file.read(_END_BYTES).decode(errors="replace").strip().splitlines()
    except OSError:
        lines = []
    if not lines:
        return PodError(text, "It may have been killed; if not, run `omview doctor`.")
    _log.info("shim failed pod=%s log=%s", directory, " | ".join(clean(line.strip(), 200) for line in lines))
    return PodError(f"{text}: {clean(lines[-1].strip(), 200)}", "Report this with the output of `omview doctor`.")


def log_bug(directory: Path, traceback: str) -> None:
    """Keep the traceback of a shim in the engine's log, which outlasts the pod."""
    lines = traceback[-_END_BYTES:].splitlines()
    _log.error("bug in a shim pod=%s traceback=%s", directory, " | ".join(clean(line, 200) for line in lines))


def outer_pid(shim: int, inner: int) -> int:
    """Return the host PID of the shim's child with PID `inner` in the pod, or 0 if it is gone."""
    with contextlib.suppress(OSError, ValueError):
        for child in map(int, procfs.read(shim, f"task/{shim}/children").split()):
            if procfs.inner_pid(child) == inner:
                return child
    return 0
