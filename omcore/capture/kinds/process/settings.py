"""Carries CPU affinity, priorities and similar settings of threads, which CRIU leaves behind.

Only values that differ from the shim's are carried; the rest are this node's defaults.  A node that cannot apply a
setting remembers it, so that a later node can.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from omcore.capture import image_entries
from omcore.capture.criu_fields import Core
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.stored import RelayEntry
from omcore.capture.tracing.agent import Agent
from omcore.capture.tracing.holding import have_it_call
from omcore.host.linux import procfs, ptrace, syscalls
from omcore.host.linux.thread_settings import (
    CPUS,
    DUMP,
    FILES,
    IO,
    OOM,
    PERSONALITY,
    SCHEDULER,
    SLACK,
    Settings,
    look,
    scheduler,
    usual,
)

__all__ = ["CPUS", "IO", "OOM", "SCHEDULER", "Missing", "Settings", "give", "look", "of_tree", "usual"]

_PR_GET_TIMERSLACK = 30


ENTRY = RelayEntry("settings", dict[int, Settings])


class ThreadSettings(StateKind):
    """The settings of a tree's threads.  `CarriedState` reads them before `fix_images`, and applies them last."""

    def __init__(self) -> None:
        self.wanted: dict[int, Settings] = {}

    def fix_images(self, tree: ProcessTree) -> None:
        """Keep an ordinary user's CRIU from setting priorities too early."""
        if tree.rootless:
            hold_back_priorities(tree.images, self.wanted, tree.tasks)

    def save(self, tree: ProcessTree) -> None:
        """Add each thread's affinity, priorities and similar settings to relay.img."""
        ENTRY.write(tree.saved, self.wanted)

    def load(self, tree: ProcessTree) -> None:
        """Load each thread's affinity, priorities and similar settings from relay.img."""
        self.wanted = ENTRY.read(tree.saved)


def of_tree(pids: Iterable[int], usual: Settings) -> dict[int, Settings]:
    """Return the settings that differ from `usual`, for each thread of these processes."""
    found = {}
    for thread in (thread for pid in pids for thread in procfs.threads(pid)):
        own = {name: value for name, value in _look_closely(thread).items() if value != usual.get(name, value)}
        if own:
            found[thread] = own
    return found


def _look_closely(thread: int) -> Settings:
    """Read a thread's settings.  Without a capability /proc hides its timer slack, so one that we hold is asked."""
    found = look(thread)
    if SLACK not in found and procfs.status_or_empty(thread).get("TracerPid") == str(os.getpid()):
        try:
            with Agent(thread, thread) as agent:
                found[SLACK] = str(agent.call("prctl", _PR_GET_TIMERSLACK))
        except ptrace.SeizeError as error:
            raise ValueError(f"its timer slack cannot be read: {error}") from error
    return found


def hold_back_priorities(images: int, found: dict[int, Settings], tasks: Iterable[procfs.Stat]) -> None:
    """Remove main threads' priorities from the images, to be set after the restore; raises OSError or ValueError.

    CRIU sets the main thread's priority before it creates the other threads.  They would inherit a low priority, and
    only root could raise it again.
    """
    for task in tasks:
        if task.threads > 1 and SCHEDULER in found.get(task.pid, {}):
            with image_entries.editing(images, Core, task.pid) as (core,):
                core.thread.nice = core.thread.policy = core.thread.priority = None


class Missing:
    """Settings that this node could not apply, kept so that the next node can."""

    def __init__(self) -> None:
        self._wanted: dict[int, tuple[Settings, Settings]] = {}

    def note(self, thread: int, missing: Settings) -> None:
        """Remember the settings that a thread did not get, and the values it has instead."""
        if missing:
            now = look(thread)
            self._wanted[thread] = missing, {name: now.get(name, "") for name in missing}

    def add(self, found: dict[int, Settings]) -> None:
        """Add the remembered settings to `found`, except those that the program has changed since."""
        for thread, (wanted, instead) in self._wanted.items():
            now = look(thread)
            if again := {name: value for name, value in wanted.items() if now.get(name) == instead[name]}:
                found[thread] = found.get(thread, {}) | again


def give(thread: int, wanted: Settings) -> Settings:
    """Apply settings to a stopped thread; returns those that this node cannot give."""
    missing = {}
    for name, value in wanted.items():
        try:
            if not _given(thread, name, value):
                missing[name] = value
        except OSError, ptrace.SeizeError, ValueError, OverflowError:
            missing[name] = value
    return missing


def _given(thread: int, name: str, value: str) -> bool:
    if name == CPUS:
        here = os.sched_getaffinity(0)
        cpus = set(map(int, value.split(",")))
        os.sched_setaffinity(thread, cpus & here or here)
        return cpus <= here
    if name == IO:
        syscalls.set_io_priority(thread, int(value))
    elif name == PERSONALITY:
        have_it_call(thread, "personality", int(value, 16))
    elif name == SCHEDULER:
        policy, priority, nice = map(int, value.split())
        if scheduler(thread) != value:  # CRIU sets what it is allowed to, and fails silently
            os.sched_setscheduler(thread, policy, os.sched_param(priority))
            os.setpriority(os.PRIO_PROCESS, thread, nice)
    elif name in FILES:
        with open(f"/proc/{thread}/{FILES[name]}", "w", encoding="ascii") as file:
            file.write(f"0x{value}" if name == DUMP else value)
    return True
