"""IP addresses that move with their jobs, and the routing from a node's network into a pod.

    pod: eth0 ADDRESS/32 ===veth=== om1a2b3c4d5e6f: node, which answers ARP for ADDRESS on its uplink and forwards

`attach` gives an empty pod a link that is down.  `answer` brings it up and announces the address.  `silence` takes it
down, which pauses the job's connections while it is dumped, shipped and restored.  Only the node whose copy may run
answers (the state machine decides), so two never do.  A link dies with the pod's namespace and leaves one entry in the
neighbour table, which `release` removes, or `sweep` when an engine starts.  IPv4 and root only.  The calls block for a
few milliseconds each, so they run in threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import ipaddress
import itertools
import json
import os
import shutil
import socket
import subprocess
from collections.abc import AsyncIterator, Iterable, Iterator
from pathlib import Path

import msgspec

from omcore.common import remedies
from omcore.config import address_range
from omcore.errors import PodError, Refused
from omcore.host.linux import procfs
from omcore.host.linux.net import arp
from omcore.host.linux.net.pod_interface import LINK

GATEWAY = "169.254.1.1"
"""The node's address as seen from every pod.  It is link-local, so it conflicts with no other address."""
ANNOUNCE_AGAIN_S = (1.0, 3.0)
"""ARP announcements may be lost, and some neighbours ignore a second one within a second."""
MOST_CANDIDATES = 1024
_UPLINK = {"/proc/sys/net/ipv4/conf/{}/forwarding": "1", "/proc/sys/net/ipv4/neigh/{}/proxy_delay": "0"}
_BEFORE = "before-"  # prefix of the files with an uplink's original settings; the others are named after links
_IP_S = 10.0
_CAP_NET_ADMIN = 12
_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"


class Uplink(msgspec.Struct, frozen=True):
    """The interface whose network contains a job's address, and this node's own address there."""

    name: str
    own: str
    mtu: int


class Addresses:
    """Manages the addresses of this node's jobs.  Like the links, the `notes` directory is lost on a reboot."""

    def __init__(self, notes: Path) -> None:
        self._notes = notes
        self._announcing: dict[str, list[asyncio.TimerHandle]] = {}
        self._claimed: set[str] = set()  # by jobs that have no link yet

    # -- checks

    def why_not(self, address: str) -> tuple[str, str]:
        """Why a job here cannot have this address, and a hint; ("", "") when it can.  Blocking."""
        try:
            ipaddress.IPv4Address(address)
        except ValueError:
            return "it is not an IPv4 address", ""
        if not _may_administer():
            return (
                "only an engine of root can give a job an address of its own",
                "omview run --net home needs no root.",
            )
        if not _ip_command():
            return "there is no ip command (iproute2)", remedies.install("iproute2")
        try:
            uplink = _uplink(address)
        except PodError as error:
            return error.text, error.hint
        if uplink is None:
            return (
                f"{address} is not in any of its networks",
                "Choose a free address of the network that the nodes share.",
            )
        if uplink.own == address:
            return f"{address} is its own address", "Choose a free one of the same network."
        return "", ""

    @contextlib.asynccontextmanager
    async def claim(self, address: str) -> AsyncIterator[None]:
        """Keep an unused address from other jobs here while its link is made; raises `Refused`, naming its user."""
        if address in self._claimed:
            raise _of_another_job(address)
        self._claimed.add(address)
        try:
            await asyncio.to_thread(self._check_unused, address)
            yield
        finally:
            self._claimed.remove(address)

    def _check_unused(self, address: str) -> None:
        reason, hint = self.why_not(address)
        if reason:
            raise Refused(f"The job cannot start: {reason}.", hint)
        if any(_links(address)):
            raise _of_another_job(address)
        uplink = _uplink(address)
        try:
            user = arp.who_has(uplink.name, uplink.own, address) if uplink else ""
        except OSError as error:
            raise Refused(f"The job cannot start: the ARP query failed for {address}: {error.strerror}.") from error
        if user:
            raise Refused(f"The address {address} is taken: {user} answers for it.", "Choose another one.")

    async def taken(self, address: str) -> bool:
        """Return whether the address is in use on the local network, as far as this node can check."""
        return address in self._claimed or await asyncio.to_thread(self._taken, address)

    def _taken(self, address: str) -> bool:
        if self.why_not(address)[0]:
            return False  # the job's runner makes the final check
        try:
            self._check_unused(address)
        except Refused:
            return True
        return False

    # -- the life of a link

    async def attach(self, directory: Path, shim: int, address: str) -> None:
        """Add a link, still down, to the pod whose PID 1 is `shim`.  The pod's `directory` names the link."""
        await asyncio.to_thread(self._attach, link_name(address, directory), shim, address)

    def _attach(self, link: str, shim: int, address: str) -> None:
        uplink = _required_uplink(address)
        mac = "02:6f:" + socket.inet_aton(address).hex(":")
        _ip(f"link add {link} mtu {uplink.mtu} type veth peer name {LINK} mtu {uplink.mtu} address {mac} netns {shim}")

    async def answer(self, directory: Path, address: str) -> None:
        """Route a job's IP address to its pod and answer ARP requests for it.  Idempotent.  Raises PodError."""
        link = link_name(address, directory)
        uplink = await asyncio.to_thread(self._answer, link, address)
        self._announce_later(link, uplink, address)

    def _answer(self, link: str, address: str) -> Uplink:
        uplink = _required_uplink(address)
        try:
            self._note(link, f"{address} {uplink.name}")
            self._open_uplink(uplink.name)
            Path(f"/proc/sys/net/ipv4/conf/{link}/forwarding").write_text("1")
        except OSError as error:
            raise PodError(f"packets cannot be forwarded to a job: {error.strerror} {error.filename or ''}") from error
        _ip(
            f"link set {link} up",
            f"address replace {GATEWAY}/32 dev {link} scope link",
            f"route replace {address}/32 dev {link} src {uplink.own}",
            f"neighbor replace proxy {address} dev {uplink.name}",
        )
        with contextlib.suppress(OSError):
            arp.announce(uplink.name, address)
        return uplink

    def _announce_later(self, link: str, uplink: Uplink, address: str) -> None:
        self._cancel_announcements(link)
        loop = asyncio.get_running_loop()

        def again() -> None:
            with contextlib.suppress(OSError):
                arp.announce(uplink.name, address)

        self._announcing[link] = [loop.call_later(after, again) for after in ANNOUNCE_AGAIN_S]

    def _cancel_announcements(self, link: str) -> None:
        for timer in self._announcing.pop(link, []):
            timer.cancel()

    async def silence(self, directory: Path, address: str) -> None:
        """Stop answering ARP requests for a job's IP address, and take its link down.  Idempotent.  Raises PodError."""
        link = link_name(address, directory)
        self._cancel_announcements(link)
        await asyncio.to_thread(self._silence, link)

    def _silence(self, link: str) -> None:
        self._unproxy(link)
        if _exists(link):
            _ip(f"link set {link} down")
            self._note(link, "")

    async def release(self, directory: Path, address: str) -> None:
        """Remove the link and neighbour entry of a pod that is dead or dying."""
        link = link_name(address, directory)
        self._cancel_announcements(link)
        await asyncio.to_thread(self._release, link)

    def _release(self, link: str) -> None:
        self._unproxy(link)
        with contextlib.suppress(PodError):  # the link would vanish with the pod, but sooner is better
            if _exists(link):
                _ip(f"link delete {link}")
        (self._notes / link).unlink(missing_ok=True)
        self._close_uplinks()

    def sweep(self) -> None:
        """At engine start, clean up after pods that died while no engine was running."""
        if not self._notes.is_dir():
            return
        for note in list(self._notes.iterdir()):
            if not note.name.startswith(_BEFORE) and not _exists(note.name):
                self._release(note.name)
        self._close_uplinks()

    def close(self) -> None:
        """Stop announcing addresses when the engine exits.  The links stay with their jobs."""
        for link in list(self._announcing):
            self._cancel_announcements(link)

    # -- the node's side

    def _unproxy(self, link: str) -> None:
        try:
            address, _, uplink = (self._notes / link).read_text().partition(" ")
        except OSError:
            return
        if not uplink:
            return  # silent already
        with contextlib.suppress(PodError):
            _ip(f"neighbor delete proxy {address} dev {uplink}")

    def _open_uplink(self, uplink: str) -> None:
        """Enable forwarding on the uplink, which proxy ARP needs, and disable the proxy delay of up to 0.8 s."""
        before = [Path(path.format(uplink)).read_text().strip() for path in _UPLINK]
        if before != list(_UPLINK.values()):
            note = f"{_BEFORE}{uplink}"
            if not (self._notes / note).exists():
                self._note(note, " ".join(before))
            for path, wanted in _UPLINK.items():
                Path(path.format(uplink)).write_text(wanted)

    def _close_uplinks(self) -> None:
        """Restore the uplinks' original settings once the last job address is gone."""
        if not self._notes.is_dir() or any(not note.name.startswith(_BEFORE) for note in self._notes.iterdir()):
            return
        for note in list(self._notes.iterdir()):
            uplink = note.name.removeprefix(_BEFORE)
            for path, was in zip(_UPLINK, note.read_text().split(), strict=False):
                with contextlib.suppress(OSError):
                    Path(path.format(uplink)).write_text(was)
            note.unlink(missing_ok=True)

    def _note(self, name: str, text: str) -> None:
        self._notes.mkdir(mode=0o700, parents=True, exist_ok=True)
        (self._notes / name).write_text(text)


def _of_another_job(address: str) -> Refused:
    return Refused(f"The address {address} belongs to another job here.", "Choose another one.")


def link_name(address: str, directory: Path) -> str:
    """Return the link name for the pod in `directory`: at most 15 characters, starting with the address."""
    return f"om{socket.inet_aton(address).hex()}{hashlib.sha256(os.fsencode(directory)).hexdigest()[:5]}"


def candidates(ranges: Iterable[str]) -> Iterator[str]:
    """Return the first `MOST_CANDIDATES` addresses of these ranges (see `omcore.config.address_range`)."""
    numbers = (number for first, last in map(address_range, ranges) for number in range(first, last + 1))
    return (str(ipaddress.IPv4Address(number)) for number in itertools.islice(numbers, MOST_CANDIDATES))


def _uplink(address: str) -> Uplink | None:
    """Return the interface whose network contains the address; raises PodError if `ip` fails."""
    try:
        shown = json.loads(_run(["-json", "-4", "address", "show"]) or "[]")
    except ValueError as error:
        raise PodError("the output of the ip command cannot be parsed") from error
    wanted = ipaddress.IPv4Address(address)
    for interface in shown:
        for own in interface.get("addr_info", ()):
            network = ipaddress.IPv4Interface(f"{own['local']}/{own['prefixlen']}").network
            outer = {network.network_address, network.broadcast_address} if network.prefixlen < 31 else set()
            if wanted in network and wanted not in outer and "LOOPBACK" not in interface["flags"]:
                return Uplink(interface["ifname"], own["local"], int(interface["mtu"]))
    return None


def _required_uplink(address: str) -> Uplink:
    if (uplink := _uplink(address)) is None:
        raise PodError(f"the address {address} is not in any of this node's networks")
    return uplink


def _links(address: str) -> Iterator[str]:
    prefix = f"om{socket.inet_aton(address).hex()}"
    return (name for _, name in socket.if_nameindex() if name.startswith(prefix))


def _exists(link: str) -> bool:
    return any(name == link for _, name in socket.if_nameindex())


def _may_administer() -> bool:
    return os.geteuid() == 0 and procfs.is_capable(_CAP_NET_ADMIN)


def _ip_command() -> str:
    return shutil.which("ip", path=_PATH) or ""


def _ip(*lines: str) -> None:
    _run(["-batch", "-"], "".join(f"{line}\n" for line in lines))


def _run(arguments: list[str], script: str = "") -> str:
    try:
        done = subprocess.run(
            [_ip_command() or "ip", *arguments],
            input=script,
            capture_output=True,
            text=True,
            timeout=_IP_S,
            check=False,
            env={"PATH": _PATH, "LC_ALL": "C"},
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise PodError(f"the ip command does not run: {error}") from error
    if done.returncode:
        said = (done.stderr.strip().splitlines() or ["it gave no reason"])[0]
        raise PodError(f"the job's network cannot be set up: {said}")
    return done.stdout
