"""The Python of our version that every account of this machine finds, and that runs our compiled libraries."""

import os
import shutil
import sys

import pytest

_NAME = f"python{sys.version_info.major}.{sys.version_info.minor}"
COMMON_PYTHON = os.path.realpath(shutil.which(_NAME, path="/usr/local/bin:/usr/bin") or f"/usr/bin/{_NAME}")
NEEDS_COMMON_PYTHON = pytest.mark.skipif(
    not os.path.exists(COMMON_PYTHON), reason=f"no {_NAME} in /usr/bin or /usr/local/bin"
)
