"""The undo list of a dump or a restore.  Whatever changes the job first registers how that is undone."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from omcore.capture import failures

Repair = tuple[str, Callable[[], object]]
"""What is lost if the action fails, such as "its unread input", and the action."""

_TRIES = 2  # descriptors or memory may have been short for a moment


class Transaction:
    """Undoes what was begun, last first.  As a context manager it does so on any exception.

    An undo must cope with a change that was made in part or not at all, and with being called again after it has
    failed.  `tell` passes a sentence on to the job's user.
    """

    def __init__(self, tell: Callable[[str], None] = failures.log) -> None:
        self._tell = tell
        self._undos: list[Repair] = []

    def __enter__(self) -> Transaction:
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is not None:
            for loss in self.roll_back():
                error.add_note(loss)

    def on_rollback(self, what: str, undo: Callable[[], object]) -> None:
        """Register how the next change is undone.  `what` names what is lost if that fails."""
        self._undos.append((what, undo))

    def commit(self) -> None:
        """Keep the changes."""
        self._undos = []

    def roll_back(self) -> list[str]:
        """Undo all changes, and return what could not be undone.  Raises nothing."""
        undos, self._undos = self._undos, []
        return repair(reversed(undos), self._tell)


def repair(repairs: Iterable[Repair], tell: Callable[[str], None]) -> list[str]:
    """Make every repair, whichever of them fail.  Tell the user of those, and return what they may have lost."""
    losses = []
    for what, action in repairs:
        if error := _failure_of(action):
            losses.append(f"{what} may not be as before ({error})")
    for loss in losses:
        try:
            tell(f"the job was frozen, and {loss}. Check its results. {failures.where_to_look()}")
        except Exception as error:
            failures.report(error)
    return losses


def _failure_of(action: Callable[[], object]) -> str:
    """Return the first error of an action, or "".  It counts even if the next try passes, which may find no work."""
    first = ""
    for _ in range(_TRIES):
        try:
            action()
            break
        except Exception as error:
            failures.report(error)
            first = first or failures.summary(error)
    return first
