"""The engine of omview: gossip, migration, jobs; knows nothing of the terminal app."""

import os

try:
    from omcore._version import __version__
except ImportError:  # a source tree that was never built
    __version__ = "0+unknown"

__all__ = ["__version__"]

if not (hasattr(os, "pidfd_open") and hasattr(os, "memfd_create")):
    __import__("omcore.common.missing_calls", fromlist=["add"]).add()
