"""The steps that every kind of carried state goes through.  `state.py` lists the kinds."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any

import msgspec

from omcore.capture.clocks import Clock
from omcore.capture.pod_processes import Task
from omcore.capture.stored import RelayEntry, Unsigned
from omcore.capture.transaction import Transaction


class BadMoment(ValueError):
    """The tree was stopped at a bad moment; another try will probably save it."""


class Changed(BadMoment):
    """The tree changed while it was being stopped, so what was read of it before does not hold."""


class WholeJob(msgspec.Struct, frozen=True):
    """What the kinds that only a whole job can have must know of its pod.

    `tcp`: what becomes of connections.  `terminal`: CRIU's name of the job's own.  `tap`: it uses home's network.
    """

    tcp: str = ""
    terminal: str = ""
    tap: bool = False


class ProcessTree:
    """The process tree, as passed to each method of a `StateKind`.  `tasks` is empty in the steps without processes."""

    images: int  # the directory: from `prepare_images` to `save`, and from `before_restore` to `give`
    saved: dict[str, Any]  # the entries of relay.img: in `save`, and from `before_restore` to `give`
    running: bool  # in `prepare_images`: CRIU will stop the tree
    until_saved: ExitStack  # in `save`
    until_restored: Transaction  # in `before_restore`: what is undone as soon as CRIU has ended
    hold: Callable[[list[int]], int]  # in `before_restore`: starts a process that keeps descriptors open until then
    clock: Clock  # in `save`, `load` and `before_resume`
    last_copy: bool  # in `before_restore`: to refuse the restore would lose the job

    def __init__(self, root: int, rootless: bool, tasks: Sequence[Task] = (), **known: Any) -> None:
        self.root, self.rootless = root, rootless
        self.tasks = list(tasks)
        self.living = [task.pid for task in tasks if not task.ended]
        vars(self).update(known)


class StateKind:
    """Hooks that carry one kind of process state, such as timers, through a dump or restore.  All default to no-ops."""

    @property
    def name(self) -> str:
        """What messages call this state."""
        return type(self).__module__.rpartition(".")[2].replace("_", " ")

    def has(self, step: Callable[[StateKind, ProcessTree], None]) -> bool:
        """Return whether this kind does anything at a step."""
        action = getattr(self, step.__name__)
        return getattr(action, "__func__", action) is not step

    def look_while_running(self, tree: ProcessTree) -> None:
        """Record how the tree is before the freeze, for a comparison."""

    def collect(self, tree: ProcessTree) -> None:
        """Record what SIGSTOP or CRIU would hide or change.  Unless the tree is held, `collect_again` follows."""

    def collect_again(self, tree: ProcessTree) -> None:
        """Correct what `collect` has read of a running tree, now that CRIU has stopped it; may raise `Changed`."""
        self.collect(tree)

    def prepare_images(self, tree: ProcessTree) -> None:
        """Prepare the processes and the image directory, just before CRIU dumps."""

    def look_at_original(self, tree: ProcessTree) -> None:
        """Record what the dump may change in the stopped tree."""

    def take_out(self, tree: ProcessTree) -> None:
        """Remove or silence what CRIU cannot save of the stopped tree."""

    def fix_images(self, tree: ProcessTree) -> None:
        """Correct the images that CRIU has written."""

    def save(self, tree: ProcessTree) -> None:
        """After the dump, add this kind's state to `tree.saved`, which is written to relay.img."""

    def roll_back(self, tree: ProcessTree) -> None:
        """Undo the changes to the original.  Any earlier step, and this one, may have failed or not have run."""

    def before_restore(self, tree: ProcessTree) -> None:
        """Prepare the images and the destination for CRIU."""

    def load(self, tree: ProcessTree) -> None:
        """Read and check entries of `tree.saved`."""

    def give(self, tree: ProcessTree) -> None:
        """Give the state to the restored, stopped copy."""

    def before_resume(self, tree: ProcessTree) -> None:
        """Apply the state that must be set immediately before the restored copy runs, such as timers."""

    def drop_copy(self, tree: ProcessTree) -> None:
        """Undo `before_restore`, after the copy has been killed."""


class SingleAction(StateKind):
    """A stateless `StateKind` that calls `action` at one step of a dump or restore, such as `StateKind.fix_images`."""

    def __init__(self, step: Callable[[StateKind, ProcessTree], None], action: Callable[[ProcessTree], None]) -> None:
        setattr(self, step.__name__, action)


class ValueKind[T](StateKind):
    """A kind that is one entry of relay.img: `look` reads it from the original, and `give` applies it to the copy."""

    def __init__(self, entry: RelayEntry[T], look: Callable[[ProcessTree], T], give: Callable[[T], None]) -> None:
        self._entry, self._look, self._give = entry, look, give
        self._value: T | None = None

    @property
    def name(self) -> str:
        """What messages call this state."""
        return self._entry.key.replace("_", " ")

    def save(self, tree: ProcessTree) -> None:
        """Read the state of the stopped original."""
        self._entry.write(tree.saved, self._look(tree))

    def load(self, tree: ProcessTree) -> None:
        """Load this state's value from relay.img."""
        self._value = self._entry.read(tree.saved)

    def give(self, tree: ProcessTree) -> None:
        """Apply the loaded value to the restored, stopped copy."""
        if self._value is not None:
            self._give(self._value)


class UndoneValueKind[T](ValueKind[T]):
    """A `ValueKind` for state that a dump changes in the original: it is read early, and reapplied after a rollback."""

    def look_at_original(self, tree: ProcessTree) -> None:
        """Read this entry's value from the stopped original, before the dump changes it."""
        self._value = self._look(tree)

    def save(self, tree: ProcessTree) -> None:
        """Add the value that was read from the unchanged original to relay.img."""
        assert self._value is not None
        self._entry.write(tree.saved, self._value)

    roll_back = ValueKind.give


class Pids(StateKind):
    """Carries a list of PIDs, selected by `find` before the tree is stopped, to the code that resumes the tree.

    `find_again` selects them once CRIU has stopped it; None if that cannot be done.
    """

    def __init__(
        self,
        key: str,
        find: Callable[[ProcessTree], list[int]],
        find_again: Callable[[ProcessTree], list[int]] | None = None,
    ) -> None:
        self._entry = RelayEntry(key, list[tuple[Unsigned]])
        self._find, self._find_again = find, find_again
        self.pids: list[int] = []

    def collect(self, tree: ProcessTree) -> None:
        """Select the PIDs to carry, by calling `find` on the tree."""
        self.pids = self._find(tree)

    def collect_again(self, tree: ProcessTree) -> None:
        """Select the PIDs again, if that can be done."""
        if self._find_again:
            self.pids = self._find_again(tree)

    def save(self, tree: ProcessTree) -> None:
        """Add the selected PIDs to relay.img."""
        self._entry.write(tree.saved, [(pid,) for pid in self.pids])

    def load(self, tree: ProcessTree) -> None:
        """Load the selected PIDs from relay.img."""
        self.pids = [pid for (pid,) in self._entry.read(tree.saved)]
