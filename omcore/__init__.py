"""The engine of omview: gossip, migration, jobs; knows nothing of the terminal app."""

try:
    from omcore._version import __version__
except ImportError:  # a source tree that was never built
    __version__ = "0+unknown"

__all__ = ["__version__"]

__import__("omcore.common.missing_calls", fromlist=["add"]).add()
__import__("omcore.common.bundled", fromlist=["add_libraries"]).add_libraries()
