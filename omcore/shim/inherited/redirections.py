"""What the caller of `omview run` has redirected the job's standard streams to.

The job has an input file itself if its node can open that (`named_files.py`), and so an output in which it needs
no common position.  At home it shares the others with its caller (`shared_outputs.py`).
All else is forwarded: the job has a pipe, and only `omview run` touches the caller's file.
`trapped/seeks.py` answers the calls that a pipe would refuse.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable
from typing import Protocol

from omcore.capture.saved_streams import OutputName, SavedRedirections
from omcore.protocol import pieces
from omcore.shim.inherited import shared_outputs
from omcore.shim.inherited.file_output import FileOutput
from omcore.shim.inherited.named_files import NamedFiles
from omcore.shim.inherited.repetition import NEVER
from omcore.shim.inherited.shared_input import CountedInput, FileInput
from omcore.shim.inherited.shared_outputs import SharedOutput
from omcore.shim.inherited.stream_locks import StreamLocks
from omcore.shim.job_input import Input
from omcore.shim.job_output import Stream
from omcore.shim.protocol import StartRedirections


class Relay(Protocol):
    """The job's streams: a `stdio.Relay`."""

    input: Input
    streams: dict[str, Stream]
    job_fds: dict[int, int]

    def say(self, text: str) -> None:
        """Add a line to the job's standard error."""


_STREAMS = {1: "out", 2: "err"}
_KILLED_S = 2.0  # then a killed job ends although nobody answers


class Redirections:
    """Those of one relay, usually none.  `joined`: the job's errors go into the pipe of its output."""

    def __init__(self, relay: Relay) -> None:
        self._relay = relay
        self.joined = False
        self.named = NamedFiles()
        self.locks = StreamLocks()
        self.names: list[OutputName] = []
        self.lockable: list[int] = []  # the descriptors above 2 whose locks `omview run` takes
        self._input: CountedInput | None = None
        self._outputs: list[FileOutput] = []
        self._shared: list[SharedOutput] = []
        self._told: set[int] = set()
        self._give_up = NEVER

    def begin(self, wanted: StartRedirections, at_home: bool) -> None:
        """Set them up before the job starts."""
        relay, files = self._relay, {one.number: one for one in wanted.files}
        self.named.open(wanted.named)
        for number in _STREAMS.keys() & self.named.fds.keys() & relay.job_fds.keys():
            os.dup2(self.named.fds[number], relay.job_fds[number], inheritable=False)
            files.pop(number, None)
        if wanted.joined and {1, 2} <= relay.job_fds.keys():
            self.joined = True
            os.dup2(relay.job_fds[1], relay.job_fds[2], inheritable=False)
        self.lockable = [number for number in wanted.lockable if number not in self.named.unshared]
        if 0 in self.named.fds and 0 in relay.job_fds:
            os.dup2(self.named.fds[0], relay.job_fds[0], inheritable=False)
        elif wanted.shares_input and not relay.input.is_pty:
            file, fd = files.get(0), relay.input.fd
            self._replace_input(FileInput(fd, file.position, file.size) if file else CountedInput(fd))
        for number, name in _STREAMS.items():
            if (file := files.get(number)) and (stream := relay.streams.get(name)):
                self._outputs.append(FileOutput(stream, number, file.position, file.size, file.appends))
                self.names.append(OutputName(file.number, file.path, file.inode, file.is_near))
        if at_home and wanted.shared:
            with contextlib.suppress(OSError):  # they are forwarded
                self._share_outputs(wanted)

    def _share_outputs(self, wanted: StartRedirections) -> None:
        ends, outputs = self._relay.job_fds, {one.number: one for one in self._outputs}
        inodes = {one.number: one.inode for one in wanted.files}
        if not set(wanted.shared) <= outputs.keys():
            return
        files = shared_outputs.receive(wanted.shared_at, [inodes[number] for number in wanted.shared])
        for number, file in zip(wanted.shared, files, strict=True):
            self._shared.append(SharedOutput(file, os.dup(ends[number]), outputs[number]))
            for end in (1, 2) if self.joined else (number,):
                os.dup2(file, ends[end], inheritable=False)

    @property
    def shares_outputs(self) -> bool:
        """Whether the job has descriptors of its caller, which no dump can save."""
        return bool(self._shared)

    def forward_shared_outputs(self) -> None:
        """Give the stopped job pipes in their place; raises OSError or SeizeError."""
        for output in self._shared:
            output.forward()
        self.close_shared_outputs()

    def close_shared_outputs(self) -> None:
        """Leave them to the job."""
        while self._shared:
            self._shared.pop().close()

    def _replace_input(self, entry: CountedInput) -> None:
        os.close(self._relay.input.handle)
        self._relay.input = self._input = entry

    @property
    def files(self) -> dict[int, FileInput | FileOutput]:
        """The streams that are files, by their descriptors."""
        found: dict[int, FileInput | FileOutput] = {one.number: one for one in self._outputs}
        return found | {0: self._input} if isinstance(self._input, FileInput) else found

    @property
    def needs_trap(self) -> bool:
        """Whether any pipe of the job stands for a file, or any lock is the caller's."""
        return bool(self.files or self.lockable)

    @property
    def _ends(self) -> list[CountedInput | FileOutput | NamedFiles]:
        return [*self._outputs, self.named, *([self._input] if self._input else ())]

    @property
    def failed(self) -> bool:
        """Whether a seek was lost, so that the job must not end with status 0."""
        return bool(self._told)

    def look(self, ended: bool, killed: bool, send: Callable[[bytes], None] | None) -> int | None:
        """Send the pieces that are due; return the milliseconds until the next call, or None."""
        now = time.monotonic()
        if ended and killed:
            self._give_up = min(self._give_up, now + _KILLED_S)
        for output in self._outputs if now >= self._give_up else ():
            output.give_up()
        times = [one.look(now, ended, send) for one in self._ends] if send else []
        times += [self.locks.look(now, send)] if send else []
        first = min(*times, self._give_up if now < self._give_up else NEVER, NEVER)
        return None if first == NEVER else int((first - now) * 1000) + 1

    def root_has_ended(self) -> None:
        """Report the positions at once, because `omview run` may return before the job's end."""
        self.named.report_now()
        if self._input:
            self._input.report_now()

    def answered(self, piece: bytes) -> None:
        """Handle a piece from the job's home."""
        subject, offset, flag, data = pieces.unpack(piece) or (-1, 0, 0, b"")
        if subject == pieces.LOCK:
            self.locks.answered(offset, flag, data)
        for one in self._ends:
            one.answered(subject, offset, flag, data)
        for number, file in self.files.items():
            if file.is_cut_off and number not in self._told:
                self._told.add(number)
                why = "only the omview run that started it had that file"
                self._relay.say(f"the job cannot seek in its {'output' if number else 'input'} any more: {why}")

    def settled(self) -> bool:
        """Return whether the end of the job may be reported."""
        return time.monotonic() >= self._give_up or not any(one.owes() for one in self._ends)

    def save(self) -> SavedRedirections:
        """Return the state for relay.img."""
        return SavedRedirections(
            joined=self.joined,
            input=self._input.save() if self._input else None,
            outputs=[one.save() for one in self._outputs],
            told=sorted(self._told),
            named=self.named.save(),
            names=self.names,
            lockable=self.lockable,
        )

    def load(self, saved: SavedRedirections) -> None:
        """Continue a saved state with a new relay; raises ValueError or LookupError if it is damaged."""
        self.lockable = saved.lockable[: pieces.MOST_DESCRIPTORS]
        self.names = saved.names
        self.named.load(saved.named)
        self.joined, self._told = saved.joined, set(saved.told)
        if entry := saved.input:
            fd, confirmed = self._relay.input.fd, entry.confirmed
            self._replace_input(
                FileInput.load(fd, confirmed, entry.file) if entry.file else CountedInput(fd, confirmed)
            )
        self._outputs = [FileOutput.load(self._relay.streams[_STREAMS[one.number]], one) for one in saved.outputs]
