"""Converts CRIU's image of an adopted process into one that a pod can restore.

Such an image needs the changes of `pods/shim/outsider.py`, and may have privileges that no user's job can have.
Blocking.
"""

from __future__ import annotations

import os
from pathlib import Path
from random import Random

from omcore.host.criu import COMMON, Criu
from omcore.host.linux import procfs
from omcore.host.linux.process_numbers import LOWEST, choose_first, limit
from omcore.moves.preflight.surroundings import End, Surroundings
from omcore.pods.shim import criu_images, outsider, processes
from omcore.pods.shim.carried import clocks, interrupted_calls, settings, stops
from omcore.pods.shim.carried.descriptors import terminal_files
from omcore.pods.shim.carried.state import CarriedState, criu_words
from omcore.pods.shim.transaction import Transaction

_FIFO_DATA = "fifo-data.img"
_HEADER = 8  # two magic numbers
_BOUNDING, _NO_NEW_PRIVS = 12, 18  # of creds_entry in images/creds.proto
_NO_NEW_PRIVS_COLUMN = processes.PAPERS.index("NoNewPrivs")
_STOPPED = "--leave-stopped"


def dump_argv(criu: Criu, surroundings: Surroundings, images: Path, cgroup: Path) -> list[str]:
    """Return the command line that saves a tree of this host, frozen in `cgroup`, and leaves it frozen."""
    common = [word for word in COMMON if word != _STOPPED]
    argv = [*criu.command, "dump", *common, "--leave-running", "--shell-job", "-t", str(surroundings.pid)]
    argv += ["-D", str(images), "-o", "dump.log", "--freeze-cgroup", str(cgroup)]
    for key in sorted({end.key for end in surroundings.ends if end.kind == "tty"}):
        argv += ["--external", f"tty[{key}]"]
    return argv + criu_words(procfs.stats(surroundings.pids), surroundings.pid)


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
        key = surroundings.ends[surroundings.tty_fds[0]].key if surroundings.tty_fds else ""
        terminal_files.correct(directory, surroundings.pids, key, keys_come=0 in surroundings.tty_fds)
        outsider.join_pod(directory, surroundings.pid, surroundings.session, surroundings.group)
        if (fifos := images / _FIFO_DATA).exists():  # what is in them is still there for the restored program
            fifos.write_bytes(fifos.read_bytes()[:_HEADER])
        found = procfs.stats(surroundings.pids)
        credentials = processes.credentials(found)
        if rootless:
            for path in images.glob("core-*.img"):
                criu_images.rewrite_credentials(directory, path.name, _without_rights)
            for row in credentials.values():
                row[_NO_NEW_PRIVS_COLUMN:] = ["1"] if row else []
        clock = clocks.Clock(clocks.offset(), surroundings.pid)
        waits = interrupted_calls.Waits(surroundings.pids, clock, seen=seen)
        waits.use_remainders()
        carried = CarriedState(surroundings.pid, frozen=True)
        last = choose_first(procfs.pids(), (LOWEST, limit()), Random())  # the next ones here are for others
        own = {"last": last, "papers": credentials, "relay": relay_state(surroundings), "processor": history}
        with Transaction() as dump:
            carried.on_rollback(dump)
            carried.look_while_running(found)
            carried.collect(found, waits)
            carried.fix_images(directory, found, settings.usual())
            return carried.save(directory, found, clock, own)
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


def relay_state(surroundings: Surroundings) -> dict[str, object]:
    """Describe an adopted process's standard streams and terminal for the shim that will relay them in its pod."""
    return outsider.streams_at_rest(list(surroundings.tty_fds), names(surroundings), _terminal(surroundings))


def names(surroundings: Surroundings) -> list[int | str]:
    """Return CRIU's name for each standard stream that a pipe of the pod replaces; 0 for the other streams."""
    pipes = surroundings.pipe_fds
    return [_name_of(end) if fd in pipes else 0 for fd, end in enumerate(surroundings.ends)]


def _name_of(end: End) -> int | str:
    """Return CRIU's name for a stream that the pod's pipe replaces: a pipe's inode or a file's path."""
    return end.key if end.kind == "output" else end.inode


def _terminal(surroundings: Surroundings) -> list[object] | None:
    """Return the state of the tree's terminal, or None.  A background tree gets the foreground in its pod."""
    if not surroundings.tty_fds:
        return None
    number, front = surroundings.tty_fds[0], front_group(surroundings)
    in_front = front if front not in (0, surroundings.group) else surroundings.pid
    return outsider.terminal(surroundings.pid, number, surroundings.ends[number].key, in_front)


def front_group(surroundings: Surroundings) -> int:
    """Return the process group of the tree that has its terminal's foreground; 0: none has."""
    groups = {task.pgid for task in procfs.stats(surroundings.pids)}
    return surroundings.tty_group if surroundings.tty_fds and surroundings.tty_group in groups else 0


def _without_rights(credentials: criu_images.Fields) -> criu_images.Fields:
    """Return credentials with an empty bounding set and no_new_privs, as in all pods of ordinary users."""
    kept = [(field, 0 if field == _BOUNDING else value) for field, value in credentials if field != _NO_NEW_PRIVS]
    return [*kept, (_NO_NEW_PRIVS, 1)]
