"""What the offline wheel contains besides omview: CRIU, and the Python libraries.  Other installations lack it.

The libraries have a directory of their own, so that pip neither overwrites others with them nor counts on them.
"""

from __future__ import annotations

import os
import sys

NAME = "omview_bundled"
_PACKAGES = os.path.abspath(f"{__file__}/../../..")
FOLDER = f"{_PACKAGES}/{NAME}"


def add_libraries() -> None:
    """Let Python find the libraries, just before the packages beside omview."""
    libraries = f"{FOLDER}/libraries"
    if _PACKAGES in sys.path and libraries not in sys.path and os.path.isdir(libraries):
        sys.path.insert(sys.path.index(_PACKAGES), libraries)
