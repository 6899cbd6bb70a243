"""The version of the running kernel, and what stands in for the features that older kernels lack.

Distributions backport features, so what an old number leads to must also work on a newer kernel.
"""

from __future__ import annotations

import os


def version_of(release: str) -> tuple[int, ...]:
    """Return the first two numbers of a release such as "6.1.0-50-amd64"."""
    return tuple(map(int, "".join(one if one.isdecimal() else " " for one in release).split()[:2]))


VERSION = version_of(os.uname().release)
