"""Decides whether a process may be adopted, with a reason for each refusal.  Pure logic.

Preflight checks what CRIU can save, as for every job.  These rules cover processes that must never be touched, and
those that a deputy could not replace.
"""

from __future__ import annotations

import os
import pwd
from collections.abc import Iterator

import msgspec

from omcore.adoption import shells
from omcore.adoption.deputy_program import job_behind
from omcore.adoption.hints import AS_JOB, NEXT_TIME
from omcore.capture.temp_files.home_search import PLACES, place_of
from omcore.capture.temp_files.run_places import OF_HOME
from omcore.common.text import clean
from omcore.host.linux.kernel.yama import ANCESTOR, SETTING
from omcore.host.linux.procfs import DELETED
from omcore.host.linux.ptrace import MACHINES
from omcore.host.linux.removable import is_on_disks
from omcore.preflight.descriptors import PSEUDOTERMINALS
from omcore.preflight.job_facts import Findings
from omcore.preflight.surroundings import Surroundings
from omcore.types import Check
from omcore.types.moves import AS_USERS_JOB, RELAYED_PIPE

LEAST_MEMORY = 16 << 20
"""The deputy must start under the limits of the program it stands for."""
_SSHD = ("sshd", "sshd-session", "sshd-auth")
_TRAVELS = "which moves with it and comes back when it ends", "Meanwhile, read the file on the job's node."
_OURS = ("omview-pod", "omview-deputy", "omview-witness", "omview-holder", ANCESTOR)
_STOP_WITH_CHILD = ("su", "runuser", "sudo")
_CONTAINERS = ("/docker", "/libpod", "/lxc", "/kubepods", "/machine.slice", "/containerd", "/crio")
_BATCH = ("slurm", "condor", "pbs", "torque", "lsf", "sge")
_ONCE_CLOSED = f"It can move when it has closed that. {NEXT_TIME}"
_PRLIMIT = {"RLIMIT_AS": "--as", "RLIMIT_DATA": "--data"}
_PRIVATE = ("/run/", "/var/run/")


class Adopter(msgspec.Struct, frozen=True):
    """Facts about the engine that would adopt a process."""

    pid: int
    uid: int
    arch: str
    has_criu: bool
    lacks: tuple[str, ...] = ()  # required capabilities that are missing
    group_path: str = ""  # of its own control group
    asker: int = 0  # the process that asked; 0: not known
    asker_session: int = 0
    system: bool = False  # it is the engine for all users
    scope: int = 0  # of Yama, where that applies to this engine
    has_ancestor: bool = False  # the process descends from `omview shell`
    groups: tuple[int, ...] = ()  # the primary one first


def guard(surroundings: Surroundings, adopter: Adopter, container: bool = False) -> Iterator[Check]:
    """Yield the reasons why a process must not be touched.  `container` allows members of a container."""
    pid = surroundings.pid
    who = clean(f"{surroundings.name} {pid}", 60)
    yield from (Check.refusal(code, text, hint) for code, text, hint in _engine_obstacles(adopter))
    if pid == 1:
        yield Check.refusal(
            "init", "Process 1 is the machine's own first process: it never moves", "Name a program that runs on it."
        )
        return
    if surroundings.kernel:
        yield Check.refusal("kernel", f"{who} is a kernel thread", "Name an ordinary process.")
        return
    if not surroundings.alive:
        yield Check.refusal("gone", f"There is no process {pid}", "PIDs are those of this machine.")
        return
    if _leads_console(surroundings):
        text = f"{who} leads the session of a console, which must stay with its machine"
        yield Check.refusal("session_leader", text, "Name a program that was started in it.")
    yield from _infrastructure(surroundings, adopter, who)
    if surroundings.session == 0:
        yield Check.refusal("session", f"{who} belongs to a session that this engine cannot see", AS_JOB)
    if surroundings.foreign:
        kinds = ", ".join(surroundings.foreign)
        text = f"{who} is in namespaces of its own ({kinds}), as members of a container and jobs of others are"
        yield Check.refusal("container", text, "Adopt it with an engine inside that container.")
    elif surroundings.apart:
        kinds = ", ".join(surroundings.apart)
        text = f"This engine is kept apart from the machine's programs (namespaces: {kinds}), so it cannot save {who}"
        yield Check.refusal(
            "apart", text, "omview service install rewrites its unit; no Protect... or Private... may be in it."
        )
    elif not container and _contained(surroundings.group_path) and surroundings.group_path != adopter.group_path:
        text = f"{who} belongs to a container ({clean(surroundings.group_path, 80)})"
        yield Check.refusal("container", text, "To adopt it anyway: omview migrate --container")
    if surroundings.unreadable:
        yield Check.refusal("unreadable", f"{who} may not be read", "Ask as a user who may read its memory.")
    yield from _owner(surroundings, adopter, who)


def _leads_console(surroundings: Surroundings) -> bool:
    is_console = bool(surroundings.tty) and os.major(surroundings.tty) not in PSEUDOTERMINALS
    return is_console and surroundings.session == surroundings.pid


def _owner(surroundings: Surroundings, adopter: Adopter, who: str) -> Iterator[Check]:
    """Check that all processes of the tree belong to one user, whom this engine serves."""
    owner = surroundings.uids[0] if surroundings.uids else adopter.uid
    if others := [uid for uid in surroundings.users if uid != owner]:
        text = f"{who} is {_user(owner)}'s and has processes with the rights of {_user(others[0])}"
        yield Check.refusal("other_user", text, "Wait until they have ended, or name a program without them.")
    elif not adopter.system and owner != adopter.uid:
        text = f"{who} is a program of {_user(owner)}, and this engine is that of {_user(adopter.uid)}"
        yield Check.refusal("other_user", text, "The engine for all users adopts it: omview serve --system")
    else:
        yield from _without_root(surroundings, adopter, who) if adopter.uid else ()
        yield from () if adopter.system and is_below_su(surroundings) else _watching_parent(surroundings, who)


def _without_root(surroundings: Surroundings, adopter: Adopter, who: str) -> Iterator[Check]:
    if adopter.scope == 1 and not adopter.has_ancestor:
        text = f"This machine lets only its ancestors trace {who} ({SETTING} is 1)"
        yield Check.refusal("yama", text, "To allow it for programs that you start later, run: omview shell")
    if (surroundings.gid,) != adopter.groups[:1] or not set(surroundings.groups) <= set(adopter.groups):
        text = f"{who} has other groups than this engine, and would lose them"
        yield Check.refusal("groups", text, "In a shell with the same groups, run: omview serve --restart")


def _watching_parent(surroundings: Surroundings, who: str) -> Iterator[Check]:
    watches = surroundings.parent_session == surroundings.session or surroundings.parent in _STOP_WITH_CHILD
    if surroundings.parent_closed and surroundings.ppid > 1 and watches:
        text = f"Its parent, {clean(surroundings.parent, 40)}, cannot be traced, and would see {who} stop"
        yield Check.refusal("parent", text, f"Name one of its children. {NEXT_TIME}")


def is_below_su(surroundings: Surroundings) -> bool:
    """Return whether a program's parent is su or its like, which a system engine may hold: it only waits for that."""
    return surroundings.parent_closed and surroundings.parent in _STOP_WITH_CHILD


def parent_to_hold(surroundings: Surroundings) -> int:
    """Return the parent from which a program's stop must be hidden; 0 if it only takes in orphans, or is closed."""
    closed = surroundings.parent_closed and not is_below_su(surroundings)
    return 0 if closed or surroundings.parent in (ANCESTOR, "systemd") else surroundings.ppid


def manager_of(surroundings: Surroundings) -> str:
    """Return "a service" or "a batch system" if a program runs in the control group of one, else ""."""
    groups = surroundings.group_path.split("/")
    if "system.slice" in groups or any(one.endswith(".service") and not one.startswith("user@") for one in groups):
        return "a service"
    return "a batch system" if any(one.removeprefix("ht").startswith(_BATCH) for one in groups) else ""


def notes(surroundings: Surroundings) -> Iterator[Check]:
    """Yield what the user should know before a program becomes a job."""
    if any(surroundings.uids):
        yield Check.warning("as_job", AS_USERS_JOB)
    if not surroundings.tty and (whose := manager_of(surroundings)):
        yield Check.warning("service", f"It belongs to {whose}, which will see only its deputy")
    for holder, *_ in list(surroundings.outside.values())[:1]:
        other = clean(f"{holder.name} {holder.pid}", 60)
        yield Check.passed(RELAYED_PIPE, f"Its pipe to {other} keeps passing through this node")


def _engine_obstacles(adopter: Adopter) -> Iterator[tuple[str, str, str]]:
    if adopter.scope > 1:
        yield (
            "no_root",
            f"This machine lets no user trace a program ({SETTING} is {adopter.scope})",
            "Ask its administrator.",
        )
    if adopter.arch not in MACHINES:
        known = " and ".join(sorted(MACHINES))
        yield "arch", f"On {clean(adopter.arch, 20)} nothing can be put in a program's place: only on {known}", AS_JOB
    if not adopter.has_criu:
        yield "no_criu", "There is no CRIU here", "omview doctor --fix"
    if adopter.uid == 0 and adopter.lacks:
        text = f"This engine lacks {' and '.join(adopter.lacks)}, which adoption needs"
        yield "no_capability", text, "An engine that root starts manually has them: omview serve --daemon"


def _infrastructure(surroundings: Surroundings, adopter: Adopter, who: str) -> Iterator[Check]:
    """Refuse omview's own processes, the caller's ancestors and the SSH server."""
    if adopter.pid in surroundings.pids:
        what = "is this engine" if surroundings.pid == adopter.pid else "is an ancestor of this engine"
        yield Check.refusal("engine", f"{who} {what}", "It cannot move itself.")
    elif adopter.asker in surroundings.pids or _is_shell_of_asker(surroundings, adopter):
        yield Check.refusal("asker", f"{who} includes this omview command", "Ask from another terminal.")
    elif surroundings.ppid == adopter.pid:
        yield Check.refusal("engine", f"{who} works for this engine", "Name another process.")
    elif surroundings.name in _OURS or job_behind(surroundings.exe) or _is_omview(surroundings.command):
        yield Check.refusal("engine", f"{who} belongs to omview", "Jobs are moved by their names: omview jobs")
    elif surroundings.name in _SSHD or os.path.basename(surroundings.exe) in _SSHD:
        yield Check.refusal(
            "sshd", f"{who} is the SSH server: users are logged in through it", "Name a program they started."
        )


def _is_shell_of_asker(surroundings: Surroundings, adopter: Adopter) -> bool:
    """Return whether the command was typed into this shell, although it is no descendant, as in `(omview ... &)`."""
    return shells.is_shell(surroundings) and surroundings.session == surroundings.pid == adopter.asker_session


def _is_omview(command: tuple[str, ...]) -> bool:
    """Return whether this is one of our own programs: `omview ...`, or Python with it."""
    program, *words = (os.path.basename(word) for word in command[:8])
    if program == "omview":
        return True
    while words and words[0].startswith("-") and words[0] != "-m":
        words.pop(0)
    return program.startswith("python") and (words[:1] == ["omview"] or words[:2] == ["-m", "omview"])


def _contained(path: str) -> bool:
    return any(word in f"/{path.lstrip('/')}" for word in _CONTAINERS)


def replaceable(surroundings: Surroundings, findings: Findings) -> Iterator[Check]:
    """Yield why a deputy cannot replace the process, or why its restored copy cannot briefly exist beside it."""
    who = clean(f"{surroundings.name} {surroundings.pid}", 60)
    yield from shells.checks(surroundings)
    if surroundings.state == "t":
        yield Check.refusal("stopped", f"{who} is stopped by a debugger", "Detach the debugger first.")
    if surroundings.bits32:
        yield Check.refusal("bits32", f"{who} is a 32-bit program, which a deputy cannot replace", AS_JOB)
    if surroundings.seccomp:
        yield Check.refusal(
            "seccomp", f"{who} filters its system calls (seccomp), which may forbid what is needed", AS_JOB
        )
    for name, value in surroundings.limits:
        if value < LEAST_MEMORY:
            text = f"{who} has a limit of {value >> 20} MiB ({name}), under which no deputy could start"
            hint = f"Raise it: prlimit --pid {surroundings.pid} {_PRLIMIT[name]}={LEAST_MEMORY}:"
            yield Check.refusal("limit", text, hint)
    yield from _stdio(surroundings, who)
    yield from _sockets(findings)
    inside = [file.path for file in findings.files if not file.deleted]
    for path in (*inside, *findings.directories, *(mapped.path for mapped in findings.mapped)):
        if path.startswith(_PRIVATE) and not is_on_disks(path) and place_of(path) not in OF_HOME:
            yield Check.refusal("run_private", f"It uses {clean(path, 120)}, and /run is private to each job", AS_JOB)
            break


def inner_connections(findings: Findings, hint: str) -> Iterator[Check]:
    """Refuse a part that has both ends of a TCP connection."""
    for sock in [one for one in findings.sockets if one.inside][:1]:
        text = f"{clean(sock.owner, 40)} has a TCP connection inside the program, to {clean(sock.peer, 60)}"
        yield Check.refusal("tcp_inside", f"{text}, which only a whole job can take along", hint)


def _sockets(findings: Findings) -> Iterator[Check]:
    """Check the sockets: the copy can take over a port or a socket file, but not an abstract name or an interface."""
    for sock in findings.sockets:
        # Those who send datagrams to a name may be connected to it, which the receiver does not show.
        is_bound_to_it = sock.local.startswith("@") or (sock.local and sock.sort == "unix/dgram")
        if sock.kind in ("raw", "packet") or (sock.kind == "unix" and is_bound_to_it):
            text = f"{clean(sock.owner, 40)} has a {sock.kind} socket ({clean(sock.local or 'no address yet', 60)})"
            yield Check.refusal("socket", f"{text}, which its copy cannot share", _ONCE_CLOSED)
            break
    if not findings.rootless:  # preflight lets root's jobs keep any of them
        for sock in [one for one in findings.sockets if one.inside and not one.renewable][:1]:
            text = f"{clean(sock.owner, 40)} has a TCP connection inside the program, to {clean(sock.peer, 60)}"
            yield Check.refusal("tcp_inside", f"{text}, which is full or has no loopback address", AS_JOB)
    for sock in [one for one in findings.sockets if one.kind == "unix" and one.local][:1]:
        text = f"{clean(sock.owner, 40)} has the socket {clean(sock.local, 120)}, which is reached only on its node"
        yield Check.warning("socket_file", text, "Clients must run there too.")
    served = next((sock for sock in findings.sockets if sock.kind == "tcp" and sock.port), None)
    if served is not None:
        text = f"{clean(served.owner, 40)} serves port {served.port}: connections may be refused briefly"
        yield Check.warning("port", text, "Clients can reconnect.", loss=True)


def _stdio(surroundings: Surroundings, who: str) -> Iterator[Check]:
    names = ("input", "output", "error")
    for fd, end in enumerate(surroundings.ends):
        if end.kind == "other":
            text = f"Its standard {names[fd]} is {clean(end.path, 80)}, which a deputy cannot forward"
            yield Check.refusal("stdio", text, AS_JOB)
        elif end.kind == "file" and place_of(end.path) in PLACES and not end.path.endswith(DELETED):
            fate, hint = _TRAVELS
            text = f"Its standard {names[fd]} is the file {clean(end.path, 120)}, {fate}"
            yield Check.warning("stdio_file", text, hint, loss=True)
    if surroundings.dead_terminals:
        yield Check.warning("dead_terminal", "Its terminal has been closed, and /dev/null takes its place")
    for fd in () if surroundings.traps_seeks else surroundings.seekable[:1]:
        text = f"Its deputy will write {clean(surroundings.ends[fd].path, 120)}, so it cannot seek there any more"
        hint = "That is harmless for a log. For a ZIP or WAV file, move the command that has opened the file."
        yield Check.warning("output_stream", text, hint, loss=True)
    yield from _turns(surroundings, who)
    for path in surroundings.terminals[:1]:
        text = f"{who} has a terminal open that is not its own: {clean(path, 60)}"
        yield Check.refusal("terminal", text, _ONCE_CLOSED)
    for path, other in surroundings.inherited_terminals[:1]:
        text = f"{who} has inherited the master of {clean(path, 60)} from {clean(other, 60)}, and gets an unused one"
        yield Check.warning("idle_file", text, "That is harmless if an editor has leaked it.", loss=True)
    for path, other in surroundings.shared_terminals[:1]:
        text = f"{who} has made the terminal {clean(path, 60)}, which {clean(other, 60)} has open too"
        yield Check.refusal("terminal", text, "It can move when that process has ended.")
    for path, other in surroundings.fifos[:1]:
        text = f"{who} is connected with {clean(other, 60)} by the named pipe {clean(path, 120)}"
        yield Check.refusal("fifo", text, _ONCE_CLOSED)
    carried = {surroundings.ends[fd].inode for fd in surroundings.pipe_fds}
    carried |= {pipe.inode for pipe in surroundings.further_pipes}
    for inode in surroundings.both:
        yield Check.refusal("pipe", f"{who} holds both ends of the pipe at its standard streams ({inode})", AS_JOB)
    for inode, holders in surroundings.outside.items():
        other = clean(f"{holders[0].name} {holders[0].pid}", 60)
        if inode not in carried:
            text = f"{who} is connected with {other} by a pipe that a deputy could not take over"
            yield Check.refusal("pipe_outside", text, AS_JOB)
            break


def _turns(surroundings: Surroundings, who: str) -> Iterator[Check]:
    """Check for file offsets shared with other processes, which a move would stop sharing."""
    for idle in surroundings.idle_files:
        text = f"{who} has inherited {clean(idle.path, 120)} from {clean(idle.owner, 60)}, and has not written there"
        yield Check.warning("idle_file", f"{text}: if both do later, one overwrites the other", loss=True)
    for turns in surroundings.turns:
        path, other = clean(turns.path, 120), clean(turns.owner, 60)
        if turns.reads:
            text = f"{who} and {other} read {path} in turns: from now on each reads all of the rest"
            yield Check.warning(
                "input_turns", text, "If it reads from there, move the whole loop or script.", loss=True
            )
        else:
            text = f"{who} and {other} write into {path} in turns: one would overwrite what the other writes"
            yield Check.refusal("output_turns", text, "It has to finish here. Next time, have both append to it (>>).")


def _user(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"uid {uid}"
