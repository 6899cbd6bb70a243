"""Home's file system as the root of a pod: what the job opens at the destination are home's own files.

`sshfs` speaks SFTP over a socket pair, which a channel worker connects to home (`omcore.files`).  Both stay in
the node's PID and mount namespaces, where the job cannot see or stop them, and exit when the pod's mount disappears.
The pod's /proc, /dev, /sys and /run are mounted over home's, and this node's CRIU below /run.
"""

from __future__ import annotations

import codecs
import os

from omcore.host.linux import syscalls
from omcore.shim.file_mounts import read_only

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

CRIU = "/run/omview/criu"
"""Where the pod finds this node's CRIU."""
WORKER_FD = 5
_STAGE = "/tmp"  # a directory that every system has; what is on it is out of sight a moment later
_OWN = ("proc", "dev", "sys", "run")


class HomeRoot:
    """Mounts home's file system, by `config["home"]`: {"worker": argv, "task": line, "sshfs": argv, "criu": prefix}."""

    def __init__(self, home: dict[str, Any]) -> None:
        """Start both helpers; call it in the pod's user namespace, and before its mount namespace is made."""
        codecs.lookup("ascii")  # a later import would read home's files, which may hold another Python
        self._criu = home["criu"]
        self._fuse = os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC)
        ours, theirs = syscalls.socketpair()
        self._worker(home["worker"], home["task"], ours)
        go, self._go = os.pipe2(os.O_CLOEXEC)
        if os.fork() == 0:
            os.close(self._go)
            self._sshfs(home["sshfs"], theirs, go)
        for fd in (ours, theirs, go):
            os.close(fd)

    def _worker(self, argv: list[str], task: str, fd: int) -> None:
        line, feed = os.pipe2(os.O_CLOEXEC)
        os.write(feed, task.encode() + b"\n")
        os.close(feed)
        null = os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)
        if os.fork() == 0:  # on Pythons of conda and uv, posix_spawn() cannot start a session
            try:
                os.setsid()
                for source, target in ((line, 0), (null, 1), (fd, WORKER_FD)):
                    os.dup2(source, target)
                    os.set_inheritable(target, True)  # dup2() does nothing if the two are equal
                os.execve(argv[0], argv, {})
            finally:
                os._exit(1)
        os.close(line)
        os.close(null)

    def _sshfs(self, argv: list[str], fd: int, go: int) -> None:
        """In a child: become sshfs as soon as the mount is there (before, the kernel would refuse it)."""
        try:
            os.setsid()
            os.dup2(fd, 0)
            os.dup2(fd, 1)
            if os.read(go, 1) == b"!":
                os.set_inheritable(self._fuse, True)
                words = [word.replace("{fuse}", str(self._fuse)) for word in argv]
                os.execve(words[0], words, {"PATH": "/usr/bin:/bin", "LC_ALL": "C"})
        finally:
            os._exit(1)

    def become(self) -> None:
        """Mount home's file system, add the pod's own directories, and make it the pod's root."""
        options = f"fd={self._fuse},rootmode=40000,user_id={os.getuid()},group_id={os.getgid()}"
        criu = os.open(self._criu, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        syscalls.mount("omview-home", _STAGE, "fuse.sshfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, options)
        os.close(self._fuse)
        os.write(self._go, b"!")
        os.close(self._go)
        for name in _OWN:
            os.stat(f"{_STAGE}/{name}/.")  # a clearer error than mount's for a dead channel or a missing directory
        os.makedirs(CRIU, 0o755)
        os.chmod(os.path.dirname(CRIU), 0o755)
        syscalls.mount(f"/proc/self/fd/{criu}", CRIU, flags=syscalls.MS_BIND | syscalls.MS_REC)
        read_only(CRIU)
        os.close(criu)
        flags = syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC
        syscalls.mount("proc", f"{_STAGE}/proc", "proc", flags)
        for name in _OWN[1:]:
            syscalls.mount(f"/{name}", f"{_STAGE}/{name}", flags=syscalls.MS_BIND | syscalls.MS_REC)
        os.chdir(_STAGE)
        syscalls.pivot_root()
        os.chdir("/")

    def inside(self, argv: list[str]) -> list[str]:
        """Rewrite CRIU's command line for the paths that CRIU has under the new root."""
        return [CRIU + word[len(self._criu) :] if word.startswith(self._criu + "/") else word for word in argv]

    def flush(self) -> None:
        """Write the job's cached changes of files back to home; raises OSError."""
        fd = os.open("/", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            syscalls.syncfs(fd)
        finally:
            os.close(fd)
