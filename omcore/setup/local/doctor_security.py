"""`omview doctor --security`: whether the security promises of omview hold on this machine, now.

Checks are active where possible: the engine's ports are dialled with a non-member's key, which must fail.  Its
listening sockets are read from the kernel and compared with what the engine says.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import stat
from collections.abc import Iterable
from pathlib import Path

from omcore.client import connect
from omcore.cluster.transport.addresses import is_private
from omcore.cluster.transport.curve_sockets import OLDEST, fails_closed, library
from omcore.cluster.transport.join_request import ask_once
from omcore.common import remedies
from omcore.common.paths import Paths, filesystem, places_in_use, system_socket
from omcore.errors import EngineUnreachable, NotTrusted, OmError
from omcore.host.criu import find_criu
from omcore.host.linux.net.firewall import numbers
from omcore.keys.keys import generate_node_key, load_cluster_key, load_node_key
from omcore.keys.tokens import split_address
from omcore.setup.local.doctor_pods import capability_lines, part_lines, pod_lines, text_lines
from omcore.types import DoctorLine, KeysView, NodeId, SecurityView
from omcore.users.visibility import proc_hides

PROC, BLOCK = Path("/proc"), Path("/sys/class/block")
DIAL_S = 5.0
OLD_ROSTER_S = 600.0
NETWORK = ("nfs", "nfs4", "cifs", "smb3", "9p", "afs", "ceph", "fuse.sshfs", "lustre")

Lines = Iterable[DoctorLine]


def security_lines(paths: Paths | None = None) -> tuple[DoctorLine, ...]:
    """Return all findings; changes nothing, and takes a second or two."""
    places = paths if paths is not None else places_in_use()
    found = [*library_lines(), *file_lines(places)]
    criu = find_criu(None, places.criu if _is_systems(places) else None)
    found += [*part_lines(criu), *text_lines(), *asyncio.run(_engine_lines(places))]
    return (*found, *memory_lines(), *kernel_lines())


def _is_systems(places: Paths) -> bool:
    return places.socket == system_socket()


# -- the engine


async def _engine_lines(places: Paths) -> list[DoctorLine]:
    try:
        client = await connect(places.socket)
    except EngineUnreachable:
        return [DoctorLine("ok", "engine", "none answers at the control socket")]
    except OmError as error:
        return [DoctorLine("bad", "engine", error.text, error.hint)]
    async with client:
        view, keys, cluster = await client.security(), await client.keys(), await client.snapshot()
        here = next((node.number for node in cluster.nodes if node.id == cluster.me), 0)
        jobs = [(job.name, job.pid) for job in cluster.jobs if job.node == here and job.pid]
        found = [*engine_lines(view), *capability_lines(view.kind, client.peer_pid()), *socket_lines(places, view.kind)]
        found += pod_lines(jobs, places, per_job=view.kind == "system")
        ports = next((node.info.ports for node in cluster.nodes if node.me), "")
        found += await asyncio.to_thread(lambda: list(port_lines(view, listening(client.peer_pid()), ports)))
        found += [line for address in view.listening for line in await stray_lines(address, view.me)]
        return [*found, *key_lines(keys)]


def engine_lines(view: SecurityView, uid: int | None = None) -> Lines:
    """Report who the engine runs as, what it lets others do, and what it had to refuse."""
    uid = os.geteuid() if uid is None else uid
    if view.kind == "system":
        yield DoctorLine("ok", "engine", "system: runs as root for all users, and acts with each user's rights")
    elif uid:
        yield DoctorLine("ok", "engine", f"{view.kind}, uid {uid}")
    else:
        fix = "run omview as an ordinary user; this one's jobs are root's, here and elsewhere"
        yield DoctorLine("warn", "engine", f"{view.kind}, runs as root", fix)
    rights = "members may run and move jobs as you"
    if view.kind == "system":
        rights = "members listed in homes can act here as any user that both machines have"
    if view.share == "look":
        rights = "members may see metrics only"
    who = "every member" if view.invites == "members" else "a keyholder's owner"
    yield DoctorLine("ok", "rights", f"{rights}; {who} may admit and remove")
    announced = "on, under a changing name; it never admits a node" if view.discover else "off"
    yield DoctorLine("ok", "discovery", announced)
    yield DoctorLine("ok", "strangers", f"{view.refused} refused since the start")
    for drop in view.dropped:
        text = f"{drop.count} messages from {drop.node} dropped: {drop.why}"
        yield DoctorLine(
            "warn", "members", text, f"if {drop.node} is not to be trusted: omview forget {shlex.quote(drop.node)}"
        )


def socket_lines(places: Paths, kind: str = "user") -> Lines:
    """Check who can reach the control socket: its owner, or everybody for a system engine; nobody may replace it."""
    mode = stat.S_IMODE(os.stat(places.socket).st_mode)
    if kind == "system":
        above = os.stat(places.runtime)
        if above.st_uid or above.st_mode & 0o022:
            fix = f"as root: chown root {places.runtime} && chmod 755 {places.runtime}"
            yield DoctorLine("bad", "control socket", f"{places.runtime} is not root's alone", fix)
        else:
            yield DoctorLine("ok", "control socket", f"mode {mode:04o}: for all users, in a directory of root's")
    elif mode & 0o077:
        yield DoctorLine("bad", "control socket", f"mode {mode:04o}", f"chmod 600 {places.socket}")
    elif (above := os.stat(places.runtime)).st_uid != os.geteuid() or above.st_mode & 0o077:
        yield DoctorLine("bad", "control socket", f"{places.runtime} is not yours alone", f"chmod 700 {places.runtime}")
    else:
        yield DoctorLine("ok", "control socket", f"mode {mode:04o}, in a directory of yours alone")


def listening(pid: int, proc: Path = PROC) -> frozenset[int] | None:
    """Return the TCP ports on which a process listens; None if the kernel does not tell."""
    inodes = set()
    try:
        for fd in os.listdir(proc / str(pid) / "fd"):
            with contextlib.suppress(OSError):
                inodes.add(os.readlink(proc / str(pid) / "fd" / fd).removeprefix("socket:[").removesuffix("]"))
        lines = [
            line
            for name in ("tcp", "tcp6")
            if (proc / str(pid) / "net" / name).exists()
            for line in (proc / str(pid) / "net" / name).read_text().splitlines()[1:]
        ]
    except OSError:
        return None
    fields = (line.split() for line in lines)
    return frozenset(int(f[1].rpartition(":")[2], 16) for f in fields if f[3] == "0A" and f[9] in inodes)


def port_lines(view: SecurityView, found: frozenset[int] | None, ports: str = "") -> Lines:
    """Report unexpected or public listening ports of the engine.  `ports` are allowed: it tests firewalls on them."""
    expected = {split_address(address)[1] for address in view.listening} | numbers(ports)
    where = ", ".join(view.listening) or "nothing: this machine is alone"
    if found is None:
        text = f"{where}; the kernel does not show the engine's sockets"
        yield DoctorLine("warn", "ports", text, "run this as the engine's owner")
    elif found - expected:
        strange = ", ".join(map(str, sorted(found - expected)))
        yield DoctorLine("bad", "ports", f"the engine's process also listens on {strange}", "find out why; restart it")
    else:
        yield DoctorLine("ok", "ports", where)
    public = [address for address in view.listening if _is_public(address)]
    if public:
        port = split_address(public[0])[1]
        fix = f"let only your machines in: nft add rule inet filter input tcp dport {port} ip saddr != YOURS drop"
        yield DoctorLine("warn", "ports", f"reachable from the Internet: {', '.join(public)}", fix)


def _is_public(address: str) -> bool:
    host = split_address(address)[0].partition("%")[0]
    return not is_private(host) and not host.startswith("127.") and host != "::1"


async def stray_lines(address: str, node: NodeId) -> Lines:
    """Check that CURVE refuses a non-member's key before any message is accepted."""
    try:
        await ask_once(address, node, generate_node_key(), b"", DIAL_S)
    except NotTrusted:
        return [DoctorLine("ok", "stray key", f"refused at {address}")]
    except OmError as error:
        return [DoctorLine("warn", "stray key", f"not tried: {error.text}", "is a firewall between?")]
    return [DoctorLine("bad", "stray key", f"admitted at {address}", "stop the engine: omview serve --stop")]


def key_lines(view: KeysView) -> Lines:
    """Report who can change the membership, and whether this node would hear of a removal."""
    yield DoctorLine("ok", "this node", view.node)
    yield DoctorLine("ok", "cluster key", f"{view.cluster}, epoch {view.epoch}")
    if view.turns:
        text = f"two new cluster keys, so the membership is frozen: {', '.join(view.turns)}"
        yield DoctorLine("bad", "cluster key", text, "on every node: omview key accept FINGERPRINT of the right one")
    names = ", ".join(holder.name for holder in view.keyholders) or "nobody"
    count = len(view.keyholders)
    if view.members > 1 and count < 2:
        yield DoctorLine("warn", "keyholders", names, "a second one: omview key share NODE")
    elif count > 1 or view.members == 1:
        yield DoctorLine("ok", "keyholders", names)
    if count < 2 and view.members > 1 and (view.pass_days or view.pass_left_s is not None):
        text = "passes run out, and one keyholder alone renews them: while it is away for long, all are locked out"
        yield DoctorLine("warn", "passes", text, "a second one: omview key share NODE, or pass_days = 0")
    elif view.pass_left_s is not None and view.pass_left_s <= 0:
        yield DoctorLine("bad", "passes", "this node's has run out: others refuse it", "a new invitation: omview join")
    elif view.pass_left_s is not None:
        days = view.pass_left_s / 86_400
        yield DoctorLine("ok", "passes", f"this node's runs out in {days:.1f} days unless a keyholder renews it")
    mine = any(holder.me for holder in view.keyholders)
    if mine and view.members > 1 and not view.backup and count < 2:
        yield DoctorLine("warn", "backup", "the cluster key was never exported here", "omview key export FILE")
    text = f"{view.members} members, {view.removals} removed"
    if mine or view.members < 2:
        yield DoctorLine("ok", "roster", text)
    elif view.roster_age_s is None or view.roster_age_s > OLD_ROSTER_S:
        age = "since the start" if view.roster_age_s is None else f"for {view.roster_age_s / 60:.0f} min"
        yield DoctorLine("warn", "roster", f"{text}; no keyholder confirmed it {age}", "start a keyholder's engine")
    else:
        yield DoctorLine("ok", "roster", f"{text}, confirmed {view.roster_age_s:.0f} s ago")
    if view.invitations:
        yield DoctorLine("ok", "invitations", f"{view.invitations} open; each admits one machine, within 15 minutes")


# -- this machine


def library_lines() -> Lines:
    """Check the version of ZeroMQ, through which everything between nodes goes."""
    version, curve = library()
    text = ".".join(map(str, version))
    if version < OLDEST or not curve:
        yield DoctorLine("bad", "libzmq", f"{text}{'' if curve else ', without CURVE'}", "pip install -U pyzmq")
    elif not fails_closed(generate_node_key(), generate_node_key()):
        text += ": a trial on the loopback did not show that strangers are refused by default"
        yield DoctorLine("warn", "libzmq", text, "if the loopback is up: pip install -U pyzmq")
    else:
        yield DoctorLine("ok", "libzmq", f"{text}, CURVE, tried: strangers refused by default (ENFORCE_DOMAIN)")


def file_lines(places: Paths) -> Lines:
    """Check that keys and state are private, and not where another machine would load them, too."""
    if _is_systems(places) and os.geteuid():
        if os.access(places.state, os.R_OK) or os.access(places.state, os.X_OK):
            yield DoctorLine("bad", "files", f"{places.state} is open to you", f"as root: chmod 700 {places.state}")
        else:
            yield DoctorLine("ok", "files", f"{places.state} is closed to you; run as root to check its contents")
        return
    for load in (load_node_key, load_cluster_key):
        try:
            load(places.state)
        except FileNotFoundError:
            continue
        except NotTrusted as error:
            yield DoctorLine("bad", "keys", error.text, error.hint)
    if not places.state.exists():
        yield DoctorLine("ok", "keys", "none yet; the first start makes them")
        return
    loose = [path for path in places.state.iterdir() if path.is_file() and stat.S_IMODE(path.lstat().st_mode) & 0o077]
    secret = [path for path in loose if path.name in ("invites", "roster", "audit.log")]
    for path in secret:
        yield DoctorLine("bad", "files", f"{path} can be read by others", f"chmod 600 {path}")
    mode = stat.S_IMODE(places.state.stat().st_mode)
    if mode & 0o077:
        yield DoctorLine("bad", "files", f"{places.state} has mode {mode:04o}", f"chmod 700 {places.state}")
    elif not secret:
        yield DoctorLine("ok", "files", f"{places.state} is yours alone")
    kind = filesystem(places.state)
    if kind in NETWORK:
        fix = "set XDG_STATE_HOME to a local directory"
        yield DoctorLine("warn", "files", f"{places.state} is on a network file system ({kind}): keys cross it", fix)


def memory_lines(proc: Path = PROC, block: Path = BLOCK) -> Lines:
    """Report whether images of programs may reach a disk unencrypted, and how fast they are encrypted for sending."""
    swaps = [line.split()[0] for line in read_or_empty(proc / "swaps").splitlines()[1:] if line.split()]
    plain = [name for name in swaps if not (name.startswith("/dev/") and _is_safe(block / Path(name).name))]
    if plain:
        fix = "encrypt the swap, or: swapoff -a"
        yield DoctorLine("warn", "swap", f"{', '.join(plain)}: images may be swapped out unencrypted", fix)
    else:
        yield DoctorLine("ok", "swap", "none" if not swaps else f"{', '.join(swaps)}: in memory or encrypted")
    flags = read_or_empty(proc / "cpuinfo")
    if " aes" in flags:
        yield DoctorLine("ok", "AES", "in the processor")
    elif flags:
        yield DoctorLine("warn", "AES", "not in the processor: images travel more slowly", "no action needed")


def _is_safe(device: Path) -> bool:
    """Return whether a block device, or every device below it, is in memory or encrypted; plain LVM is neither."""
    if device.name.startswith("zram") or read_or_empty(device / "dm/uuid").startswith(("CRYPT-LUKS", "CRYPT-PLAIN")):
        return True
    below = list(device.glob("slaves/*"))
    return bool(below) and all(map(_is_safe, below))


def kernel_lines(proc: Path = PROC) -> Lines:
    """Report what the kernel lets ordinary programs try, guests included."""
    if proc_hides(read_or_empty(proc / "self/mountinfo")):
        yield DoctorLine("ok", "/proc", "users see their own processes only (hidepid)")
    else:
        yield DoctorLine("ok", "/proc", "every local user sees all command lines: keep secrets out of them")
    switches = (
        ("kernel.unprivileged_bpf_disabled", "unprivileged bpf"),
        ("kernel.io_uring_disabled", "io_uring"),
    )
    for name, what in switches:
        value = read_or_empty(proc / "sys" / name.replace(".", "/")).strip()
        if value in ("1", "2"):
            yield DoctorLine("ok", what, "closed to ordinary programs")
        elif value:
            text = "open to every program, guests among them"
            yield DoctorLine("warn", what, text, remedies.sysctl(name, 2))


def read_or_empty(path: Path) -> str:
    """Return the text of a file; "" if it cannot be read."""
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
