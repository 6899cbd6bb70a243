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
from typing import Any

from omcore.capture import criu_images, pod_processes
from omcore.host.linux import procfs

ImageEntry = dict[int, Any]

ALIAS = "/dev/tty"
_ALIAS_DEVICE = os.makedev(5, 0)
_TIOCGDEV = 0x80045432
_FIRST_SLAVE = 136  # major number of /dev/pts/0
_FILES, _INFO = "files.img", "tty-info.img"
_REGULAR, _TERMINAL = 1, 11  # fd_types in CRIU's images/fdinfo.proto
_KIND, _ID, _AS_REGULAR, _AS_TERMINAL = 1, 2, 3, 19  # fields of file_entry
_INFO_ID, _FLAGS, _OWNER, _PATH_ID = 2, 3, 4, 6  # of tty_file_entry in images/tty.proto
_TYPE, _RDEV, _SETTINGS, _PTY, _DEV = 2, 8, 9, 12, 13  # of tty_info_entry
_IS_PTY, _IS_EXTERNAL = 1, 5
_FD_ID, _FD_KIND, _FD_NUMBER = 1, 3, 4  # of fdinfo_entry
_NO_POSITION = 2**64 - 1  # in a reg_file_entry (images/regfile.proto), for a file that cannot seek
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
    files = criu_images.entries(images, _FILES)
    external = {at: file for at, file in _terminals(files).items() if infos[file[_INFO_ID]][_TYPE] == _IS_EXTERNAL}
    aliases = {at for at, file in external.items() if infos[file[_INFO_ID]][_RDEV] == _ALIAS_DEVICE}
    plain = (at for at, file in external.items() if at not in aliases and int(file[_FLAGS]) & _TELLING == os.O_RDWR)
    external.pop(next(plain, -1), None)  # this one may be the pod's own file
    if not external:
        return
    holders = _holders(images, pids) if aliases else {}
    regular = set()
    for at, file in external.items():
        name = f"tty[{key}]"
        if at in aliases:
            held = holders.get(int(file[1]), [])
            device = _device(held)
            if not key.startswith(f"{device:x}:"):
                files[at] = _inner_slave(file, device, infos, files)
                continue
            if not keys_come and int(file[_FLAGS]) & os.O_ACCMODE != os.O_WRONLY:
                raise ValueError(f"it reads keys from {ALIAS}, and only its standard input would reach it")
            if all(procfs.stat(pid).tty == device for pid, _ in held):
                name = ALIAS
        files[at] = _regular(file, int(file[1]), name)
        regular.add(file[1])
    _write(images, files, infos, regular)


def replace_dead(images: int) -> None:
    """Edit the images so that a dead external terminal is restored as /dev/null; raises OSError or ValueError.

    Both are at the end of their input.  Writes to the terminal failed, and now succeed.
    """
    infos = _infos(images)
    if not (
        dead := {number for number, info in infos.items() if _SETTINGS not in info and info[_TYPE] == _IS_EXTERNAL}
    ):
        return
    files, regular = criu_images.entries(images, _FILES), set()
    for at, file in _terminals(files).items():
        if file[_INFO_ID] in dead:
            files[at] = _regular(file, int(file[1]), os.devnull)
            regular.add(file[1])
    _write(images, files, {number: info for number, info in infos.items() if number not in dead}, regular)


def numbers(images: int) -> set[int]:
    """Return the numbers of the terminals that the saved processes have made themselves."""
    made = (info for info in _infos(images).values() if info[_TYPE] == _IS_PTY)
    return {int(dict(criu_images.fields(info[_PTY]))[1]) for info in made}


def _infos(images: int) -> dict[Any, ImageEntry]:
    """Return the tty_info_entry of each terminal, by its ID."""
    try:
        return {info[1]: info for info in map(dict, criu_images.messages(images, _INFO))}
    except FileNotFoundError:
        return {}


def _terminals(files: list[bytes]) -> dict[int, ImageEntry]:
    """Return the tty_file_entry of each open terminal file, by its place in `files`."""
    return {
        at: dict(criu_images.fields(dict(criu_images.fields(entry))[_AS_TERMINAL]))
        for at, entry in enumerate(files)
        if entry.startswith(bytes((_KIND << 3, _TERMINAL)))
    }


def _write(images: int, files: list[bytes], infos: dict[Any, ImageEntry], regular: set[Any]) -> None:
    """Write the edited images.  `regular`: the IDs of the files that are no terminals any more."""
    criu_images.write_entries(images, _FILES, files)
    criu_images.write_entries(images, _INFO, [criu_images.message(info.items()) for info in infos.values()])
    for table in (name for name in os.listdir(images) if name.startswith("fdinfo-")):
        rows = [dict(row) for row in criu_images.messages(images, table)]
        rows = [row | {_FD_KIND: _REGULAR} if row[_FD_ID] in regular else row for row in rows]
        criu_images.write_entries(images, table, [criu_images.message(row.items()) for row in rows])


def _holders(images: int, pids: Iterable[int]) -> dict[int, list[tuple[int, int]]]:
    """Map the image ID of each open terminal file to the (PID, descriptor) pairs that hold it."""
    found: dict[int, list[tuple[int, int]]] = {}
    for pid in pids:
        if procfs.state(pid) in "ZX":
            continue
        for row in map(dict, criu_images.messages(images, criu_images.descriptor_table(images, pid))):
            if row[_FD_KIND] == _TERMINAL:
                found.setdefault(int(row[_FD_ID]), []).append((pid, int(row[_FD_NUMBER])))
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


def _regular(file: ImageEntry, number: int, name: str) -> bytes:
    """Build a file_entry that opens a path, or reopens the pod's terminal if `name` is CRIU's name for it."""
    flags, inherited = file[_FLAGS] | os.O_NOCTTY, int(not name.startswith("/"))
    inner = [(1, number), (2, flags), (3, _NO_POSITION), (5, file[_OWNER]), (6, name.encode()), (9, inherited)]
    return criu_images.message([(_KIND, _REGULAR), (_ID, number), (_AS_REGULAR, criu_images.message(inner))])


def _inner_slave(file: ImageEntry, device: int, infos: dict[Any, ImageEntry], files: list[bytes]) -> bytes:
    """Return a file_entry that replaces /dev/tty with the slave of a pty of the job; extends `infos` and `files`.

    /dev/tty cannot be opened there: CRIU gives such a terminal to the session leader alone, and late.
    """
    index = os.minor(device)
    master = infos.get(index << 1 | 1)
    if master is None or os.major(device) != _FIRST_SLAVE:
        raise ValueError(f"it has {ALIAS} open in a terminal that does not move with it")
    own = {1: index << 1, _TYPE: _IS_PTY, _RDEV: device, _PTY: master[_PTY], _DEV: master[_DEV]}
    infos.setdefault(index << 1, infos[file[_INFO_ID]] | own)
    path = 1 + max(criu_images.varint(entry, 3)[0] for entry in files)  # each begins with its kind and its number
    files.append(_regular(file, path, f"/dev/pts/{index}"))
    slave = criu_images.message((file | {_INFO_ID: index << 1, _PATH_ID: path}).items())
    return criu_images.message([(_KIND, _TERMINAL), (_ID, file[1]), (_AS_TERMINAL, slave)])
