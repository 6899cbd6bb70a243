""" "Can it move?", answered before anything is touched.

    findings = examine(root_pid)                    # at the source, blocking
    answer, checks = judge(findings)                # pure
    checks += check_needs(needs_of(findings), ...)  # at the destination, as the job's user

CRIU refuses most of what is refused here too, harmlessly but after a freeze and with its own words; two things it
does not see at all and moves wrongly: strays beside the tree, and memory shared with others.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator

from omcore.checkpoint import losses
from omcore.checkpoint.findings import examine
from omcore.checkpoint.job_facts import Findings, Held
from omcore.checkpoint.needs import NeededFile, Needs, check_needs, needs_of
from omcore.checkpoint.refused import SENTENCES, Refused
from omcore.errors import IN_A_MOMENT
from omcore.linux.sockets import Sock
from omcore.text import clean, mib
from omcore.types import Check, Movable

__all__ = ["Findings", "NeededFile", "Needs", "check_needs", "examine", "judge", "needs_of"]

DEPUTY = "omview-deputy"
"""The name of what stands where a process was that runs elsewhere."""
GHOST_LIMIT_BYTES = 256 * 2**20
"""Deleted files up to this size travel inside the image (criu --ghost-limit 256M)."""

_NEVER = frozenset({"io_uring", "namespaces", "chroot", "setuid", "strange_fd"})
_WITHOUT = "It can when it runs without that."
_AMONG_ITSELF = ("/dev/shm/sem.", "/dev/shm/pym-")  # POSIX semaphores, and where Python keeps what processes share
_WITHOUT_QUEUES = {
    "mariadbd": "--innodb-use-native-aio=0",
    "mysqld": "--innodb-use-native-aio=0",
    "uvicorn": "--loop asyncio",
}
_NOTED_CPU_S = 5.0
_SHOWN = 4  # of one kind; the rest is counted
_SUPPORTED_FAMILIES = frozenset({"tcp", "udp", "unix", "netlink", "packet", "raw", "multipath"})


def judge(
    findings: Findings,
    tcp: str = "refuse",
    ghost_limit_bytes: int = GHOST_LIMIT_BYTES,
) -> tuple[Movable, tuple[Check, ...]]:
    """YES, FIX (the checks say what to change) or NO (this program never can), and each reason in plain words.

    `tcp` is what the move would do with connections to the outside: "refuse" (they forbid it), "close" or "keep" them.
    """
    if not findings.alive:
        return Movable.NO, (Check(False, True, "gone", f"{_named(findings)} has ended"),)
    checks = [
        *_kinds(findings),
        *_surroundings(findings),
        *_sockets(findings, tcp),
        *_rare(findings),
        *_losses(findings),
        *_files(findings, ghost_limit_bytes),
        *_users(findings),
        *_leaders(findings),
    ]
    fatal = [check for check in checks if check.fatal]
    if not fatal:
        lossy = any(check.loss for check in checks)
        return Movable.LOSS if lossy else Movable.YES, (_summary(findings), *checks, *_cpu_clock(findings))
    checks.sort(key=lambda check: not check.fatal)
    return (Movable.NO if any(c.code in _NEVER for c in fatal) else Movable.FIX), tuple(checks)


def _summary(findings: Findings) -> Check:
    processes = len(findings.tasks)
    text = (
        f"{_named(findings)}: {_count(processes, 'process', 'processes')}, {_count(findings.threads, 'thread')}, "
        f"{mib(findings.rss_bytes)}"
    )
    return Check(True, False, "tree", text)


def _cpu_clock(findings: Findings) -> Iterator[Check]:
    """A note and no loss: it holds for every busy program, and the balancer takes none that would lose something."""
    if findings.cpu_s >= _NOTED_CPU_S:
        text = "its CPU time, as clock() and getrusage() tell it, counts from 0 again"
        yield Check(False, False, "cpu_clock", text, "Only if it decides by that: omview lock")


def _kinds(findings: Findings) -> Iterator[Check]:
    """Things CRIU cannot save."""
    hidden = [held for held in findings.unreadable if held.thing == f"uid {os.geteuid()}"]
    text = "{owner} hides its memory from everybody but root, as programs that keep keys do"
    yield from _each("hidden", hidden, text, "It can when that process has ended; or a job that root starts.")
    others = [held for held in findings.unreadable if held not in hidden]
    yield from _each("unreadable", others, "{owner} may not be read: {thing}", "Only its owner or root can move it.")
    yield from _each(
        "io_uring",
        findings.io_uring,
        "{owner} uses {thing}, which cannot be saved",
        _without_queues(findings.io_uring) or "Some programs can run without it.",
    )
    yield from _each(
        "strange_fd", findings.strange, "{owner} holds a kernel object that cannot be saved: {thing}", _WITHOUT
    )
    yield from _each(
        "posix_queue",
        findings.queues,
        "{owner} has a POSIX message queue, which cannot be saved: {thing}",
        _WITHOUT,
    )
    yield from _each(
        "inner_terminal",
        findings.terminals,
        "{owner} has {thing} open in a terminal that the job made, which cannot be saved",
        "It can when that program has ended; bash does without, dash does not.",
    )
    yield from _each(
        "inner_shell",
        findings.shells,
        "{owner} was started in another shell, in a terminal that the job made: ^C will not reach what it runs",
        "End it before the move, or leave it afterwards: the outer shell keeps its terminal.",
        fatal=False,
        loss=True,
    )
    yield from _each(
        "device",
        [Held(held.owner, held.thing + _device_kind(held.thing)) for held in findings.devices],
        "{owner} holds {thing}",
        "It can when it runs without that device.",
    )
    for task in findings.tasks:
        name = clean(f"{task.name} {task.pid}", 40)
        if task.tracer:
            text = f"{name} is traced by {clean(task.tracer, 40)}"
            yield Check(False, True, "traced", text, "End the debugger first.")
        if task.seccomp and findings.rootless:
            text = f"{name} has a seccomp filter, which cannot be saved without root"
            yield Check(False, True, "seccomp", text, "A job that root starts can move with it.")
    if findings.rootless:
        hint = "A job that root starts can move with it."
        shared = [held for held in findings.deleted_maps if held.thing.startswith(_AMONG_ITSELF)]
        text = "{owner} shares semaphores with its processes, as Python's multiprocessing does; only root can save them"
        instead = "It can with threads, or processes joined by pipes alone; or a job that root starts."
        yield from _each("semaphores", shared[:1], text, instead)
        text = "{owner} has {thing} mapped, which was deleted, and that is not saved without root"
        others = [held for held in findings.deleted_maps if held not in shared]
        yield from _each("deleted_mapping", others, text, hint)
        text = "{owner} uses asynchronous input and output ({thing}), not saved without root"
        yield from _each("aio", findings.aio, text, _without_queues(findings.aio) or hint)
        yield from _each("inotify", findings.notify, "{owner} watches files ({thing}), not saved without root", hint)
    elif gone := [held for held in findings.notify if held.thing == "inotify"]:
        text = "{owner} watches a file that is deleted, or of the kernel's own (/proc, /sys), which cannot be saved"
        yield from _each("inotify", gone, text, "It can when it no longer watches that.")


def _without_queues(holders: list[Held]) -> str:
    """The hint that makes this program run without io_uring and kernel AIO; "" if none is known."""
    option = _WITHOUT_QUEUES.get(holders[0].owner.rpartition(" ")[0]) if holders else None
    return f"Start it with {option}." if option else ""


def _surroundings(findings: Findings) -> Iterator[Check]:
    """Namespaces, processes beside the tree, memory shared with others."""
    by_owner: dict[str, list[str]] = {}
    for held in findings.namespaces:
        by_owner.setdefault(held.owner, []).append(held.thing)
    inner = [Held(owner, ", ".join(kinds)) for owner, kinds in by_owner.items()]
    yield from _each(
        "namespaces",
        inner,
        "{owner} made namespaces of its own ({thing}), as containers do",
        "Run what is inside as the job, without the container or sandbox around it.",
    )
    yield from _each(
        "chroot", findings.chroots, "{owner} changed its root directory to {thing}", "Start it without chroot."
    )
    yield from _each(
        "cgroup",
        findings.cgroups,
        "{owner} is in a control group of its own ({thing}), whose limits stay behind",
        fatal=False,
        loss=True,
    )
    yield from _each(
        "stray",
        findings.strays,
        "{owner} went into the background beside the job and would be left behind",
        "End it, or start it again so that it stays in the foreground.",
    )
    yield from _each(
        "shared_memory",
        findings.sharers,
        "{owner} is outside the job and shares memory with it: {thing}",
        "Run both as one job, or end the other.",
    )
    yield from _each(
        "sysv", findings.sysv, "{owner} uses System V shared memory of the whole machine", "Run it as a job of its own."
    )
    left = max(0, findings.own_sysv[0] - len(findings.attached)), *findings.own_sysv[1:]
    if findings.rootless and any(left):
        kinds = zip(left, ("memory segment without a user", "message queue", "semaphore set"), strict=True)
        what = ", ".join(_count(number, kind) for number, kind in kinds if number)
        text = f"{_named(findings)} has System V objects ({what}), which only root can make again on another node"
        yield Check(False, True, "sysv", text, "A job that root starts can move with it.")


def _sockets(findings: Findings, tcp: str) -> Iterator[Check]:
    multipath = [Held(s.owner, s.local) for s in findings.sockets if s.kind == "multipath"]
    text = "{owner} uses multipath TCP, which cannot be saved ({thing})"
    hint = "Programs in Go do without when started with GODEBUG=multipathtcp=0, or by omview run --net home."
    yield from _each("multipath", multipath, text, hint)
    families = [Held(s.owner, s.kind) for s in findings.sockets if s.kind not in _SUPPORTED_FAMILIES]
    yield from _each("socket_kind", families, "{owner} has a socket that cannot be saved: {thing}", _WITHOUT)
    outside = [
        Held(s.owner, s.peer)
        for s in findings.sockets
        if s.kind == "unix" and s.external and not s.owner.startswith(DEPUTY)
    ]
    hint = "Desktop, DBus and ssh-agent connections cannot move; it can when it runs without."
    yield from _each("unix_external", outside, "{owner} is connected to {thing} on this node", hint)
    yield from _connections(findings, tcp)
    listening = [Held(s.owner, f"port {s.port}") for s in findings.sockets if s.state == "listen" and not s.own_net]
    text = "{owner} listens on {thing}: after the move it is reached at the other node"
    yield from _each(
        "tcp_listen", listening, text, "omview run --net home --port keeps a port at home.", fatal=False, loss=True
    )
    queued = [
        Held(s.owner, s.local or "no address yet") for s in findings.sockets if s.kind in ("udp", "raw", "packet")
    ]
    text = "Datagrams that {owner} has not read when it is frozen are lost ({thing})"
    yield from _each("datagrams", queued, text, fatal=False, loss=True)


def _rare(findings: Findings) -> Iterator[Check]:
    """Checks for the rare obstacles of `refused.py` and for socket states that cannot be saved."""
    states = [Refused(s.trouble, s.owner, s.peer or s.local or "no name") for s in findings.sockets if s.trouble]
    by_code: dict[str, list[Held]] = {}
    for one in (*findings.refused, *states):
        by_code.setdefault(one.code, []).append(Held(one.owner, one.thing))
    for code, things in by_code.items():
        text, hint = SENTENCES[code]
        yield from _each(code, things, text, hint)


def _losses(findings: Findings) -> Iterator[Check]:
    for code, (text, hint) in losses.SENTENCES.items():
        things = [Held(one.owner, one.thing) for one in findings.losses if one.code == code]
        yield from _each(code, things, text, hint, fatal=False, loss=True)


def _connections(findings: Findings, tcp: str) -> Iterator[Check]:
    """TCP connections that forbid the move, or break with it; those in a network of its own go along."""
    connected = [s for s in findings.sockets if s.kind == "tcp" and s.state == "established" and not s.own_net]
    fate = fate_of_connections(findings.sockets, findings.rootless, tcp)
    if fate == "inner" and not findings.in_pod:
        fate = ""  # only a whole job has a pod that does this
    outside = [Held(s.owner, s.peer) for s in connected if not s.inside]
    inside = [Held(s.owner, s.peer) for s in connected if s.inside]
    if fate == "close":
        text = "TCP connection of {owner} to {thing} closes"
        yield from _each("tcp_closes", outside + inside, text, fatal=False, loss=True)
    elif fate == "":
        hint = "It can move when that is closed; omview migrate --tcp close breaks it, omview run --net home keeps it."
        own = {f"{host}:{s.port}" for s in findings.sockets if s.port for host in ("127.0.0.1", "[::1]")}
        if all(held.thing in own for held in outside):
            hint = IN_A_MOMENT  # the job calls itself, and has not accepted yet
        yield from _each("tcp_established", outside, "{owner} has an open connection to {thing}", hint)
        if not outside:
            text = "{owner} has a connection inside the job, to {thing}, which cannot be saved without root"
            yield from _each("tcp_inside", inside, text, "omview run --net home gives it a network of its own.")
    if fate != "close" and tcp != "keep":  # there callers are kept back until the job has accepted the others
        waiting = [Held(s.owner, f"port {s.port}") for s in findings.sockets if s.waiting]
        text = "{owner} has not accepted a connection that waits at {thing}"
        yield from _each("tcp_waiting", waiting, text, IN_A_MOMENT)


def fate_of_connections(sockets: Iterable[Sock], rootless: bool, tcp: str) -> str:
    """What a dump does with TCP connections: "keep" them, "close" them, or "": refuse while there are any.

    `tcp` is what was asked for.  CRIU knows one answer for all of a job's connections.  Those inside the job need no
    address of a node, but to save them takes the right to administer their network.  Without it the pod opens them
    again: "inner".
    """
    connected = [s for s in sockets if s.kind == "tcp" and s.state == "established"]
    if tcp == "keep" or (connected and all(s.own_net or (s.inside and not rootless) for s in connected)):
        return "keep"
    if connected and all(s.inside and s.renewable for s in connected):
        return "inner"
    return "close" if tcp == "close" else ""


def _files(findings: Findings, ghost_limit_bytes: int) -> Iterator[Check]:
    foreign = [Held(file.owner, file.path) for file in findings.files if file.foreign_mount]
    yield from _each(
        "foreign_mount", foreign, "{owner} holds {thing}, opened outside its pod", "Let it open that itself."
    )
    ghosts = [
        Held(file.owner, f"{file.path} ({file.size / 2**20:.0f} MiB)")
        for file in findings.files
        if file.deleted and file.size > ghost_limit_bytes
    ]
    for held in findings.locks[:_SHOWN]:
        text = f"{clean(held.owner, 40)} holds a lock on {clean(held.thing, 200)}, which it takes along"
        yield Check(True, False, "locks", text)
    limit = f"{ghost_limit_bytes / 2**20:.0f} MiB"
    text = "{owner} holds a deleted file of more than " + limit + ": {thing}"
    yield from _each("ghost_limit", ghosts, text, "Wait until it has closed that file.")


def _users(findings: Findings) -> Iterator[Check]:
    """Programs that run as somebody else. Root's own jobs may do so."""
    root = next((task for task in findings.tasks if task.pid == findings.root_pid), None)
    if root is None or not root.uids:
        return
    owner = root.uids[0]
    if findings.weak_root and not findings.rootless:
        for task in findings.tasks:
            if any(uid != 0 for uid in task.uids):
                text = f"{clean(f'{task.name} {task.pid}', 40)} is not root's, and this engine lacks CAP_SYS_RESOURCE"
                hint = "Let an engine of that user run it, or give this one the capability."
                yield Check(False, True, "weak_root", text, hint)
    for task in findings.tasks:
        others = sorted({uid for uid in task.uids if uid != owner})
        name = clean(f"{task.name} {task.pid}", 40)
        if others and owner != 0:
            text = f"{name} runs with the rights of another user (uid {others[0]})"
            yield Check(False, True, "setuid", text, "It stays here until it has ended; start it without that program.")
        elif others and findings.rootless:
            text = f"{name} runs as uid {others[0]}, which has no meaning outside its pod"
            yield Check(False, True, "foreign_uid", text, "A job that root starts can move with it.")


def _leaders(findings: Findings) -> Iterator[Check]:
    """Processes whose session CRIU cannot make again: their parent is not in it, and nobody above leads it.

    Daemons of which the job's root is the parent now are none of them: the shim sees to those.
    """
    tasks = {task.pid: task for task in findings.tasks}
    for task in findings.tasks:
        parent = above = tasks.get(task.parent)
        if parent is None or parent.pid == findings.root_pid or task.session in (task.pid, parent.session):
            continue
        while above is not None and above.pid != task.session:
            above = tasks.get(above.parent)
        if above is None:
            name, other = (clean(f"{one.name} {one.pid}", 40) for one in (task, parent))
            text = f"{name} is in another session than its parent {other}, and who began that is gone or not of the job"
            yield Check(
                False, True, "leaderless", text, "End it, or start it again so that it stays in the foreground."
            )


def _each(
    code: str, things: Iterable[Held], text: str, hint: str = "", fatal: bool = True, loss: bool = False
) -> Iterator[Check]:
    """One check for each of the first few things, and one that counts the rest."""
    things = list(things)
    for held in things[:_SHOWN]:
        sentence = text.format(owner=clean(held.owner, 40), thing=clean(held.thing, 200))
        yield Check(False, fatal, code, sentence, hint, loss)
    if len(things) > _SHOWN:
        yield Check(False, fatal, code, f"… and {len(things) - _SHOWN} more of the same", hint, loss)


def _device_kind(path: str) -> str:
    if path.startswith(("/dev/dri/", "/dev/nvidia", "/dev/kfd")):
        return " (GPU)"
    return {"/dev/kvm": " (virtual machines)", "/dev/fuse": " (file system)"}.get(path, "")


def _named(findings: Findings) -> str:
    return clean(f"{findings.name or 'the job'} {findings.root_pid}", 40)


def _count(number: int, one: str, many: str = "") -> str:
    return f"{number} {one if number == 1 else many or one + 's'}"
