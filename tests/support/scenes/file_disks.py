"""Gives a directory of a scene's home another kind of disk.  Each function mounts on a `place` that exists."""

import os
import shutil
import socket
import subprocess
import sys
from ctypes.util import find_library
from pathlib import Path

from omcore.forwarding import fuse
from omcore.host.linux import syscalls

_SFTP_SERVERS = "/usr/lib/openssh:/usr/libexec/openssh:/usr/lib/ssh"
SFTP_SERVER = shutil.which("sftp-server", path=_SFTP_SERVERS)
_SERVE_CACHED = "import sys; from omcore.setup.lab.cached_view import serve; serve(*sys.argv[1:])"
HAS_LIBFUSE = bool(find_library("fuse3"))
HAS_SSHFS = bool(SFTP_SERVER and shutil.which("sshfs"))


def beside(place, name):
    """Return a directory for the parts of a place's disk."""
    (part := Path(f"{place}.{name}")).mkdir(exist_ok=True)
    return part


def tmpfs(place):
    syscalls.mount("disk", str(place), "tmpfs")


def ramfs(place):
    syscalls.mount("disk", str(place), "ramfs")


def overlay(place):
    """What `place` has so far becomes the image."""
    options = f"lowerdir={place},upperdir={beside(place, 'upper')},workdir={beside(place, 'work')},userxattr"
    syscalls.mount("disk", str(place), "overlay", 0, options)


def cached(place):
    """The disk of `lab up --cached`.  Its server would lose the right to mount in an exec."""
    device = fuse.mount("lab", view := str(beside(place, "view")))
    words = [sys.executable, "-c", _SERVE_CACHED, str(place), f"/dev/fd/{device}"]
    with open(device, "rb", 0):
        subprocess.Popen(words, stdout=subprocess.PIPE, pass_fds=[device]).stdout.readline()
    syscalls.mount(view, str(place), flags=syscalls.MS_BIND)
    place.stat()  # until then its top belongs to root


def sshfs(place):
    """What `place` has so far is then on the other side, in the directory that is returned."""
    far = beside(place, "far")
    syscalls.mount(str(place), str(far), flags=syscalls.MS_BIND)
    accounts = beside(place, "etc") / "passwd"  # sftp-server refuses a user without a name
    accounts.write_text(f"{Path('/etc/passwd').read_text()}scenes:x:{os.getuid()}:{os.getgid()}::/:/bin/sh\n")
    syscalls.mount(str(accounts), "/etc/passwd", flags=syscalls.MS_BIND)
    device = fuse.mount("sshfs", str(place))
    client, server = socket.socketpair()
    with client, server, open(device, "rb", 0):
        subprocess.Popen([SFTP_SERVER], stdin=server, stdout=server)
        options = f"passive,max_read={fuse.MOST_BYTES}"
        words = ["sshfs", "-f", "-o", options, f"here:{far}", f"/dev/fd/{device}"]
        subprocess.Popen(words, stdin=client, stdout=client, pass_fds=[device])
    place.stat()  # until then its top belongs to root
    return far
