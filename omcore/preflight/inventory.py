"""Lists everything that a job holds as keys of the preflight table, given the findings of `examine`.  Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from omcore.common.text import clean
from omcore.host.linux.net.sockets import Sock
from omcore.preflight.job_facts import Findings, Holding

DEPUTY = "omview-deputy"
"""The process name of a deputy, which stands in for a process that runs elsewhere."""
GHOST_LIMIT_BYTES = 256 * 2**20
"""Deleted files up to this size travel inside the image (criu --ghost-limit 256M)."""
MOST_IMAGES = 4096
"""As many as a destination accepts (`omcore.transfer.image_files.MAX_FILES`)."""
CLOSED = "closed"
"""In place of a policy for TCP connections: a dump has left all of them out, also those inside the job."""

_IMAGES_OF_A_JOB, _IMAGES_OF_A_PROCESS = 16, 6  # besides one for each thread
_MANY_NAMELESS = 500
_Holds = Iterator[tuple[str, str, str]]
"""Key, owner, detail."""


def inventory(
    findings: Findings, tcp: str = "refuse", ghost_limit: int = GHOST_LIMIT_BYTES
) -> dict[str, list[Holding]]:
    """Map each key of the preflight table to the processes that hold it.  `tcp`: "refuse", "close" or "keep"."""
    found = {key: list(holders) for key, holders in findings.holds.items()}
    for key, owner, thing in (
        *_tasks(findings),
        *_users(findings),
        *_leaders(findings),
        *_groups(findings),
        *_memory(findings),
        *_files(findings, ghost_limit),
        *_images(findings),
        *_sockets(findings),
        *_connections(findings, tcp),
    ):
        found.setdefault(key, []).append(Holding(owner, thing))
    return found


def named(findings: Findings) -> str:
    """Return the name and PID of the job's root process."""
    return clean(f"{findings.name or 'the job'} {findings.root_pid}", 40)


def count(number: int, one: str, many: str = "") -> str:
    """Format a number followed by a singular or plural noun."""
    return f"{number} {one if number == 1 else many or one + 's'}"


def _tasks(findings: Findings) -> _Holds:
    for task in findings.tasks:
        name = f"{task.name} {task.pid}"
        if task.tracer:
            yield "traced", name, task.tracer
        if task.seccomp and findings.filter_inherited:
            yield "seccomp_inherited", name, ""
        elif task.seccomp:
            yield "seccomp" if findings.rootless else "seccomp_root", name, ""
    with_alias = {held.owner for held in findings.holds.get("fd tty", ())}
    for held in findings.holds.get("inner_shell", ()):
        if held.owner in with_alias:
            yield "inner_terminal", held.owner, "/dev/tty"


def _users(findings: Findings) -> _Holds:
    """Yield the processes that run as another user.  That is allowed in root's own jobs."""
    root = next((task for task in findings.tasks if task.pid == findings.root_pid), None)
    if root is None or not root.uids:
        return
    owner = root.uids[0]
    for task in findings.tasks:
        name = f"{task.name} {task.pid}"
        if findings.weak_root and not findings.rootless and any(task.uids):
            yield "weak_root", name, ""
        others = sorted(set(task.uids) - {owner})
        if others and (owner != 0 or findings.rootless):
            yield "setuid" if owner else "foreign_uid", name, str(others[0])


def _leaders(findings: Findings) -> _Holds:
    """Yield processes whose session CRIU cannot recreate: their parent is not in it, and no ancestor leads it.

    Daemons that were reparented to the job's root are excluded, because the shim handles them.
    """
    tasks = {task.pid: task for task in findings.tasks}
    for task in findings.tasks:
        parent = above = tasks.get(task.parent)
        if parent is None or parent.pid == findings.root_pid or task.session in (task.pid, parent.session):
            continue
        while above is not None and above.pid != task.session:
            above = tasks.get(above.parent)
        if above is None:
            yield "leaderless", f"{task.name} {task.pid}", f"{parent.name} {parent.pid}"


def _groups(findings: Findings) -> _Holds:
    """Yield processes whose group leader has joined another group; CRIU needs the leader to recreate a group."""
    tasks = {task.pid: task for task in findings.tasks}
    for task in findings.tasks:
        if (founder := tasks.get(task.group)) and founder.group != founder.pid:
            yield "group_left", f"{task.name} {task.pid}", f"{founder.name} {founder.pid}"


def _memory(findings: Findings) -> _Holds:
    for held in findings.sharers:
        yield "shared_memory", held.owner, held.thing
    left = max(0, findings.own_sysv[0] - len(findings.attached)), *findings.own_sysv[1:]
    if findings.rootless and any(left):
        kinds = zip(left, ("memory segment without a user", "message queue", "semaphore set"), strict=True)
        yield "sysv_unattached", named(findings), ", ".join(count(number, kind) for number, kind in kinds if number)


def _files(findings: Findings, ghost_limit: int) -> _Holds:
    for file in findings.files:
        if file.foreign_mount:
            yield "foreign_mount", file.owner, file.path
        if file.deleted and file.size > ghost_limit:
            yield "ghost_limit", file.owner, f"{file.path} ({file.size / 2**20:.0f} MiB, at most {ghost_limit >> 20})"


def _images(findings: Findings) -> _Holds:
    """Yield the job if it would have too many image files to send, or enough to lengthen the freeze."""
    living = len(findings.tasks) - len(findings.holds.get("zombie", ()))
    nameless = len(findings.nameless)
    images = _IMAGES_OF_A_JOB + _IMAGES_OF_A_PROCESS * living + findings.threads + sum(findings.nameless.values())
    if images > MOST_IMAGES:
        parts = {"processes": len(findings.tasks), "threads": findings.threads, "memory or deleted files": nameless}
        many = ", ".join(f"{number} {what}" for what, number in parts.items() if number > 1)
        yield "too_many_images", named(findings), f"{many}, or {images} image files; a move takes {MOST_IMAGES}"
    elif nameless >= _MANY_NAMELESS:
        yield "many_nameless", named(findings), str(nameless)


def _sockets(findings: Findings) -> _Holds:
    for sock in findings.sockets:
        for kind, word in (("socket", sock.sort), ("tcp", sock.phase), ("ulp", sock.layer)):
            if word:
                yield f"{kind} {word}", sock.owner, sock.local or word
        if sock.kind == "unix" and sock.external and not sock.owner.startswith(DEPUTY):
            yield "unix_external", sock.owner, sock.peer
        if sock.state == "listen" and not sock.own_net:
            yield "tcp_listen", sock.owner, f"port {sock.port}"
        # Nothing reaches a UDP socket before it has a port.
        if sock.kind in ("raw", "packet") or (sock.kind == "udp" and not sock.local.endswith(":0")):
            yield "datagrams", sock.owner, sock.local or "no address yet"
        if sock.trouble:
            yield sock.trouble, sock.owner, sock.peer or sock.local or "no name"


def _connections(findings: Findings, tcp: str) -> _Holds:
    """Yield the TCP connections that prevent a move or would break; those in a private network move with the job."""
    connected = [s for s in findings.sockets if s.kind == "tcp" and s.state == "established" and not s.own_net]
    fate = "close" if tcp == CLOSED else fate_of_connections(findings.sockets, findings.rootless, tcp)
    outside = [s for s in connected if not s.inside]
    inside = [s for s in connected if s.inside]
    if fate == "close":
        yield from (("tcp_closes", s.owner, s.peer) for s in (*outside, *inside))
    elif fate == "":
        own = {f"{host}:{s.port}" for s in findings.sockets if s.port for host in ("127.0.0.1", "[::1]")}
        key = "tcp_calling" if all(s.peer in own for s in outside) else "tcp_established"
        yield from ((key if outside else "tcp_inside", s.owner, s.peer) for s in outside or inside)
    if fate != "close" and tcp != "keep":  # there callers are kept back until the job has accepted the others
        yield from (("tcp_waiting", s.owner, f"port {s.port}") for s in findings.sockets if s.waiting)


def fate_of_connections(sockets: Iterable[Sock], rootless: bool, tcp: str) -> str:
    """Return what a dump does with TCP connections: "keep", "close", "inner", or "" to refuse while any exist.

    `tcp` is the requested policy.  CRIU applies one policy to all of a job's connections.  Those inside the job need no
    node address, but saving them requires the right to administer their network.  Without that right the pod reopens
    them, which is "inner".
    """
    connected = [s for s in sockets if s.kind == "tcp" and s.state == "established"]
    if tcp == "keep" or (connected and all(s.own_net or (s.inside and not rootless) for s in connected)):
        return "keep"
    if connected and all(s.inside and s.renewable for s in connected):
        return "inner"
    return "close" if tcp == "close" else ""
