"""The engine of omview: gossip, migration, jobs; knows nothing of the terminal app.

The packages are layers, and each imports only those below it.  Whatever decides is a pure core, which takes its inputs
and the time and returns data, so that tests and the simulator can run it in virtual time.  The code with I/O only
carries out what a core has returned.  What cannot be proven safe is refused, because a warning does not mend a wrong
result.
"""

try:
    from omcore._version import BUILD as _BUILD
except ImportError:  # a source tree that was never built
    _BUILD = "unknown"

__version__ = "0.4.0.dev"
FULL_VERSION = f"{__version__}+{_BUILD}"
"""What engines and front ends tell each other: it differs between two builds whose code differs."""

__all__ = ["FULL_VERSION", "__version__"]

__import__("omcore.common.missing_calls", fromlist=["add"]).add()
__import__("omcore.common.bundled", fromlist=["add_libraries"]).add_libraries()
