"""Keeps the exit of a stale copy from changing memory that it shares with the surviving copy.

When a thread dies, the kernel marks the robust mutexes that it holds as "owner died", and clears the word that
set_tid_address() named.  Both may lie in a shared file.  So a copy is disarmed for as long as it may be stale, however
it then dies: the original from the end of its dump, and a restored copy from its birth until it is resumed.
"""

from __future__ import annotations

import sys
from typing import Any

from omcore.capture import image_entries
from omcore.capture.criu_fields import Core
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.host.linux import procfs, robust_lists
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.robust_lists import RobustList

_GET_TID_ADDRESS = 40


class ExitWord(Row):
    """The address that a thread has given to set_tid_address()."""

    thread: Unsigned
    address: Unsigned


_LISTS: RelayEntry[list[RobustList] | None] = RelayEntry("robust_lists", list[RobustList] | None)
_WORDS = RelayEntry("exit_words", list[ExitWord])


class Exits:
    """The threads of one copy whose death would write to shared memory."""

    def __init__(self) -> None:
        self._lists: list[RobustList] = []
        self._words: list[ExitWord] = []
        self._emptied = False
        self._calls: list[tuple[int, str, tuple[int, ...]]] = []  # that arm it again: thread, name, arguments

    def find(self, mappings: dict[int, list[procfs.Mapping]], images: int | None) -> None:
        """Find the original's threads whose exit would write to shared memory; raises OSError or ValueError.

        Without `images`, each thread is made to report its set_tid_address() word itself.
        """
        for pid, its in mappings.items():
            if shared := [one for one in its if one.shared and "w" in one.permissions]:
                threads = procfs.threads(pid)
                self._lists += robust_lists.in_use(threads)
                for thread in threads:
                    word = _asked_word(thread) if images is None else _word(images, thread)
                    self._words += [ExitWord(thread, word) for one in shared if one.start <= word < one.end]

    def save(self, saved: dict[str, Any]) -> None:
        """Add the robust lists and set_tid_address() words to the entries of relay.img."""
        _LISTS.write(saved, self._lists)
        _WORDS.write(saved, self._words)

    def disarm_original(self) -> None:
        """Keep the original's exit from writing to shared memory; call once nothing reads its memory any more."""
        self._empty_lists()
        for word in self._words:
            self._calls.append((word.thread, "set_tid_address", (word.address,)))
            _call(word.thread, "set_tid_address", (0,))

    def disarm_images(self, images: int, saved: dict[str, Any]) -> None:
        """Edit the images so that the restored copy's exit writes no shared memory; raises OSError or ValueError."""
        self._lists = _LISTS.read(saved) or []
        self._words = _WORDS.read(saved)
        threads = [one.thread for one in self._lists] + [one.thread for one in self._words]
        if any(thread < 2 or thread not in saved["pids"] for thread in threads):
            raise ValueError("it names a thread that is not the job's")
        for one in self._lists:
            with image_entries.editing(images, Core, one.thread) as (core,):
                core.thread.robust_list_size = 0
            self._calls.append((one.thread, "set_robust_list", (one.head, robust_lists.HEAD.size)))
        for word in self._words:
            with image_entries.editing(images, Core, word.thread) as (core,):
                core.x86.exit_word = core.arm.exit_word = 0
            self._calls.append((word.thread, "set_tid_address", (word.address,)))

    def disarm_unlisted(self, pids: list[int]) -> None:
        """Empty the robust mutex lists of a restored copy whose images, from an older file, do not name them."""
        self._lists = robust_lists.in_use(thread for pid in pids for thread in procfs.threads(pid))
        self._empty_lists()

    def _empty_lists(self) -> None:
        self._emptied = True
        robust_lists.empty(self._lists)

    def arm(self) -> None:
        """Restore the robust lists and set_tid_address() words; call before any thread of the copy runs."""
        if self._emptied:
            robust_lists.refill(self._lists)
        for call in self._calls:
            _call(*call)
        self._emptied, self._calls = False, []


def _call(thread: int, name: str, arguments: tuple[int, ...]) -> None:
    try:
        with AgentSession(thread) as agent:
            agent.call(name, *arguments)
    except (SeizeError, OSError) as error:  # it was killed
        print(f"{name} in thread {thread}: {error}", file=sys.stderr, flush=True)


def _asked_word(thread: int) -> int:
    try:
        with AgentSession(thread) as agent:
            place = agent.argument(bytes(8))
            agent.call("prctl", _GET_TID_ADDRESS, place)
            return int.from_bytes(agent.read(place, 8), sys.byteorder)
    except SeizeError, OSError:
        return 0  # it may not make that call


def _word(images: int, thread: int) -> int:
    core = image_entries.read_one(images, Core, thread)
    return core.x86.exit_word or core.arm.exit_word
