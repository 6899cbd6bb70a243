"""What the offline wheel contains besides omview: CRIU, and the Python libraries.  Other installations lack it.

The libraries have a directory of their own, so that pip neither overwrites others with them nor counts on them.
"""

from __future__ import annotations

import os
import sys

NAME = "omview_bundled"
PYTHON = "3.15"
"""The version for which it has libraries, and the name of their directory."""
ONLY_LATER = f'; python_version > "{PYTHON}"'
"""Ends each requirement of the offline wheel: pip fetches libraries only for a Python for which it has none."""
_PACKAGES = os.path.abspath(f"{__file__}/../../..")
FOLDER = f"{_PACKAGES}/{NAME}"


def libraries(python: str) -> list[str]:
    """Return the directories with the libraries for a version of Python; none if they did not come with omview."""
    return [f"{FOLDER}/{python}"] if os.path.isdir(f"{FOLDER}/{python}") else []


def add_libraries() -> None:
    """Let this Python find its libraries, just before the packages beside omview."""
    if places := libraries(f"{sys.version_info[0]}.{sys.version_info[1]}"):
        at = sys.path.index(_PACKAGES) if _PACKAGES in sys.path else len(sys.path)
        sys.path[at:at] = places
