"""The two ends of the comparison: the source records the original, and the destination checks the copy."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from itertools import islice

from omcore.capture.compare import compare, contents, descriptors, expected, fingerprint
from omcore.capture.kinds.descriptors.home_locks import HomeLock
from omcore.host.linux import procfs
from omcore.host.linux.ptrace import SeizeError

_NAMED, _COUNTED = 2, 100  # differences in a message


class Original:
    """The fingerprint of a tree that is about to leave; the methods raise OSError.

    `rootless`: CRIU runs in a user namespace.  `everything`: all of its memory is checksummed.
    """

    def __init__(self, rootless: bool, everything: bool) -> None:
        self._rootless, self._everything = rootless, everything
        self._taken: fingerprint.Fingerprint | None = None
        self._early = False
        self.home_locks: list[HomeLock] = []

    @property
    def seen(self) -> bool:
        """Whether the original's fingerprint has been taken."""
        return self._taken is not None

    def look(self, found: list[procfs.Stat], early: bool = False) -> None:
        """Take the fingerprint of the stopped tree; `early`: CRIU has not dumped it yet."""
        self._early = early
        self._taken = fingerprint.take(found)
        try:
            self._taken.contents = contents.look(self._taken, self._rootless, self._everything)
        except SeizeError as error:
            raise OSError(str(error)) from error

    def mappings(self, found: list[procfs.Stat]) -> dict[int, list[procfs.Mapping]]:
        """Return the mappings as CRIU has dumped them; reading them again would lengthen the freeze."""
        return self._taken.mapped if self._taken and not self._early else fingerprint.mappings_of(found)

    def write(self, images: int, found: list[procfs.Stat]) -> None:
        """Put the fingerprint among the images that CRIU has written of this tree."""
        if self._taken is not None:
            if self._early:
                fingerprint.look_at_threads_again(self._taken, found)
            fingerprint.add_locks(self._taken, self.home_locks)
            fingerprint.write(images, self._taken)


class Comparison:
    """Compares a restored, stopped copy with the original's fingerprint; raises OSError or ValueError."""

    def __init__(
        self, original: fingerprint.Fingerprint | None, streams: Iterable[int], outsider: int, rehearsal: bool = False
    ) -> None:
        """Set up a comparison.  `streams`: our descriptors of the pipes and terminal that the pod gave the copy.

        `outsider`: the root's PID if the original was a part or an adopted process, else 0.
        """
        self._original = original
        self._around = expected.Surroundings(
            {descriptors.identity(os.fstat(fd)) for fd in streams}, outsider, rehearsal
        )
        self.home_locks: list[HomeLock] = []  # of the copy
        self.owed_locks: list[HomeLock] = []  # that it gets before it runs, if it ever does
        self.momentary = False  # a signal's frame on a stack may explain the result, so another try may succeed
        self._mapped: dict[int, list[procfs.Mapping]] | None = None
        self.mappings: dict[int, list[procfs.Mapping]] = {}  # of the copy, if `result` has read them

    @property
    def has_all_memory(self) -> bool:
        """Whether the source has checksummed all memory."""
        return self._original is not None and self._original.contents.everything

    def note_relayed(self, places: Iterable[tuple[int, int]]) -> None:
        """Record the PIDs and descriptors of the sockets that lead to a worker's server."""
        self._around.relayed = {descriptors.identity(os.stat(f"/proc/{pid}/fd/{fd}")) for pid, fd in places}

    def read_mappings(self, found: list[procfs.Stat]) -> dict[int, list[procfs.Mapping]]:
        """Read the copy's mappings while most pages are missing, which is far quicker; `result` tries these first."""
        mapped = fingerprint.mappings_of(found)
        self._mapped = None if self.has_all_memory else mapped
        return mapped

    def result(self, found: list[procfs.Stat]) -> str:
        """Describe the copy's unexpected differences; "" if there are none, or if an older file has no fingerprint."""
        if self._original is None:
            return ""
        copy = fingerprint.take(found, self._mapped, of_copy=True)
        fingerprint.add_locks(copy, self.home_locks)
        fingerprint.count_as_held(copy, self.owed_locks)
        self.mappings = copy.mapped
        told = list(islice(self._differences(self._original, copy), _COUNTED))
        if told and self._mapped is not None:  # the copy was given more since then
            self._mapped = None
            return self.result(found)
        more = len(told) - _NAMED
        return "; ".join(told[:_NAMED]) + (f"; and {more} more" if more > 0 else "")

    def _differences(self, original: fingerprint.Fingerprint, copy: fingerprint.Fingerprint) -> Iterator[str]:
        alike, last = True, []
        for difference in compare.differences(original, copy):
            self.momentary |= self.has_all_memory and expected.entered_handler(difference, self._around)
            if expected.is_expected(difference, self._around):
                continue
            alike = False
            if difference.fact == expected.STACK_POINTER:  # any other difference tells a user more
                self.momentary = True
                last.append(difference)
            else:
                yield compare.describe(difference)
        yield from map(compare.describe, last)
        try:
            for pid, place in contents.differences(original.contents, copy) if alike else ():
                yield f"{place} of {copy.processes[pid].facts['name']} {pid} would have other content"
        except SeizeError as error:
            raise OSError(str(error)) from error
