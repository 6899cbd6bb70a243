"""How an adopted process is saved: the command for CRIU, and what its image is to say of its streams.  Blocking."""

from __future__ import annotations

import os
from pathlib import Path

from omcore.adoption import pod_image
from omcore.capture import clocks
from omcore.capture.state import CarriedState, criu_words
from omcore.capture.tracing import interrupted_calls, stops
from omcore.capture.transaction import Transaction
from omcore.host.criu import COMMON, Criu
from omcore.host.linux import procfs
from omcore.preflight.surroundings import End, Surroundings
from omcore.shim.protocol import AdoptedTree

_STOPPED = "--leave-stopped"


def dump_argv(criu: Criu, surroundings: Surroundings, images: Path, cgroup: Path | None) -> list[str]:
    """Return the command line that saves a tree of this host, and leaves it frozen in `cgroup`, or else stopped."""
    argv = [*criu.command, "dump", *COMMON, "--shell-job", "-t", str(surroundings.pid)]
    argv += ["-D", str(images), "-o", "dump.log"]
    for key in sorted({end.key for end in surroundings.ends if end.kind == "tty"} | {*surroundings.dead_terminals}):
        argv += ["--external", f"tty[{key}]"]
    if cgroup is None:
        return [*argv, "--unprivileged"]
    argv.remove(_STOPPED)
    argv += ["--leave-running", "--freeze-cgroup", str(cgroup)]
    return argv + criu_words(procfs.stats(surroundings.pids), surroundings.pid)


def describe(surroundings: Surroundings, history: str) -> AdoptedTree:
    """Return what `pod_image.convert` must know of a tree."""
    tty = list(surroundings.tty_fds)
    key = surroundings.ends[tty[0]].key if tty else ""
    channels = [[one.fd, "in" if one.reads else "out", one.inode, 0, 0, b""] for one in surroundings.further_pipes]
    relay = {"shared": surroundings.shares_pipe, "channels": channels}
    seekable = list(surroundings.seekable) if surroundings.traps_seeks else []
    return AdoptedTree(tty=tty, key=key, names=names(surroundings), history=history, relay=relay, seekable=seekable)


def finish(
    images: Path,
    surroundings: Surroundings,
    rootless: bool = False,
    seen: interrupted_calls.Seen = (),
    history: str = "",
) -> int:
    """Convert the image of a frozen tree for use in a pod; return its size.  Raises OSError or ValueError.

    `rootless`: the pod has a user namespace, where no job can gain privileges.  `history`: the kinds of processor on
    which the program has run.  `seen`: the system calls in which its threads waited before the freeze.
    """
    directory = os.open(images, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        found = procfs.stats(surroundings.pids)
        clock = clocks.Clock(clocks.offset(), surroundings.pid)
        waits = interrupted_calls.Waits(surroundings.pids, clock, seen=seen)
        waits.use_remainders()
        carried = CarriedState(surroundings.pid, frozen=True)
        with Transaction() as dump:
            carried.on_rollback(dump)
            carried.look_while_running(found)
            carried.collect(found, waits)
            return pod_image.convert(directory, found, carried, describe(surroundings, history), rootless)
    finally:
        os.close(directory)


def signals(images: Path, pid: int) -> list[int]:
    """Return the pending signals of a process that are in its image; raises OSError."""
    directory = os.open(images, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        return stops.saved_signals(directory, pid)
    except (PermissionError, ValueError, LookupError):
        return []  # the image is its owner's, who may have changed it
    finally:
        os.close(directory)


def names(surroundings: Surroundings) -> list[int | str]:
    """Return CRIU's name for each standard stream that a pipe of the pod replaces; 0 for the other streams."""
    pipes = surroundings.pipe_fds
    return [_name_of(end) if fd in pipes else 0 for fd, end in enumerate(surroundings.ends)]


def _name_of(end: End) -> int | str:
    """Return CRIU's name for a stream that the pod's pipe replaces: a pipe's inode or a file's path."""
    return end.key if end.kind == "output" else end.inode
