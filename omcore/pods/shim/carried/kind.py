"""The steps that every kind of carried state goes through.  `state.py` lists the kinds."""

from __future__ import annotations

from omcore.pods.shim import criu_images

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

    from omcore.pods.shim.carried.clocks import Clock
    from omcore.pods.shim.processes import Task


class Tree:
    """The process tree, as passed to each method of a `Kind`.  `tasks` is empty in the steps after `save`."""

    images: int  # the directory: in `prepare_images`, `fix_images`, `save` and `before_restore`
    saved: dict[str, Any]  # the entries of relay.img: in `save`, `before_restore` and `load`
    clock: Clock  # in `save`, `load` and `before_resume`
    last_copy: bool  # in `before_restore`: to refuse the restore would lose the job

    def __init__(self, root: int, rootless: bool, frozen: bool, tasks: Sequence[Task] = (), **known: Any) -> None:
        self.root, self.rootless, self.frozen = root, rootless, frozen
        self.tasks = list(tasks)
        self.pids = [task.pid for task in tasks]
        self.living = [task.pid for task in tasks if not task.ended]
        vars(self).update(known)

    def rows(self, key: str, length: int) -> list[list[int]]:
        """Return an entry of relay.img as rows of `length` numbers, or [] if it is absent; raises ValueError."""
        return criu_images.rows(self.saved.get(key, []), length)


class Kind:
    """Hooks that carry one kind of process state, such as timers, through a dump or restore.  All default to no-ops."""

    def collect(self, tree: Tree) -> None:
        """Record what a stop would hide or change; the tree may still be running."""

    def prepare_images(self, tree: Tree) -> None:
        """Prepare the processes and the image directory, just before CRIU dumps."""

    def look_at_original(self, tree: Tree) -> None:
        """Record what the dump may change in the stopped tree."""

    def fix_images(self, tree: Tree) -> None:
        """Correct the images that CRIU has written."""

    def save(self, tree: Tree) -> None:
        """After the dump, add this kind's state to `tree.saved`, which is written to relay.img."""

    def roll_back(self, tree: Tree) -> None:
        """Undo the changes to the original.  Any earlier step may have failed, or may not have run."""

    def before_restore(self, tree: Tree) -> None:
        """Prepare the images and the destination for CRIU."""

    def load(self, tree: Tree) -> None:
        """Read and check entries of `tree.saved`; an older engine writes fewer."""

    def give(self, tree: Tree) -> None:
        """Give the state to the restored, stopped copy."""

    def before_resume(self, tree: Tree) -> None:
        """Apply the state that must be set immediately before the restored copy runs, such as timers."""

    def drop_copy(self, tree: Tree) -> None:
        """Undo `before_restore`, after the copy has been killed."""


class Step(Kind):
    """A stateless `Kind` that calls `action` at one step of a dump or restore, such as `Kind.fix_images`."""

    def __init__(self, step: Callable[[Kind, Tree], None], action: Callable[[Tree], None]) -> None:
        setattr(self, step.__name__, action)


class Entry(Kind):
    """A kind that is one entry of relay.img: `look` reads it from the original, and `give` applies it to the copy.

    With a `length` the entry must be rows of this many numbers; otherwise `give` checks it.  An absent entry is [].
    """

    def __init__(self, key: str, look: Callable[[Tree], Any], give: Callable[[Any], None], length: int = 0) -> None:
        self._key, self._look, self._give, self._length = key, look, give, length
        self._value: Any = []

    def save(self, tree: Tree) -> None:
        """Read the state of the stopped original."""
        tree.saved[self._key] = self._look(tree)

    def load(self, tree: Tree) -> None:
        """Load this state's value from relay.img."""
        self._value = tree.rows(self._key, self._length) if self._length else tree.saved.get(self._key, [])

    def give(self, tree: Tree) -> None:
        """Apply the loaded value to the restored, stopped copy."""
        self._give(self._value)


class UndoneEntry(Entry):
    """An `Entry` for state that a dump changes in the original: it is read early, and reapplied after a rollback."""

    def look_at_original(self, tree: Tree) -> None:
        """Read this entry's value from the stopped original, before the dump changes it."""
        self._value = self._look(tree)

    def save(self, tree: Tree) -> None:
        """Add the value that was read from the unchanged original to relay.img."""
        tree.saved[self._key] = self._value

    roll_back = Entry.give


class Pids(Kind):
    """Carries a list of PIDs, selected by `find` before the tree is stopped, to the code that resumes the tree."""

    def __init__(self, key: str, find: Callable[[Tree], list[int]]) -> None:
        self._key, self._find = key, find
        self.pids: list[int] = []

    def collect(self, tree: Tree) -> None:
        """Select the PIDs to carry, by calling `find` on the tree."""
        self.pids = self._find(tree)

    def save(self, tree: Tree) -> None:
        """Add the selected PIDs to relay.img."""
        tree.saved[self._key] = [[pid] for pid in self.pids]

    def load(self, tree: Tree) -> None:
        """Load the selected PIDs from relay.img."""
        self.pids = [pid for (pid,) in tree.rows(self._key, 1)]
