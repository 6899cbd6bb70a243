"""Gives a job at home its caller's very descriptor of an output, whose position other programs share.

No move can carry such a descriptor.  So the pod keeps the pipe that the job would have had in its place, and swaps the
two before the first dump.  From then on the output is forwarded.  See `omview/terminal/shared_outputs.py`.
"""

from __future__ import annotations

import _socket
import contextlib
import errno
import os
import struct
from collections.abc import Sequence

from omcore.capture import pod_processes
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.tracing.agent import DescriptorPasser
from omcore.host.linux import file_calls, procfs, syscalls
from omcore.shim.inherited.file_output import FileOutput

_CALLER_S = 2.0  # a stopped `omview run` gets its output forwarded
_PEER = struct.Struct("iII")  # PID, user and group


class SharedOutput:
    """One such output.  `file` is our copy of the caller's descriptor, and `pipe` the end that the job gets later."""

    def __init__(self, file: int, pipe: int, forwarded: FileOutput) -> None:
        self.file, self._pipe, self._forwarded = file, pipe, forwarded
        status = file_calls.status(file, cached=True)
        self._mount, self._inode = status.mount, status.identity[1]
        self._note = f"{pod_processes.OUTPUTS_NOTE}/{self._mount}-{self._inode}"
        os.makedirs(self._note, exist_ok=True)

    def forward(self) -> None:
        """Give the stopped job the pipe in place of the file; raises OSError or SeizeError."""
        self._forwarded.continue_at(os.lseek(self.file, 0, os.SEEK_CUR), os.fstat(self.file).st_size)
        passer = DescriptorPasser()
        try:
            for pid, fd, flags in self._writers():
                with AgentSession(pid) as agent:
                    agent.replace(agent.take(passer, [self._pipe])[0], fd, flags)
        finally:
            passer.close()

    def _writers(self) -> list[tuple[int, int, int]]:
        """Return the job's descriptors of the file with their flags, also those from opening /dev/stdout."""
        writers = []
        for pid, fd, link in procfs.descriptors(pod_processes.pids()):
            info = procfs.fdinfo(pid, fd) if link.startswith("/") else {}
            if info.get("mnt_id") != str(self._mount) or os.stat(f"/proc/{pid}/fd/{fd}").st_ino != self._inode:
                continue
            if (flags := int(info["flags"], 8)) & os.O_ACCMODE:
                writers.append((pid, fd, flags))
        return writers

    def close(self) -> None:
        """Close our copies, so that the stream can end."""
        os.close(self.file)
        os.close(self._pipe)
        with contextlib.suppress(OSError):  # both outputs may have had this file
            os.rmdir(self._note)


def receive(address: bytes, inodes: Sequence[int]) -> list[int]:
    """Return the descriptors that `omview run` offers at an abstract address; raises OSError."""
    caller = _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM)
    try:
        caller.settimeout(_CALLER_S)
        caller.connect(address)
        _, user, _ = _PEER.unpack(caller.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, _PEER.size))
        if user != os.geteuid():  # anybody can take the address once the caller has gone
            raise PermissionError(errno.EPERM, "another user has answered")
        caller.recv(1, _socket.MSG_PEEK)  # only this call has a time limit
        files = syscalls.receive_fds(caller.fileno(), len(inodes))
    finally:
        caller.close()
    if [os.fstat(file).st_ino for file in files] != list(inodes):
        for file in files:
            os.close(file)
        raise FileNotFoundError(errno.ENOENT, "the caller has sent other files")
    return files
