"""Reports free memory by block size."""

from __future__ import annotations

import os

BUDDIES = "/proc/buddyinfo"
_HUGE_ORDER = 9  # 2 MiB


def small_and_huge(buddies: str = BUDDIES) -> tuple[int, int]:
    """Return the free bytes in blocks below 2 MiB and in larger blocks; zeros if unknown."""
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
    """Return the free bytes available for transparent huge pages right now; 0 if those are disabled."""
    try:
        with open("/sys/kernel/mm/transparent_hugepage/enabled", encoding="utf-8") as file:
            return 0 if "[never]" in file.read() else small_and_huge()[1]
    except OSError:
        return 0
