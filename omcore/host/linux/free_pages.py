"""Free memory by the size of its pieces."""

from __future__ import annotations

import os

BUDDIES = "/proc/buddyinfo"
_HUGE_ORDER = 9  # 2 MiB


def small_and_huge(buddies: str = BUDDIES) -> tuple[int, int]:
    """Free bytes in pieces below 2 MiB, and in larger ones; zeros if that is unknown."""
    found = [0, 0]
    try:
        with open(buddies, encoding="utf-8") as file:
            for line in file:
                for order, count in enumerate(line.split()[4:]):
                    found[order >= _HUGE_ORDER] += int(count) * os.sysconf("SC_PAGE_SIZE") << order
    except OSError:
        return 0, 0
    return found[0], found[1]


def for_huge_pages() -> int:
    """Free bytes that could become transparent huge pages at once; 0 where those are switched off."""
    try:
        with open("/sys/kernel/mm/transparent_hugepage/enabled", encoding="utf-8") as file:
            return 0 if "[never]" in file.read() else small_and_huge()[1]
    except OSError:
        return 0
