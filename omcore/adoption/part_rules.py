"""Decides whether a process and its descendants may leave their job.  Pure logic.

Preflight checks what CRIU can save, as for every job.  These rules cover what the process shares with the rest of
its job, and what a deputy could not forward.
"""

from __future__ import annotations

from collections.abc import Iterator

from omcore.adoption.adoption_rules import inner_connections
from omcore.common.text import clean
from omcore.forwarding.holdings import is_forwarded
from omcore.host.linux.ptrace import MACHINES
from omcore.preflight.job_facts import Findings
from omcore.preflight.preflight import DEPUTY
from omcore.preflight.surroundings import Surroundings
from omcore.preflight.workers import SHARE_OR_STAY
from omcore.types import Check

STOPPED = "stopped"
_WHOLE = "Move all of the job."
_OWN_INPUT = "Start it with an input of its own, for example < /dev/null"
_OWN_FILE = "Give each process a file of its own, or move all of the job."
_TOGETHER = "Close it in one of them, or move all of the job."


def may_leave(surroundings: Surroundings, findings: Findings, arch: str) -> Iterator[Check]:
    """Yield the reasons why this process or a descendant must stay with its job, or loses something by leaving."""
    who = clean(f"{surroundings.name} {surroundings.pid}", 60)
    if arch not in MACHINES:
        yield Check.refusal("arch", f"On {clean(arch, 20)} no deputy can be put in a program's place", _WHOLE)
    if surroundings.state in "Tt":
        yield Check.refusal(STOPPED, f"{who} is stopped", "Resume it first: fg, or kill -CONT")
    if surroundings.bits32:
        yield Check.refusal("bits32", f"{who} is a 32-bit program, which a deputy cannot replace", _WHOLE)
    if surroundings.split_session:
        text = f"{who} has begun a session of its own, and has a child that is still in the job's"
        yield Check.refusal("split_session", text, "Try again when that child has ended.")
    if surroundings.seccomp:
        text = f"{who} filters its system calls (seccomp), which may forbid what is needed"
        yield Check.refusal("seccomp", text, _WHOLE)
    if any(task.name == DEPUTY for task in findings.tasks):
        text = f"{who} has descendants that run elsewhere"
        yield Check.refusal("parts_away", text, "Move all of the job, or wait until they have ended.")
    for held in findings.sharers[:1]:
        text = f"{who} shares memory with {clean(held.owner, 40)}: {clean(held.thing, 80)}"
        yield Check.refusal("shared_memory", text, _WHOLE if surroundings.may_share_memory else SHARE_OR_STAY)
    for held in findings.locks[:1]:
        text = f"{clean(held.owner, 40)} holds a lock on {clean(held.thing, 120)}"
        yield Check.refusal("lock", text, "Try again when it has released it.")
    for sock in [one for one in findings.sockets if one.sort == "unix/dgram" and one.local][:1]:
        text = f"{clean(sock.owner, 40)} receives messages at {clean(sock.local, 120)}, which its job could not reach"
        yield Check.refusal("socket_named", text, _WHOLE)
    yield from inner_connections(findings, _WHOLE)
    if surroundings.jobserver and not surroundings.worker and _may_hold_tokens(findings):
        text = f"{who} may hold tokens of make's jobserver, which the rest of its job would miss"
        yield Check.refusal("jobserver", text, "Move the programs that it runs instead; balancing does.")
    copied = [one for one in surroundings.scratch_shared if not (surroundings.worker and is_forwarded(one.path))]
    for file in copied[:1]:
        text = f"{who} and {clean(file.owner, 60)} both have {clean(file.path, 120)} open, which needs a live /tmp"
        yield Check.refusal("scratch_shared", text, _OWN_FILE)
    for file in surroundings.network_shared[:1]:
        both = f"{who} and {clean(file.owner, 60)} both have {clean(file.path, 120)} open"
        yield Check.refusal(
            "network_shared", f"{both}, and over the network one could miss or overwrite the other's data", _OWN_FILE
        )
    for path in findings.watched[:1]:
        text = f"{who} watches {clean(path, 120) or 'a file'} (inotify), and would not be told of its job's changes"
        yield Check.warning("watches_files", text, "If it waits for those, move all of the job.", loss=True)
    yield from _terminal(surroundings, who)
    yield from _descriptors(surroundings, who)


def needs_forwarding(surroundings: Surroundings, shares_semaphores: bool) -> bool:
    """Return whether a process shares semaphores, sockets, memory or extra pipes, and so must leave as a worker.

    Other parts can do without that.
    """
    return shares_semaphores or bool(surroundings.relayed or surroundings.regions or _outside_pipes(surroundings))


def _outside_pipes(surroundings: Surroundings) -> list[int]:
    """Return the pipes to the job that are not standard streams."""
    carried = {surroundings.ends[fd].inode for fd in surroundings.pipe_fds}
    return [inode for inode in surroundings.outside if inode not in carried and inode != surroundings.jobserver]


def shares_input(surroundings: Surroundings) -> bool:
    """Return whether other processes may read this one's standard input.  Its deputy must then not read ahead."""
    end = surroundings.ends[0]
    return end.kind == "tty" or (
        end.kind == "pipe" and any(held.reads for held in surroundings.outside.get(end.inode, ()))
    )


def _terminal(surroundings: Surroundings, who: str) -> Iterator[Check]:
    """Yield terminal obstacles: a deputy forwards lines, but cannot change the mode or the foreground group."""
    if surroundings.makes_terminal:
        yield Check.refusal("terminal", f"{who} has made a terminal of its own", _WHOLE)
    elif surroundings.tty_key and not (surroundings.tty_fds or surroundings.trapped):
        text = f"{who} has its terminal open, but not as a standard stream"
        yield Check.refusal("terminal", text, "Start the job with: omview run --no-tty")
    elif surroundings.takes_keys:
        yield Check.refusal("keys", f"{who} reads single keys from its job's terminal", _OWN_INPUT)
    elif surroundings.tty_group != surroundings.group and surroundings.tty_group in surroundings.pids:
        yield Check.refusal(
            "terminal", f"{who} has given its terminal to a process below it", "Move that process instead."
        )


def _may_hold_tokens(findings: Findings) -> bool:
    """Test if a tree may have taken tokens from make's jobserver: only parallel work needs one."""
    tasks = findings.tasks
    side_by_side = len({task.parent for task in tasks}) < len(tasks) or any(task.threads > 1 for task in tasks)
    return side_by_side or any(task.name in ("make", "gmake", "ninja", "lto-wrapper") for task in tasks)


def _descriptors(surroundings: Surroundings, who: str) -> Iterator[Check]:
    for fd, end in enumerate(surroundings.ends):
        if end.kind == "other":
            text = f"Descriptor {fd} of {who} is {clean(end.path, 80)}, which a deputy cannot forward"
            yield Check.refusal("stdio", text, "Use its own terminal, a pipe, a file or /dev/null.")
    for turns in surroundings.turns:
        what = "read" if turns.reads else "write into"
        text = f"{who} and {clean(turns.owner, 60)} {what} {clean(turns.path, 120)} in turns, from one position"
        yield Check.refusal("file_turns", text, _OWN_INPUT if turns.reads else _OWN_FILE)
    for path in surroundings.terminals[:1]:
        text = f"{who} has a terminal open that is not its own: {clean(path, 60)}"
        yield Check.refusal("terminal", text, _TOGETHER)
    for path, other in surroundings.fifos[:1]:
        text = f"{who} is connected with {clean(other, 60)} by the named pipe {clean(path, 120)}"
        yield Check.refusal("fifo", text, _TOGETHER)
    if surroundings.named_pipe and not surroundings.fifos:
        text = (
            f"{who} has the named pipe {clean(surroundings.named_pipe, 120)} open, by which its job could not reach it"
        )
        yield Check.refusal("fifo", text, _WHOLE)
    if surroundings.forwards_streams:
        return
    for inode in surroundings.both:
        yield Check.refusal("pipe", f"{who} holds both ends of the pipe at its standard streams ({inode})", _TOGETHER)
    for inode in _outside_pipes(surroundings)[:1]:
        holders = surroundings.outside[inode]
        far = next((held for held in holders if held.reads), holders[0])  # whoever reads is the one in the way
        other = clean(f"{far.name} {far.pid}", 60)
        place = clean(surroundings.places.get(inode, who), 80)
        yield Check.refusal("pipe_outside", f"{place} is a pipe to {other}", _TOGETHER)
