"""How an adopted process is saved: the command for CRIU, and what its image is to say of its streams.  Pure logic."""

from __future__ import annotations

from pathlib import Path

from omcore.capture.saved_streams import SavedChannel
from omcore.host.criu import COMMON, TCP, Criu
from omcore.preflight.surroundings import StreamTarget, Surroundings
from omcore.shim.protocol import AdoptedTree


def dump_argv(criu: Criu, surroundings: Surroundings, images: Path, rootless: bool) -> list[str]:
    """Return the command line that saves a tree of this host, and leaves it stopped."""
    argv = [*criu.command, "dump", *COMMON, *TCP["inner"], "--shell-job", "-t", str(surroundings.pid)]
    argv += ["-D", str(images), "-o", "dump.log"]
    for key in sorted({surroundings.tty_key, *surroundings.dead_terminals} - {""}):
        argv += ["--external", f"tty[{key}]"]
    return [*argv, "--unprivileged"] if rootless else argv


def describe(surroundings: Surroundings, history: str) -> AdoptedTree:
    """Return what `pod_image.convert` must know of a tree."""
    channels = [
        SavedChannel(one.fd, "in" if one.reads else "out", one.inode, offset=0, mark=0, kept=b"")
        for one in surroundings.further_pipes
    ]
    seekable = list(surroundings.seekable) if surroundings.traps_seeks else []
    return AdoptedTree(
        tty=list(surroundings.terminal_at),
        key=surroundings.tty_key if surroundings.tty_holder else "",
        terminal=list(surroundings.tty_holder or ()),
        names=names(surroundings),
        history=history,
        shared=surroundings.shares_pipe,
        channels=channels,
        seekable=seekable,
    )


def names(surroundings: Surroundings) -> list[int | str]:
    """Return CRIU's name for each standard stream that a pipe of the pod replaces; 0 for the other streams."""
    pipes = surroundings.pipe_fds
    return [_name_of(end) if fd in pipes else 0 for fd, end in enumerate(surroundings.ends)]


def _name_of(end: StreamTarget) -> int | str:
    """Return CRIU's name for a stream that the pod's pipe replaces: a pipe's inode or a file's path."""
    return end.key if end.kind == "output" else end.inode
