"""Carries each open file description of a terminal separately, including /dev/tty.

CRIU saves /dev/tty only for a session leader that has the foreground, so it is told that this device is external.  But
it restores all files of an external terminal as one open file, without their flags.  So the image is corrected: it
names an ordinary file in their place, which CRIU reopens with the right flags.
"""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Iterable

from omcore.capture import image_entries, pod_processes
from omcore.capture.criu_fields import (
    NO_POSITION,
    REGULAR,
    TERMINAL,
    Descriptor,
    FileEntry,
    RegularFile,
    TerminalFile,
    TerminalInfo,
)
from omcore.host.linux import procfs

ALIAS = "/dev/tty"
_ALIAS_DEVICE = os.makedev(5, 0)
_TIOCGDEV = 0x80045432
_FIRST_SLAVE = 136  # major number of /dev/pts/0
_TELLING = os.O_ACCMODE | os.O_NONBLOCK | os.O_APPEND | os.O_ASYNC


def criu_words(pid: int) -> list[str]:
    """Return the CRIU dump options that allow this process and its descendants to have /dev/tty open."""
    try:
        alias = os.stat(f"/proc/{pid}/root{ALIAS}")
    except OSError:
        return []
    return ["--external", f"tty[{alias.st_rdev:x}:{alias.st_dev:x}]"]


def correct(images: int, pids: Iterable[int], key: str, keys_come: bool = True) -> None:
    """Edit the images so that each open terminal file is restored with its own flags; raises OSError or ValueError.

    `key`: CRIU's name of the terminal that the next pod replaces; "" if there is none.  `keys_come`: what the user
    types will reach that terminal.
    """
    if not (infos := _infos(images)):
        return
    files = image_entries.read(images, FileEntry)
    external = {at: file for at, file in _terminals(files).items() if _is_external(infos[file.info_id])}
    aliases = {at for at, file in external.items() if infos[file.info_id].rdev == _ALIAS_DEVICE}
    plain = (at for at, file in external.items() if at not in aliases and file.flags & _TELLING == os.O_RDWR)
    external.pop(next(plain, -1), None)  # this one may be the pod's own file
    if not external:
        return
    holders = _holders(images, pids) if aliases else {}
    regular = set()
    for at, file in external.items():
        name = f"tty[{key}]"
        if at in aliases:
            held = holders.get(file.id, [])
            device = _device(held)
            if not key.startswith(f"{device:x}:"):
                files[at] = _inner_slave(file, device, infos, files)
                continue
            if not keys_come and file.flags & os.O_ACCMODE != os.O_WRONLY:
                raise ValueError(f"it reads keys from {ALIAS}, and only its standard input would reach it")
            if all(procfs.stat(pid).tty == device for pid, _ in held):
                name = ALIAS
        files[at] = _regular(file, file.id, name)
        regular.add(file.id)
    _write(images, files, infos, regular)


def replace_dead(images: int) -> None:
    """Edit the images so that a dead external terminal is restored as /dev/null; raises OSError or ValueError.

    Both are at the end of their input.  Writes to the terminal failed, and now succeed.
    """
    infos = _infos(images)
    dead = {info.id for info in infos.values() if info.settings is None and _is_external(info)}
    if not dead:
        return
    files, regular = image_entries.read(images, FileEntry), set()
    for at, file in _terminals(files).items():
        if file.info_id in dead:
            files[at] = _regular(file, file.id, os.devnull)
            regular.add(file.id)
    _write(images, files, {number: info for number, info in infos.items() if number not in dead}, regular)


def free_terminal(images: int, ended: int = 0) -> None:
    """Make CRIU restore the job's inherited terminal without a session.

    The session leader is the shim (or a shell), outside the image: CRIU would look for it among the restored tasks
    ("No task found with sid 1").  With session 0 it takes the inherited terminal as it is, and the shim, leader of the
    new pod's session, already has that as its controlling terminal.  The terminals that the job made itself (script,
    tmux) keep their sessions: their leaders are in the image, and get them back.  `ended`: a session that
    is not restored, although its leader may be.
    """
    restored = set(image_entries.threads(images)) - {ended}
    with image_entries.editing(images, TerminalInfo) as terminals:
        for terminal in terminals:
            if terminal.session and terminal.session not in restored:
                terminal.session = 0
            terminal.uid = terminal.gid = None


def numbers(images: int) -> set[int]:
    """Return the numbers of the terminals that the saved processes have made themselves."""
    return {info.pty.index for info in _infos(images).values() if info.type == TerminalInfo.PTY}


def _infos(images: int) -> dict[int, TerminalInfo]:
    return {info.id: info for info in image_entries.read(images, TerminalInfo)}


def _is_external(info: TerminalInfo) -> bool:
    return info.type == TerminalInfo.EXTERNAL


def _terminals(files: list[FileEntry]) -> dict[int, TerminalFile]:
    """Return the open terminal files, by their places in `files`."""
    return {at: file.terminal for at, file in enumerate(files) if file.kind == TERMINAL}


def _write(images: int, files: list[FileEntry], infos: dict[int, TerminalInfo], regular: set[int]) -> None:
    """Write the edited images.  `regular`: the IDs of the files that are no terminals any more."""
    image_entries.write(images, FileEntry, files)
    image_entries.write(images, TerminalInfo, infos.values())
    for table in (name for name in os.listdir(images) if name.startswith("fdinfo-")):
        with image_entries.editing(images, Descriptor, table) as descriptors:
            for descriptor in descriptors:
                if descriptor.file_id in regular:
                    descriptor.kind = REGULAR


def _holders(images: int, pids: Iterable[int]) -> dict[int, list[tuple[int, int]]]:
    """Map the image ID of each open terminal file to the (PID, descriptor) pairs that hold it."""
    found: dict[int, list[tuple[int, int]]] = {}
    for pid in pids:
        if procfs.state(pid) in "ZX":
            continue
        for descriptor in image_entries.read(images, Descriptor, image_entries.descriptor_table(images, pid)):
            if descriptor.kind == TERMINAL:
                found.setdefault(descriptor.file_id, []).append((pid, descriptor.fd))
    return found


def _device(held: list[tuple[int, int]]) -> int:
    """Return the terminal that /dev/tty stood for when these descriptors were opened."""
    fd = pod_processes.borrow(*held[0]) if held else -1
    if fd < 0:
        raise ValueError(f"its {ALIAS} cannot be examined")
    try:
        return int(struct.unpack("I", fcntl.ioctl(fd, _TIOCGDEV, bytes(4)))[0])
    except OSError:
        raise ValueError(f"it has {ALIAS} open in a terminal that has hung up") from None
    finally:
        os.close(fd)


def _regular(file: TerminalFile, number: int, name: str) -> FileEntry:
    """Build an entry that opens a path, or reopens the pod's terminal if `name` is CRIU's name for it."""
    regular = RegularFile(
        id=number,
        flags=file.flags | os.O_NOCTTY,
        position=NO_POSITION,
        owner=file.owner,
        name=name.encode(),
        is_inherited=int(not name.startswith("/")),
    )
    return FileEntry.of(regular)


def _inner_slave(file: TerminalFile, device: int, infos: dict[int, TerminalInfo], files: list[FileEntry]) -> FileEntry:
    """Return an entry that replaces /dev/tty with the slave of a pty of the job; extends `infos` and `files`.

    /dev/tty cannot be opened there: CRIU gives such a terminal to the session leader alone, and late.
    """
    index = os.minor(device)
    master = infos.get(index << 1 | 1)
    if master is None or os.major(device) != _FIRST_SLAVE:
        raise ValueError(f"it has {ALIAS} open in a terminal that does not move with it")
    slave_id = index << 1
    if slave_id not in infos:
        info = infos[slave_id] = infos[file.info_id].copy()
        info.id = slave_id
        info.type = TerminalInfo.PTY
        info.rdev = device
        info.pty = master.pty
        info.device = master.device
    path_id = 1 + max(entry.id for entry in files)
    files.append(_regular(file, path_id, f"/dev/pts/{index}"))
    file.info_id = slave_id
    file.path_id = path_id
    return FileEntry(kind=TERMINAL, id=file.id, terminal=file)
