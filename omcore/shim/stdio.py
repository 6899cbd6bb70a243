"""Stdio of a job inside its pod: pipes and a pty on one side, absolute stream offsets on the other.

Nothing here is lost or doubled by a move: every unacknowledged byte of output and every byte of input that the job
has not read is part of the relay state, which travels as `relay.img`.
"""

from __future__ import annotations

import fcntl
import os
import time

from omcore.capture.pod_terminal import Pty
from omcore.capture.saved_streams import SavedStream, SavedStreams, SavedTerminal
from omcore.shim.inherited.channels import Channels
from omcore.shim.inherited.redirections import Redirections
from omcore.shim.job_input import Input
from omcore.shim.job_output import Stream
from omcore.shim.keyboard import Keyboard
from omcore.shim.namespaces import Host
from omcore.shim.spool import AFTER_S, MOST_BYTES, Spool

F_SETPIPE_SZ, F_GETPIPE_SZ = 1031, 1032


class Relay:
    """All stdio of one job: which descriptors are the pty (`tty`), the input, the outputs, and the foreground group."""

    def __init__(self, tty: list[int], capacity: list[int] | None = None) -> None:
        self.tty = tty
        self.pty = Pty() if tty else None
        self.job_fds: dict[int, int] = {}  # the job's ends; closed once the job has them
        self.streams: dict[str, Stream] = {}
        self.channels = Channels(self.say)
        self.redirections = Redirections(self)
        self.keyboard: Keyboard | None = None
        self.signals_taken = 0
        self.output_waits = False  # the home takes none, and the job or its end must wait for that
        self.inodes = [0, 0, 0]
        self.capacity = [0, 0, 0]
        self.input: Input = self._open_input()
        for fd, name in ((1, "out"), (2, "err")):
            if fd not in tty:
                ours, theirs = os.pipe2(os.O_CLOEXEC)
                self._keep(fd, ours, theirs)
                self.streams[name] = Stream(name, ours)
        if self.pty:
            self.streams["tty"] = Stream("tty", self.pty.master)
        for fd, size in enumerate(capacity or ()):
            if size > self.capacity[fd] > 0:
                self._grow(fd, size)

    def _open_input(self) -> Input:
        if self.pty and 0 in self.tty:
            return Input(self.pty.master, True)
        theirs, ours = os.pipe2(os.O_CLOEXEC)
        self._keep(0, ours, theirs)
        return Input(ours, False)

    def _keep(self, fd: int, ours: int, theirs: int) -> None:
        os.set_blocking(ours, False)
        self.job_fds[fd] = theirs
        self.inodes[fd] = os.fstat(ours).st_ino
        self.capacity[fd] = fcntl.fcntl(ours, F_GETPIPE_SZ)

    def _grow(self, fd: int, size: int) -> None:
        try:
            fcntl.fcntl(self.job_fds[fd], F_SETPIPE_SZ, size)
        except OSError:
            return  # the node's limit: unread input then waits in the queue

    @property
    def _errors(self) -> Stream | None:
        return self.streams.get("out" if self.redirections.joined else "err") or self.streams.get("tty")

    def say(self, text: str) -> None:
        """Add a line with the prefix "omview:" to the job's standard error, unless that stream is closed."""
        if (stream := self._errors) and stream.fd >= 0:
            stream.append(f"omview: {text}".encode() + (b"\r\n" if stream.name == "tty" else b"\n"))

    def close_job_ends(self) -> None:
        """Close our copies of the job's pipe ends, which would hide end-of-file from both sides."""
        for fd in self.job_fds.values():
            os.close(fd)
        self.job_fds.clear()
        self.channels.close_job_ends()
        self.redirections.named.close_unshared()

    def close(self) -> None:
        """Close all pipes and the pty."""
        self.close_job_ends()
        self.channels.close()
        self.redirections.named.close()
        self.redirections.close_shared_outputs()
        for stream in self.streams.values():
            stream.close()
            if stream.spool is not None:
                stream.spool.close()
        self.input.close()
        if self.pty:
            self.pty.close_slave()

    def add_error(self, text: str) -> None:
        """Add a line to what the job has written on its standard error, unless that has ended."""
        if (stream := self._errors) and not stream.eof_sent:
            stream.append(os.fsencode(text + ("\r\n" if stream.name == "tty" else "\n")))

    def tend_spools(self, host: Host, directory: str, ended: bool) -> int | None:
        """Decide which streams spool their output in `directory`, if any.  Return the milliseconds until next time."""
        now, due_ms, self.output_waits = time.monotonic(), None, False
        stored = sum(stream.spool.stored for stream in self.streams.values() if stream.spool)
        for stream in self.streams.values():
            stream.spills = False
            stream.refill()
            stream.full_since = (stream.full_since or now) if stream.full else 0.0
            if not stream.full_since:
                continue
            if now - stream.full_since >= AFTER_S:
                if directory and stream.spool is None:
                    stream.spool = Spool(host, directory)
                wanted = bool(directory) and stored < MOST_BYTES
                stream.spills = wanted and stream.spool is not None and stream.spool.has_room()
                self.output_waits |= ended or not stream.spills
                if stream.spills or not directory:
                    continue
            due_ms = int(AFTER_S * 1000)
        return due_ms

    def drain(self) -> None:
        """Read all output of the stopped job, even beyond the usual buffer limit.  The spools must be empty."""
        for stream in self.streams.values():
            stream.spills = False
            while stream.fd >= 0 and stream.read(1 << 30):
                pass

    def save(self) -> SavedStreams:
        """Return the relay's part of relay.img; the job must be stopped, and its pipes and pty emptied."""
        pty = self.pty
        for fd, name in ((0, ""), (1, "out"), (2, "err")):
            ours = self.input.fd if fd == 0 else self.streams[name].fd if name in self.streams else -1
            if self.inodes[fd] and ours >= 0:
                self.capacity[fd] = fcntl.fcntl(ours, F_GETPIPE_SZ)
        return SavedStreams(
            tty=self.tty,
            inodes=[*self.inodes],
            capacity=self.capacity,
            streams={one.name: SavedStream(one.base, bytes(one.kept), one.fd < 0) for one in self.streams.values()},
            taken=self.input.taken,
            queue=bytes(self.input.queue),
            unread=self.input.unread,
            shared=self.input.shared,
            eof_at=self.input.eof_at,
            signals=self.signals_taken,
            channels=self.channels.save(),
            channel_failed=self.channels.failed,
            redirections=self.redirections.save(),
            keyboard=self.keyboard.save() if self.keyboard else None,
            pty=SavedTerminal(pty.key, pty.pack(), *pty.size(), pty.foreground()) if pty else None,
        )

    @classmethod
    def load(cls, saved: SavedStreams) -> Relay:
        """Return a relay with new pipes and a new pty that continues from a saved state."""
        relay = cls(saved.tty, saved.capacity)
        for name, one in saved.streams.items():
            stream = relay.streams[name]
            stream.base = stream.sent = one.base
            stream.kept += one.kept
            if one.at_end:
                stream.close()
        if saved.redirections:
            relay.redirections.load(saved.redirections)
        entry = relay.input
        entry.taken, entry.eof_at, entry.unread = saved.taken, saved.eof_at, saved.unread
        entry.shared = bool(saved.shared)
        entry.queue += saved.queue
        relay.signals_taken = saved.signals
        relay.channels.load(saved.channels or [])
        relay.channels.failed = bool(saved.channel_failed)
        if relay.pty and saved.pty:
            relay.pty.resize(saved.pty.rows, saved.pty.cols)
            relay.pty.apply(saved.pty.mode)
        if relay.pty and saved.keyboard:
            relay.keyboard = Keyboard(relay.pty, relay.streams["tty"], saved.keyboard.typed, saved.keyboard.first_mode)
        return relay
