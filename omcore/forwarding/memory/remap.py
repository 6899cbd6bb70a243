"""Replaces shared memory files with other files, in all mappings and descriptors of stopped processes."""

from __future__ import annotations

import os

from omcore.capture import pod_processes
from omcore.capture.kinds.memory.calls_inside import Helpers
from omcore.capture.kinds.memory.contents import MappedRange
from omcore.capture.tracing.agent import Agent, DescriptorPasser
from omcore.forwarding.memory import regions
from omcore.forwarding.memory.regions import Region
from omcore.host.linux import kcmp, procfs
from omcore.host.linux.ptrace import SeizeError

_SHARED, _PRIVATE = 1, 2
_ADVICE = {"rr": 1, "sr": 2, "dc": 10, "hg": 14, "nh": 15, "dd": 16}  # of madvise(), by their words in VmFlags
_KEPT_FLAGS = os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK | os.O_SYNC | os.O_NOATIME | os.O_PATH


class HalfDone(Exception):
    """A shared memory file was replaced in only some of its processes, so none of them may run again."""


class CannotRemap(Exception):
    """A process cannot be given other shared memory files for now.  Nothing has changed."""


def rehearse(pids: list[int]) -> None:
    """Raise CannotRemap if paged memory could not be replaced, as in a process that has no free descriptor.

    The real change cannot be rolled back, because it spans the pods of a job and its workers.
    """
    try:
        with open(os.memfd_create("omview-rehearsal"), "rb", buffering=0) as empty:
            remap(pids, dict.fromkeys(regions.paged(pids), f"/proc/self/fd/{empty.fileno()}"), commit=False)
    except (OSError, SeizeError) as error:
        raise CannotRemap(str(error)) from error


def remap(pids: list[int], files: dict[Region, str], commit: bool = True) -> None:
    """Replace regions with the files at these paths.  Raises HalfDone, or OSError or SeizeError if nothing changed."""
    with Helpers() as helpers:
        change = _Change(helpers)
        try:
            for which, pid, one in list(regions.mappings(pids, flags=True)):
                if which in files:
                    change.add_mapping(pid, one, files[which])
            for which, pid, fd in list(regions.descriptors(pids)):
                if which in files:
                    change.add_descriptor(pid, fd, files[which])
            if commit:
                change.copy_private_pages()
                change.commit()
        finally:
            change.close()


class _Change:
    """A staged remap: new mappings and descriptors are first created beside the old ones, because that can fail."""

    def __init__(self, helpers: Helpers) -> None:
        self._helpers, self._passer = helpers, DescriptorPasser()
        self._mappings: list[tuple[Agent, int, procfs.Mapping]] = []
        self._descriptors: list[tuple[Agent, int, int, int]] = []
        self._opened: list[tuple[int, int, int]] = []  # PID and descriptor of an old open file, and ours of the new

    def _hand(self, pid: int, ours: int) -> tuple[Agent, int]:
        if (agent := self._helpers.agent(pid)) is None:
            raise SeizeError(f"process {pid} cannot make a call")
        return agent, agent.take(self._passer, [ours])[0]

    def add_mapping(self, pid: int, old: procfs.Mapping, path: str) -> None:
        flags = old.flags.split()
        with open(path, "r+b" if old.shared and "mw" in flags else "rb", buffering=0) as file:
            agent, fd = self._hand(pid, file.fileno())
        new = agent.map(0, old.size, old.protection, _SHARED if old.shared else _PRIVATE, fd, old.offset)
        for word in _ADVICE.keys() & flags:
            agent.call("madvise", new, old.size, _ADVICE[word])
        if old.key:
            agent.call("pkey_mprotect", new, old.size, old.protection, old.key)
        self._mappings.append((agent, new, old))

    def add_descriptor(self, pid: int, fd: int, path: str) -> None:
        info = procfs.fdinfo(pid, fd)
        flags = int(info["flags"], 8)
        ours = next((new for one, its, new in self._opened if not kcmp.order_of_files(pid, fd, one, its)), -1)
        if ours < 0:  # with O_DIRECT a write() reaches the pager before it has changed a page
            ours = os.open(path, flags & _KEPT_FLAGS | os.O_DIRECT * regions.is_paged(path) | os.O_CLOEXEC)
            self._opened.append((pid, fd, ours))
            if position := int(info["pos"]):
                os.lseek(ours, position, os.SEEK_SET)
        self._descriptors.append((*self._hand(pid, ours), fd, flags))

    def copy_private_pages(self) -> None:
        for agent, new, old in self._mappings:
            for start, end in MappedRange(agent.pid, old.start, old.size, 0, old.shared).own_pages(old.size):
                pod_processes.poke(
                    agent.pid, new + start, pod_processes.peek(agent.pid, old.start + start, end - start)
                )

    def commit(self) -> None:
        try:
            for agent, new, old in self._mappings:
                agent.replace_mapping(new, old.size, old.start)
                if "lo" in old.flags.split():
                    agent.call("mlock2", old.start, old.size, 1)
            for agent, new, fd, flags in self._descriptors:
                agent.replace(new, fd, flags)
        except (OSError, SeizeError) as error:
            raise HalfDone(str(error)) from error

    def close(self) -> None:
        self._passer.close()
        for _, _, ours in self._opened:
            os.close(ours)
