"""Finds the terminal of a process that is to be adopted, wherever it is open, and those that it has made.  Blocking."""

from __future__ import annotations

import contextlib
import os

from omcore.capture.kinds.descriptors.terminal_files import ALIAS
from omcore.host.linux import procfs
from omcore.preflight.connections import name_of, neighbours, slaves_of_masters
from omcore.preflight.surroundings import Surroundings


def sort_out(found: Surroundings) -> None:
    """Note where the tree has its terminal, and take those that it has made out of the foreign ones."""
    opened = list(procfs.descriptors(found.pids))
    if found.tty and not found.tty_key:  # it may open that by its path at any moment
        found.tty_key = f"{found.tty:x}{_pts_device()}"
    if found.tty_fds:
        found.tty_holder = found.pid, found.tty_fds[0]
    elif found.tty:
        found.tty_holder = next((one[:2] for one in opened if _leads_to(found.tty, *one)), None)
    window = {f"/dev/pts/{os.minor(found.tty)}"} if found.tty else set()  # an editor may leak its master
    if made := set(slaves_of_masters(opened)) - window:
        of_masters, of_slaves = _outsiders(found, made)
        found.inherited_terminals = tuple(one for one in of_masters.items() if one[0] not in found.terminals)
        made -= of_masters.keys()
        found.terminals = tuple(path for path in found.terminals if path not in made)
        # One whose master it has closed must still report the hangup, which /dev/null would not.
        streams, here = {end.key for end in found.ends}, _pts_device()
        found.dead_terminals = tuple(key for key in found.dead_terminals if key in streams or not key.endswith(here))
        found.shared_terminals = tuple(one for one in of_slaves.items() if one[0] in made)


def _pts_device() -> str:
    """Return the second half of CRIU's name for the terminals of this machine."""
    try:
        return f":{os.stat('/dev/pts').st_dev:x}"
    except OSError:
        return ":0"


def _leads_to(device: int, pid: int, fd: int, link: str) -> bool:
    try:
        if link == ALIAS:
            return procfs.stat(pid).tty == device
        return link.startswith(("/dev/pts/", "/dev/tty")) and os.stat(f"/proc/{pid}/fd/{fd}").st_rdev == device
    except OSError:  # it was closed
        return False


def _outsiders(found: Surroundings, paths: set[str]) -> tuple[dict[str, str], dict[str, str]]:
    """Return for each of these terminals a process outside the tree that has its master, and one that has its slave."""
    of_masters, of_slaves = dict[str, str](), dict[str, str]()
    for pid in neighbours(found.pid, False, skip=(found.pid,)):
        with contextlib.suppress(OSError):
            if os.readlink(f"/proc/{pid}/ns/mnt") != os.readlink(f"/proc/{found.pid}/ns/mnt"):
                continue  # a pod or a container has a /dev/pts of its own
            opened, who = list(procfs.descriptors([pid])), f"{name_of(pid)} {pid}"
            of_masters |= dict.fromkeys(paths.intersection(slaves_of_masters(opened)), who)
            of_slaves |= dict.fromkeys(paths.intersection(link for _, _, link in opened), who)
    return of_masters, of_slaves
