"""One running passt: it turns a job's frames into ordinary sockets at home, and never moves."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Sequence
from ipaddress import ip_address

from omcore.common.text import clean
from omcore.errors import Refused
from omcore.host.linux.net import tap
from omcore.language.ports import clash
from omcore.pods.home_network import packets
from omcore.pods.home_network.connection import BATCH
from omcore.pods.home_network.orders import Open, PasstCommands
from omcore.pods.home_network.requirements import BUFFER_BYTES
from omcore.pods.home_network.resolver_files import stand_ins
from omcore.pods.home_network.stream import Stream
from omcore.types import JobId, JobPort

_START_S = 20.0
_MOST_UNSENT = 16 << 20  # bytes; beyond that frames are dropped, as by a router
_LOG_BYTES = 1 << 16
_FIX = "At the job's home: omview doctor --fix"


class Passt:
    """A passt process.  `take` gets frames for the job, `ended` its last message.  Raises `Refused` at startup."""

    def __init__(self, order: Open, take: Callable[[memoryview], None], ended: Callable[[str], None]) -> None:
        self._program, self._take = order.program, take
        self._answered = asyncio.Event()
        self._wanted = True, True
        self._runs = True
        self._directory = self._why = ""
        self._log = _bounded_file()
        try:
            self._directory = tempfile.mkdtemp(prefix="omview-passt-")
            self._stream = Stream(self._start(order), BATCH, self._heard, lambda: ended(self.close()))
        except OSError as error:
            os.close(self._log)
            shutil.rmtree(self._directory, ignore_errors=True)
            raise Refused(f"passt does not start: {error.strerror}.", _FIX) from error
        self._stream.read(True)
        self.send(packets.greeting())

    def _start(self, order: Open) -> socket.socket:
        ours, theirs = socket.socketpair()
        with contextlib.suppress(OSError, LookupError):  # root's passt is nobody by the time it makes its socket
            shutil.chown(self._directory, "nobody")
        with theirs:
            for end in (ours, theirs):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
                end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
            control = ["--conf-path", f"{self._directory}/ports"] if self._program.pesto else []
            self._process = subprocess.Popen(
                [*self._program.passt, "--fd", str(theirs.fileno()), *control, *_options(order)],
                stdin=subprocess.DEVNULL,
                stdout=self._log,
                stderr=self._log,
                pass_fds=[theirs.fileno()],
                process_group=0,  # should the relay die, the kernel hangs up a stopped group
            )
        return ours

    async def ready(self) -> None:
        """Wait until passt listens on its ports; raises `Refused` if it ends instead."""
        limit = asyncio.get_running_loop().call_later(_START_S, self.close)
        await self._answered.wait()
        limit.cancel()
        if self._why:
            raise Refused(f"passt does not start: {self._why}.", _FIX)

    def send(self, frames: bytes | memoryview) -> None:
        """Send complete Ethernet frames to passt.  Never blocks: passt may itself be waiting for us to read."""
        if len(self._stream.unsent) < _MOST_UNSENT:
            self._stream.write(frames)

    def unread(self) -> int:
        """Return how many bytes of frames wait to be read."""
        return self._stream.unread()

    def regulate(self, runs: bool, heard: bool) -> None:
        """Set whether passt runs, and whether its frames are read.

        A passt that gets no answers resets connections.  For a stopped one, the kernel keeps them alive.
        """
        self._wanted = runs, heard
        if self._answered.is_set():
            self._stream.read(heard)
            if runs != self._runs:
                self._runs = runs
                self._process.send_signal(signal.SIGCONT if runs else signal.SIGSTOP)

    async def change_ports(self, ports: Sequence[JobPort]) -> None:
        """Listen on other ports; open connections stay.  Raises `Refused`."""
        if not self._program.pesto:
            text = f"passt of {self._program.version} cannot change the ports of a running job."
            raise Refused(text, f"{_FIX}; then start the job again.")
        await self.ready()
        words = [*self._program.pesto, *(_forwards(ports) or ["--clear", "HOST"]), f"{self._directory}/ports"]
        try:
            done = await asyncio.to_thread(subprocess.run, words, capture_output=True, timeout=_START_S)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise Refused("The ports cannot be changed: passt does not answer.", "Try again.") from error
        if done.returncode:
            raise Refused(f"The ports cannot be changed: {_last_line(done.stderr)}.", "Try another port.")

    def close(self) -> str:
        """End passt, and return its last message.  The kernel still delivers what is in its sockets."""
        if not self._why:
            self._process.kill()
            self._process.wait()
            self._stream.close()
            self._why = _last_line(os.pread(self._log, _LOG_BYTES, 0).rstrip(b"\0"))
            os.close(self._log)
            shutil.rmtree(self._directory, ignore_errors=True)
            self._answered.set()
        return self._why

    def _heard(self, data: memoryview) -> int:
        frames = data[: packets.whole(data)]
        if not self._answered.is_set():
            if not any(map(packets.answers_greeting, packets.split(frames))):
                return 0  # passt says other things before it listens
            self._answered.set()
            with contextlib.suppress(OSError):
                os.chown(self._directory, os.getuid(), -1, follow_symlinks=False)
            self.regulate(*self._wanted)
        if not (frames and self._wanted[1]):
            return 0
        self._take(frames)
        return len(frames)


async def try_out(program: PasstCommands) -> None:
    """Start a passt and end it; raises `Refused` with the reason if this machine does not let it run."""
    passt = Passt(Open(JobId(""), program), lambda _frames: None, lambda _why: None)
    await passt.ready()
    passt.close()


def check_free(ports: Iterable[JobPort], own: Sequence[JobPort]) -> None:
    """Raise `Refused` unless this user can listen on these ports; those that the job has already are `own`."""
    for port in ports:
        if any(clash(port, other) for other in own):
            continue
        if port.home < _first_unprivileged_port():  # for root too: passt gives up its rights before it listens
            allow = f"sysctl net.ipv4.ip_unprivileged_port_start={port.home}"
            hint = f"Take {8000 + port.home}:{port.job}; or as root: {allow}"
            raise Refused(f"Port {port.home} of the job's home is a privileged one.", hint)
        family = socket.AF_INET6 if ":" in port.address else socket.AF_INET
        try:
            socket.create_server((port.address, port.home), family=family).close()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise Refused(
                    f"Port {port.home} of the job's home is taken.", f"Choose another: PORT:{port.job}"
                ) from error
            raise Refused(f"The job's home cannot listen on {port.address}.", "Name one of its addresses.") from error


def _first_unprivileged_port() -> int:
    with open("/proc/sys/net/ipv4/ip_unprivileged_port_start", "rb") as file:
        return int(file.read())


def _bounded_file() -> int:
    """Return a file in memory that cannot grow, however much a job makes passt complain."""
    fd = os.memfd_create("passt", os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
    os.ftruncate(fd, _LOG_BYTES)
    fcntl.fcntl(fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_GROW)
    return fd


def _options(order: Open) -> list[str]:
    words = ["--foreground", "--quiet"]
    words += ["--interface", "lo"]  # else Debian 13's ignores a family for which the home has no route at this moment
    words += ["--no-dhcp", "--no-dhcpv6", "--no-ndp", "--no-ra", "--map-guest-addr", "none"]
    for addresses in ((tap.JOB4, tap.GATEWAY4, tap.HOME4), (tap.JOB6, tap.GATEWAY6, tap.HOME6)):
        for option, address in zip(("--address", "--gateway", "--map-host-loopback"), addresses, strict=True):
            words += [option, str(ip_address(address))]
    for stand_in, server in stand_ins(order.name_servers).items():
        words += ["--dns-forward", stand_in, "--dns-host", server]
    return [*words, "--netmask", "29", *_forwards(order.ports)]


def _forwards(ports: Iterable[JobPort]) -> list[str]:
    return [word for port in ports for word in ("--tcp-ports", f"{port.address}/{port.home}:{port.job}")]


def _last_line(said: bytes) -> str:
    return clean((said.decode(errors="replace").strip().splitlines() or ["it gave no reason"])[-1], 200)
