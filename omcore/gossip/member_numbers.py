"""The sorted list of member numbers that board and failure detector share."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable


class MemberNumbers:
    """The numbers of all members including this node, ascending; `slots` maps each to its index.

    Never changed once made, so that all who need it share one (in the simulator: ten thousand nodes).
    """

    __slots__ = ("numbers", "slots")

    def __init__(self, numbers: Iterable[int]) -> None:
        self.numbers: tuple[int, ...] = tuple(sorted(set(numbers)))
        self.slots: dict[int, int] = {number: slot for slot, number in enumerate(self.numbers)}

    def __len__(self) -> int:
        return len(self.numbers)

    def __contains__(self, number: int) -> bool:
        return number in self.slots

    def page(self, low: int, size: int) -> tuple[int, ...]:
        """Return up to `size` member numbers, starting at `low`."""
        first = bisect_left(self.numbers, low)
        return self.numbers[first : first + size]


def cast_with(me: int, numbers: Iterable[int] | MemberNumbers) -> MemberNumbers:
    """Return `numbers` plus `me` as `MemberNumbers`, reusing the argument if it already is that."""
    if isinstance(numbers, MemberNumbers) and me in numbers:
        return numbers
    return MemberNumbers((me, *(numbers.numbers if isinstance(numbers, MemberNumbers) else numbers)))
