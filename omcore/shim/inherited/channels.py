"""The pipes that stand for the caller's descriptors above 2, and the shim's side of `protocol/pieces.py`.

Input counts as delivered only when the job has read it.  Until then it is still in the caller's pipe or file, so a job
that ignores a descriptor takes nothing from it, and a move has no unread input to carry.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import termios
import time
from collections.abc import Callable

from omcore.capture.saved_streams import SavedChannel
from omcore.protocol import pieces
from omcore.protocol.frames import CHANNEL_FDS, MAX_DATA

_REPEAT_S, _REPEAT_MOST_S = 0.05, 2.0
_LOOK_S, _LOOK_MOST_S = 0.001, 0.25
_KILLED_S = 2.0  # for its last output; then a killed job ends although nobody takes that
_NEVER = float("inf")


class Channel:
    """The pipe for one descriptor above 2.  `offset`: the bytes that `omview run` has written, or the job has read."""

    def __init__(self, number: int, offset: int = 0) -> None:
        self.number = number
        self.offset = offset
        self.kept = bytearray()  # the bytes from `offset` on
        self.fd = self.job_end = -1
        self.inode = 0
        self.lost = self.over = False
        self.due = 0.0  # when to send a piece, if there is one
        self.pause = _REPEAT_S

    def _hold(self, ours: int, theirs: int) -> None:
        os.set_blocking(ours, False)
        self.fd, self.job_end, self.inode = ours, theirs, os.fstat(ours).st_ino

    @property
    def written(self) -> int:
        """The offset that is reached when `omview run` has all that the job has written so far."""
        return self.offset

    def hurry(self) -> None:
        """Make this pipe's next message to `omview run` due immediately."""
        self.due, self.pause = 0.0, _REPEAT_S

    def close(self) -> None:
        """Close our end of the pipe."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1


class OutputChannel(Channel):
    """A pipe that the job writes to."""

    def __init__(self, number: int, offset: int = 0) -> None:
        super().__init__(number, offset)
        self.sent = offset
        self._hold(*os.pipe2(os.O_CLOEXEC))

    @property
    def written(self) -> int:
        unread = fcntl.ioctl(self.fd, termios.FIONREAD, bytes(4)) if self.fd >= 0 else b""
        return self.offset + len(self.kept) + int.from_bytes(unread, "little")

    def events(self) -> int:
        """Return the poll events that this pipe waits for."""
        return select.POLLIN if self.fd >= 0 and len(self.kept) < 2 * pieces.MOST_DATA else 0

    def serve(self) -> bool:
        """Read what the job has written; False if there was nothing."""
        try:
            data = os.read(self.fd, MAX_DATA)
        except BlockingIOError:
            return False
        if not data:
            self.close()
        self.kept += data
        return bool(data)

    def look(self, now: float, ended: bool) -> float:
        """Return `_NEVER`, because output needs no timer."""
        return _NEVER

    def waits(self, ended: bool) -> bool:
        """Return whether this pipe has a message to send to `omview run`."""
        return bool(self.kept) or self.fd < 0

    def owes(self) -> bool:
        """Return whether the pipe is open or has unacknowledged output, which delays reporting the job's exit."""
        return bool(self.kept) or self.fd >= 0

    def piece(self, ended: bool) -> bytes:
        """Return the next output message, cut at a line's end if possible: other jobs may write to the same file."""
        size = len(self.kept)
        if size > pieces.MOST_DATA:
            size = self.kept.rfind(b"\n", 0, pieces.MOST_DATA) + 1 or pieces.MOST_DATA
        self.sent = max(self.sent, self.offset + size)
        last = self.fd < 0 and size == len(self.kept)
        return pieces.pack(self.number, self.offset, pieces.END if last else pieces.MORE, bytes(self.kept[:size]))

    def answered(self, offset: int, flag: int, data: bytes, ended: bool) -> None:
        """Handle an acknowledgement: discard the output that the caller has written."""
        if offset > self.sent:
            self.lost = True
        elif flag == pieces.END:
            self.over = True
        elif offset > self.offset:
            del self.kept[: offset - self.offset]
            self.offset = offset
            self.hurry()

    def save(self) -> SavedChannel:
        """Return the pipe's state for the image of the frozen job."""
        while self.fd >= 0 and self.serve():
            pass
        return SavedChannel(self.number, "out", self.inode, self.offset, mark=self.sent, kept=bytes(self.kept))


class InputChannel(Channel):
    """A pipe that the job reads from."""

    def __init__(self, number: int, offset: int = 0) -> None:
        super().__init__(number, offset)
        self.confirmed = offset  # what the other side is known to have taken out of its pipe or file
        self.piped = 0  # bytes of `kept` that are in the pipe
        self.fed_at = 0.0
        self.unwanted = False  # the job has closed its end
        theirs, ours = os.pipe2(os.O_CLOEXEC)
        self._hold(ours, theirs)

    def events(self) -> int:
        """Return the poll events that this pipe waits for."""
        return select.POLLOUT if self.piped < len(self.kept) and not self.unwanted else 0

    def serve(self) -> bool:
        """Write what fits into the pipe."""
        try:
            self.piped += os.write(self.fd, self.kept[self.piped : self.piped + MAX_DATA])
        except BlockingIOError:
            return False
        except OSError:
            self.unwanted = True
        return True

    def look(self, now: float, ended: bool) -> float:
        """Count what the job has read; return when to look again.  The kernel does not tell when a pipe gets empty."""
        if not self.piped:
            return _NEVER
        (unread,) = struct.unpack("i", fcntl.ioctl(self.fd, termios.FIONREAD, bytes(4)))
        read = max(0, self.piped - unread)
        del self.kept[:read]
        self.offset += read
        self.piped -= read
        if not self.piped or ended:
            return _NEVER
        return now + min(max(_LOOK_S, (now - self.fed_at) / 8), _LOOK_MOST_S)

    def waits(self, ended: bool) -> bool:
        """Return whether this pipe has a message to send to `omview run`."""
        return self.owes() if ended else not self.kept

    def owes(self) -> bool:
        """Return whether `omview run` has yet to acknowledge how much the job read, which delays reporting its exit."""
        return self.offset > self.confirmed

    def piece(self, ended: bool) -> bytes:
        """Return a message that asks `omview run` for more input or, if the job has `ended`, says how much it read."""
        return pieces.pack(self.number, self.offset, pieces.END if ended else pieces.MORE)

    def answered(self, offset: int, flag: int, data: bytes, ended: bool) -> None:
        """Handle an answer that brings more input or end-of-file."""
        if offset > self.offset:
            self.lost = True
        elif offset == self.offset and (ended or not self.kept):
            self.confirmed = offset
            self.over = flag == pieces.END
            if data and not ended:
                self.kept += data
                self.fed_at = time.monotonic()
                self.serve()
                self.hurry()

    def save(self) -> SavedChannel:
        """Return the pipe's state for the image of the frozen job."""
        self.look(0.0, ended=True)
        return SavedChannel(self.number, "in", self.inode, self.offset, mark=self.confirmed, kept=b"")


class Channels:
    """The pipes for a job's descriptors above 2, usually none.  `say` writes a line to its standard error."""

    def __init__(self, say: Callable[[str], None]) -> None:
        self.open: dict[int, InputChannel | OutputChannel] = {}
        self.failed = False  # input or output was lost, so the job must not end with status 0
        self._say = say
        self._saved_inodes: dict[int, int] = {}
        self._give_up = _NEVER
        self._broken: list[Channel] = []  # their reader has left; what is still in them need not come along

    def add(self, number: int, kind: str, offset: int = 0) -> InputChannel | OutputChannel:
        """Make the pipe for a descriptor of the kind "in" or "out"; raises ValueError or OSError."""
        if len(self.all()) >= pieces.MOST_DESCRIPTORS or number in self.open or not 2 < number < 1 << 31:
            raise ValueError(f"descriptor {number} is one too many")
        channel = self.open[number] = InputChannel(number, offset) if kind == "in" else OutputChannel(number, offset)
        return channel

    def all(self) -> list[Channel]:
        """Return the open and the broken pipes, all of which a restore must recreate."""
        return [*self.open.values(), *self._broken]

    def watched(self) -> dict[int, int]:
        """Return the events to poll for, by descriptor."""
        return {one.fd: events for one in self.open.values() if (events := one.events())}

    def serve(self, fd: int) -> None:
        """Read or write a pipe that is ready."""
        for channel in self.open.values():
            if channel.fd == fd and channel.events():
                channel.serve()

    def look(self, ended: bool, killed: bool, send: Callable[[bytes], None] | None) -> int | None:
        """Send `omview run` the messages that are due; return the milliseconds until the next call, or None."""
        now = time.monotonic()
        if ended and killed:
            self._give_up = min(self._give_up, now + _KILLED_S)
        if now >= self._give_up:
            self.failed |= not self.settled()
            self.close()
        times = [self._give_up] if self.open else []
        for channel in self.open.values():
            times.append(channel.look(now, ended))
            if send is None or not (channel.lost or channel.waits(ended)):
                continue
            if now >= channel.due:
                channel.due, channel.pause = now + channel.pause, min(2 * channel.pause, _REPEAT_MOST_S)
                send(pieces.pack(channel.number, 0, pieces.LOST) if channel.lost else channel.piece(ended))
            times.append(channel.due)
        first = min(times, default=_NEVER)
        return None if first == _NEVER else int((first - now) * 1000) + 1

    def answered(self, piece: bytes, ended: bool) -> None:
        """Handle a reply from `omview run`: input for one of the pipes, or an acknowledgement of its output."""
        fd, offset, flag, data = pieces.unpack(piece) or (-1, 0, 0, b"")
        for channel in list(self.open.values()):
            if fd == pieces.ALL and flag == pieces.MORE:
                channel.hurry()
            elif fd == pieces.ALL:
                channel.over = True
                if channel.kept if isinstance(channel, OutputChannel) else channel.offset:
                    self._cut_off(channel, "the omview run that served it has ended")
            elif fd == channel.number and channel.lost:
                channel.over = flag == pieces.LOST
            elif fd == channel.number:
                channel.answered(offset, flag, data, ended)
                if channel.lost:
                    channel.hurry()
                    self._cut_off(channel, "it cannot go back to where the job was restarted")
            if channel.over:
                if isinstance(channel, OutputChannel) and channel.fd >= 0:
                    channel.kept.clear()
                    self._broken.append(channel)
                self.open.pop(channel.number).close()

    def _cut_off(self, channel: Channel, why: str) -> None:
        self.failed = True
        self._say(f"descriptor {channel.number} was cut off: {why}")

    def settled(self) -> bool:
        """Return whether `omview run` has all output of the ended job, and knows how much input it has read."""
        for channel in self.open.values():
            channel.look(0.0, ended=True)
        return not any(channel.lost or channel.owes() for channel in self.open.values())

    def close_job_ends(self) -> None:
        """Close our copies of the job's ends."""
        for channel in self.all():
            if channel.job_end >= 0:
                os.close(channel.job_end)
                channel.job_end = -1

    def close(self) -> None:
        """Close both ends of all pipes."""
        self.close_job_ends()
        while self.open:
            self.open.popitem()[1].close()

    def save(self) -> list[SavedChannel]:
        """Return the state for relay.img; the job is frozen."""
        broken = [SavedChannel(one.number, "broken", one.inode, offset=0, mark=0, kept=b"") for one in self._broken]
        return [channel.save() for channel in self.open.values()] + broken

    def load(self, saved: list[SavedChannel]) -> None:
        """Make new pipes that continue the saved ones; raises ValueError if the state is damaged."""
        for one in saved:
            channel = self.add(one.number, one.kind, one.offset)
            self._saved_inodes[one.number] = one.inode
            if one.kind == "broken":
                self._broken.append(self.open.pop(one.number))
                channel.close()
            elif isinstance(channel, OutputChannel):
                channel.sent = one.mark
                channel.kept += one.kept
            else:
                channel.confirmed = one.mark

    def for_criu(self) -> tuple[dict[int, int], list[str]]:
        """Return the job's pipe ends by their descriptor numbers in `criu restore`, and its --inherit-fd options."""
        ends, words = {}, []
        for slot, channel in enumerate(self.all(), CHANNEL_FDS):
            ends[slot] = channel.job_end
            words += ["--inherit-fd", f"fd[{slot}]:pipe:[{self._saved_inodes[channel.number]}]"]
        return ends, words
