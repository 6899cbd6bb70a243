"""Gives a unix socket its name back when a move is rolled back.

Where both nodes see one file system, CRIU deletes the socket's file in order to bind the copy.  The original could not
be reached again, because a socket is bound for good.  So the destination first renames that file.  Whoever rolls
back renames it again, and a copy that resumes deletes it.

CRIU also deletes the file of a connection whose listener is closed or is another program's, and binds nothing in its
place.  It also deletes a newer socket or a dangling symlink at the path of a deleted socket.  Such a file is put back
on commit and on rollback alike.  If the copy has taken the name of another file of this node, or one at which another
program listens, the move is rolled back.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import errno
import os
import stat
import sys
from collections.abc import Callable, Iterator

from omcore.capture import image_entries
from omcore.capture.criu_fields import UNIX_SOCKET, FileEntry
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.stored import RelayEntry
from omcore.host.linux import procfs

Names = dict[str, int]
"""The inode number of each socket file, by its path."""


ASIDE = ".omview-socket-"
ENTRY = RelayEntry("socket_names", Names)
TIMES = RelayEntry("socket_times", dict[str, int])


class NameTaken(ValueError):
    """The copy needs a name that another program uses."""


class SocketNames(StateKind):
    """Keeps a restore from destroying the files at the paths of a tree's unix sockets."""

    def __init__(self) -> None:
        self._names: Names = {}
        self._namesakes: dict[str, int] = {}
        self._forbidden: list[str] = []

    def save(self, tree: ProcessTree) -> None:
        """Save the path and identity of each socket file."""
        self._names = look(tree.images, tree.living)
        ENTRY.write(tree.saved, self._names)
        TIMES.write(tree.saved, change_times(self._names))

    def before_restore(self, tree: ProcessTree) -> None:
        """Set aside the files that CRIU would delete."""
        self._names = ENTRY.read(tree.saved)
        if not tree.last_copy:
            check_numbers(self._names, TIMES.read(tree.saved))
        files = in_the_way(tree.images, self._names)
        in_use = used_by_others(self._names) | files
        self._names, self._forbidden = self._names | in_use, [] if tree.last_copy else list(in_use)
        self._namesakes = keep(self._names, files)

    def give(self, tree: ProcessTree) -> None:
        """Refuse a copy that has taken another program's name, and put back the files that it has not replaced."""
        check_unbound(self._forbidden, self._names)
        make_again(self._names, self._namesakes)

    def before_resume(self, tree: ProcessTree) -> None:
        """Delete the old socket files that were set aside, now that the copy has bound new ones."""
        forget(self._names)

    def roll_back(self, tree: ProcessTree) -> None:
        """Rename the socket files that were set aside for the restore back to their paths."""
        put_back(self._names)

    drop_copy = roll_back


def look(images: int, pids: list[int]) -> Names:
    """Return the files that have the names of the sockets of these dumped processes; raises OSError or ValueError."""
    if not any(link.startswith("socket:") for _, _, link in procfs.descriptors(pids)):
        return {}
    return {path: about.st_ino for path, _ in _paths(images) if (about := _file(path))}


def _paths(images: int) -> Iterator[tuple[str, bool]]:
    """Yield the path of each named socket in the images, and whether its file was deleted."""
    for file in image_entries.read(images, FileEntry):
        if file.kind == UNIX_SOCKET and (path := file.unix_socket.path):
            yield path, bool(file.unix_socket.is_deleted)


def change_times(names: Names) -> dict[str, int]:
    """Return the ctime of each socket file, which distinguishes it from any copy."""
    return {path: about.st_ctime_ns for path in names if (about := _socket_file(path))}


def check_numbers(names: Names, times: dict[str, int]) -> None:
    """Raise OSError if this node sees an original's file under another inode number: CRIU would delete it for good."""
    for path, inode in names.items():
        if (about := _socket_file(path)) and about.st_ino != inode and about.st_ctime_ns == times.get(path):
            raise OSError(errno.EXDEV, "the nodes have different inode numbers for its socket", path)


def used_by_others(names: Names) -> Names:
    """Return the names that lead to a live unix socket on this node, other than the original's."""
    files = {path: about.st_ino for path in names if (about := _socket_file(path))}
    return {path: inode for path, inode in files.items() if inode != names[path] and _is_alive(path)}


def in_the_way(images: int, names: Names) -> Names:
    """Return the files here that are not sockets, and that CRIU would delete; raises OSError or ValueError."""
    found = {}
    for path, deleted in _paths(images) if names else ():
        about, spared = _file(path), deleted and os.path.exists(path)
        if about and stat.S_IFMT(about.st_mode) not in (stat.S_IFSOCK, stat.S_IFDIR) and not spared:
            found[path] = about.st_ino
    return found


def check_unbound(paths: list[str], names: Names) -> None:
    """Raise NameTaken if the restore has bound a socket to one of these paths, whose files were set aside."""
    for path in filter(os.path.lexists, paths):
        if _socket_file(_aside(path, names[path])):
            raise NameTaken(f"another program there listens at its socket {path}")
        raise NameTaken(f"another file there has the name of its socket {path}")


def keep(names: Names, also: Names) -> dict[str, int]:
    """Before a restore, set aside the original's socket files that this node sees, and the files in `also`.

    Returns the modes of the other socket files with these names, such as the copies in /tmp.
    """
    others = {}
    for path, inode in names.items():
        if ((about := _socket_file(path)) and about.st_ino == inode) or path in also:
            _try(os.rename, path, _aside(path, inode))
        elif about:
            others[path] = about.st_mode
    return others


def make_again(names: Names, others: dict[str, int]) -> None:
    """Put back the socket files at paths that the restore left unbound; raises OSError."""
    put_back({path: inode for path, inode in names.items() if not os.path.lexists(path)})
    for path, mode in others.items():
        if not os.path.lexists(path):
            os.mknod(path, mode)
            os.chmod(path, stat.S_IMODE(mode))


def put_back(names: Names) -> None:
    """Rename the socket files that were set aside back to their paths, before the original resumes."""
    for path, inode in names.items():
        if _is_file_of(_aside(path, inode), inode):
            _try(os.rename, _aside(path, inode), path)


def forget(names: Names) -> None:
    """Before the copy resumes: delete the socket files that were set aside, where it has new ones."""
    for path, inode in names.items():
        if os.path.lexists(path) and (about := _socket_file(_aside(path, inode))) and about.st_ino == inode:
            _try(os.unlink, _aside(path, inode))
    put_back({path: inode for path, inode in names.items() if not os.path.lexists(path)})


def _aside(path: str, inode: int) -> str:
    return os.path.join(os.path.dirname(path), f"{ASIDE}{inode}")


def _file(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except OSError, ValueError:
        return None


def _socket_file(path: str) -> os.stat_result | None:
    return about if (about := _file(path)) and stat.S_ISSOCK(about.st_mode) else None


def _is_alive(path: str) -> bool:
    """Test whether a unix socket is bound at `path`, with a datagram connect() that no listener notices."""
    file = os.open(path, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)  # the path may be too long for an address
    probe = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    try:
        return probe.connect_ex(f"/proc/self/fd/{file}") in (0, errno.EPROTOTYPE, errno.EPERM)
    finally:
        probe.close()
        os.close(file)


def _is_file_of(path: str, inode: int) -> bool:
    return (about := _file(path)) is not None and about.st_ino == inode


def _try(call: Callable[..., None], *paths: str) -> None:
    try:
        call(*paths)
    except OSError as error:
        print(f"a rollback may leave a socket without its name: {error}", file=sys.stderr, flush=True)
