"""`omview proc`: mounts the files of /proc/hpc, served by a process that ends with the engine."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import select
import shutil
import subprocess
import threading
import time
from pathlib import Path
from typing import NoReturn

import click

from omcore.client import connect
from omcore.common import paths, remedies
from omcore.engine.launch import START_MOST_S, START_S, places_of
from omcore.errors import EngineUnreachable, OmError, UsageError
from omcore.host.linux import syscalls
from omcore.host.linux.proc import stat
from omview.cli.classic.hpc_fuse import HpcFileSystem

KIND = "omview"
MOUNTED = b"\0"
LINGER_S = 60.0
"""After the engine exits, remaining users of the mount get I/O errors for this long, and then "not connected"."""


@click.group()
def proc() -> None:
    """The files that openMosix had in /proc/hpc and /proc/PID."""


@proc.command()
@click.argument("directory", metavar="DIR", required=False)
@click.option("--system", is_flag=True, help="As root: for the engine for all users, at /run/omview/hpc; all may read.")
def mount(directory: str | None, system: bool) -> None:
    """Show nodes/ID/load, admin/stay, PID/goto and the others in DIR, until the engine ends.

    Only you can access the files, with the same permissions as omview's commands.
    """
    places = places_of(system) if system else paths.places_in_use()
    if not directory and not system:
        raise click.UsageError("Name a directory: omview proc mount ~/hpc")
    point = Path(os.path.realpath(directory or places.runtime / "hpc"))
    engine = asyncio.run(_engine(places.socket, os.environ.get("MAINPID", "") if system else ""))
    _prepare(point)
    ours, theirs = os.pipe()
    if not os.fork():
        os.close(ours)
        _serve(point, places.socket, engine, system, theirs)
    os.close(theirs)
    with open(ours, "rb") as pipe:
        said = pipe.read()
    if not said.endswith(MOUNTED):
        why = said.decode(errors="replace").strip().partition("\n")[0]
        hint = f"It needs a /dev/fuse that you may use, and {remedies.install('fuse3')}"
        raise OmError(f"{point} cannot be mounted: {why}", hint)
    click.echo(f"{point} is mounted until the engine ends, or: omview proc unmount {point}")


@proc.command()
@click.argument("directory", metavar="DIR")
def unmount(directory: str) -> None:
    """Unmount the files from DIR."""
    point = Path(os.path.realpath(directory))
    if not _is_ours(point):
        raise UsageError(f"omview has mounted nothing at {point}.", f"findmnt -t fuse.{KIND} lists what it has")
    _unmount(point)


async def _engine(socket: Path, starting: str) -> int:
    """Return a pidfd that becomes readable when the engine exits. A connection would also close on `omview join`.

    `starting` is the PID of an engine that systemd has just started, or "".
    """
    try:
        async with asyncio.timeout(START_MOST_S if starting else START_S):
            while True:
                try:
                    async with await connect(socket) as client:
                        await client.local()
                        return os.pidfd_open(client.peer_pid())
                except EngineUnreachable:
                    if not starting.isdecimal() or stat(int(starting)) is None:
                        raise
                await asyncio.sleep(0.1)
    except OSError as error:
        why = error.strerror or "it does not answer"
        raise EngineUnreachable(f"The engine cannot be watched: {why}.", "omview doctor") from error


def _is_ours(point: Path) -> bool:
    return paths.filesystem(point) == f"fuse.{KIND}" != paths.filesystem(point.parent)


def _prepare(point: Path) -> None:
    """Create an empty mount point. An earlier mount is removed, because its server may have been killed."""
    if _is_ours(point):
        _unmount(point)
    try:
        point.mkdir(parents=True, exist_ok=True)
        if any(point.iterdir()):
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY))
    except OSError as error:
        raise UsageError(
            f"{point} cannot be mounted: {error.strerror}.", "Name an empty directory of yours."
        ) from error


def _unmount(point: Path) -> None:
    try:
        if os.geteuid():
            program = shutil.which("fusermount3") or "fusermount"
            subprocess.run([program, "-uz", point], check=True, capture_output=True)
        else:
            syscalls.unmount(str(point))
    except (OSError, subprocess.CalledProcessError) as error:
        raise OmError(f"{point} cannot be unmounted.", f"as root: umount -l {point}") from error


def _serve(point: Path, socket: Path, engine: int, everybody: bool, pipe: int) -> NoReturn:
    """Serve the file system. Messages from libfuse go to `pipe`, followed by `MOUNTED` on success."""
    os.setsid()
    os.chdir("/")
    null = os.open(os.devnull, os.O_RDWR)
    for source, target in ((null, 0), (null, 1), (pipe, 2)):
        os.dup2(source, target)
    syscalls.close_range(3, engine)
    syscalls.close_range(engine + 1, os.sysconf("SC_OPEN_MAX"))

    def mounted() -> None:
        threading.Thread(target=_end_with, args=(engine, point), daemon=True).start()

    try:
        import mfusepy  # raises OSError without libfuse

        mfusepy.FUSE(
            HpcFileSystem(socket, mfusepy.fuse_get_context, mounted),
            str(point),
            foreground=True,
            fsname=KIND,
            subtype=KIND,
            allow_other=everybody,
            default_permissions=True,
            direct_io=True,
            entry_timeout=0,
            attr_timeout=0,
        )
    except (OSError, RuntimeError) as error:
        os.write(2, f"{error}\n".encode())
    finally:
        os._exit(0)


def _end_with(engine: int, point: Path) -> None:
    """Report that the mount succeeded, then unmount when the engine exits.

    A job keeps a copy of the mount, so this process may outlive `unmount`.  It must not take a later mount away.
    """
    device = point.stat().st_dev
    os.write(2, MOUNTED)
    os.dup2(1, 2)
    select.select([engine], [], [])
    with contextlib.suppress(OSError, OmError):
        if point.stat().st_dev == device:
            _unmount(point)
    time.sleep(LINGER_S)
    os._exit(0)
