"""Finds the paths of the files that a job watches with inotify.

The kernel reports only device and inode numbers.  In an ordinary user's pod CRIU lacks the privileges to resolve them,
so it reads the paths from a cache file that the shim writes among the images before the dump.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator

from omcore.capture import criu_images, image_entries
from omcore.capture.criu_fields import WatchedPath
from omcore.capture.kind import ProcessTree
from omcore.host.linux import procfs

Key = tuple[int, int]  # device as the kernel counts it, inode

_MOST_ENTRIES = 30_000  # looked at for names: some 30 ms, while the job runs


def prepare_images(tree: ProcessTree) -> None:
    """Give an ordinary user's CRIU the paths of the files that a tree watches."""
    if tree.rootless and (wanted := watched(tree.living)):
        write(tree.images, names(wanted, tree.living))


def instances(pids: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Yield the PID and the descriptor of each inotify instance of these processes."""
    for pid, fd, link in procfs.descriptors(pids):
        if link in ("anon_inode:inotify", "anon_inode:[inotify]"):
            yield pid, fd


def watched(pids: Iterable[int]) -> set[Key]:
    """Return the device and inode of every file that these processes watch."""
    found: set[Key] = set()
    for pid, fd in instances(pids):
        try:
            found.update(_numbers(procfs.read(pid, f"fdinfo/{fd}")))
        except OSError:
            continue  # closed meanwhile
    return found


def _numbers(data: bytes) -> Iterator[Key]:
    for line in data.splitlines():
        if line.startswith(b"inotify "):
            fields = dict(word.split(b":", 1) for word in line.split()[1:] if b":" in word)
            yield int(fields[b"sdev"], 16), int(fields[b"ino"], 16)


def names(wanted: Iterable[Key], pids: Iterable[int], top: str = "") -> dict[Key, str]:
    """Find paths for watched inodes: first near the files that the processes use, then below their mounts.

    `top` is prefixed to every path if the processes have a different root directory from ours.
    """
    missing, found, room = set(wanted), {}, _MOST_ENTRIES
    for place in _places(missing, list(pids)):
        if not missing:
            break
        queue = [place] if not place.startswith(("/proc", "/sys")) else []
        for path in queue:  # grows: near ones first
            if (key := key_of(top + path)) in missing:
                missing.discard(key)
                found[key] = path
            if not missing or room <= 0:
                break
            try:
                with os.scandir(top + path) as entries:
                    for entry in entries:
                        room -= 1
                        below = f"{path.rstrip('/')}/{entry.name}"
                        if entry.is_dir(follow_symlinks=False):
                            queue.append(below)
                        elif (
                            any(entry.inode() == inode for _, inode in missing)
                            and (key := key_of(top + below)) in missing
                        ):
                            missing.discard(key)
                            found[key] = below
            except OSError:
                continue  # a file, or not ours to read
        room = max(room, _MOST_ENTRIES // 4)  # a large directory does not hide what lies beside the next place
    return found


def _places(wanted: set[Key], pids: list[int]) -> Iterator[str]:
    """Yield the directories and files to search for watched inodes, the likeliest first."""
    seen = set()
    for pid in pids:
        for path in _used(pid):
            if path.startswith("/") and path not in seen and path != "/":
                seen.add(path)
                yield path
    devices = {device for device, _ in wanted}
    for mount in procfs.mounts(pids[0]):
        if _device_of(mount) in devices and mount.point not in seen:
            seen.add(mount.point)
            yield mount.point


def on_btrfs(wanted: set[Key], pid: int) -> str:
    """Return where a btrfs with one of these inodes is mounted, or "".

    There stat() gives each subvolume a device of its own, so neither we nor CRIU can match a path to a watch.
    """
    devices = {device for device, _ in wanted}
    return next((one.point for one in procfs.mounts(pid) if one.kind == "btrfs" and _device_of(one) in devices), "")


def _device_of(mount: procfs.Mount) -> int:
    major, _, minor = mount.device.partition(":")
    return int(major) << 20 | int(minor)


def _used(pid: int) -> list[str]:
    """Return the paths that a process has open or has as arguments, then its working directory, which may be large."""
    try:
        cwd = os.readlink(f"/proc/{pid}/cwd")
        found = [os.readlink(f"/proc/{pid}/fd/{fd}") for fd in os.listdir(f"/proc/{pid}/fd")]
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            words = [os.fsdecode(word) for word in file.read(1 << 16).split(b"\0")[1:] if 0 < len(word) < 4096]
    except OSError:
        return []
    return [*found, *(os.path.normpath(os.path.join(cwd, word)) for word in words), cwd]


def key_of(path: str) -> Key | None:
    """Return the device and inode of a path, or None if it cannot be examined."""
    try:
        status = os.lstat(path)
    except OSError, ValueError:
        return None
    return os.major(status.st_dev) << 20 | os.minor(status.st_dev), status.st_ino


def write(images: int, found: dict[Key, str]) -> None:
    """Write the paths of watched inodes into the cache file that CRIU's dump reads."""
    data = image_entries.header(WatchedPath, image_entries.OF_SERVICE)
    paths = (WatchedPath(device=device, inode=inode, path=os.fsencode(path)) for (device, inode), path in found.items())
    criu_images.write(images, WatchedPath.IMAGE, data + b"".join(map(image_entries.framed, paths)))
