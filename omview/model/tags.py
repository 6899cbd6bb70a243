"""The tagged items of a list, on which bulk commands act.  Pure."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence


class Tags[Key, Thing](dict[Key, Thing]):
    """The tagged items by key.  `last` was tagged last; a range begins there."""

    last: Key | None = None

    def turn(self, some: Mapping[Key, Thing], last: Key) -> None:
        """Tag these items, or untag them if all are tagged."""
        if self.keys() >= some.keys():
            for key in some:
                del self[key]
        else:
            self.update(some)
        self.last = last

    def turn_all(self, shown: Mapping[Key, Thing]) -> None:
        """Tag all visible items; if all are tagged, remove every tag, also of hidden items."""
        if self.keys() >= shown.keys():
            self.clear()
        else:
            self.update(shown)

    def up_to(self, order: Sequence[Key], here: int) -> Sequence[Key]:
        """Return the keys between the one tagged last and the one at `here`."""
        start = next((place for place, key in enumerate(order) if key == self.last), here)
        return order[min(start, here) : max(start, here) + 1]

    def renew(self, now: Mapping[Key, Thing], known: Container[Key]) -> None:
        """Update the tagged items, and forget those that no longer exist."""
        for key in list(self):
            if key not in known:
                del self[key]
            elif key in now:
                self[key] = now[key]
