"""The machine code that omview puts into a job's processes, and its C sources.  There is no other C in omview.

    deputy-MACHINE     stands in for a part or an adopted program; `deputy.c` includes the other sources and `bare.h`
    wrappers-x86_64    sends a worker's calls on semaphores to its server; `wrappers.c`
    clocks-x86_64      lets a restored process's CPU clocks continue; `clocks.c`

C is used only where Python cannot run, which is inside a job: omview's Python may not be visible there.  Speed alone is
no reason for it.  The binaries are committed rather than built at installation, because users install from a clone and
may have no compiler.  `make deputy` builds them, and CI checks that they are what the sources compile to.

They reach a job as bytes.  So no deputy or job depends on these files, and an update may replace or move them.
"""

from __future__ import annotations

import os


def _read(name: str) -> bytes:
    with open(os.path.join(os.path.dirname(__file__), name), "rb") as file:
        return file.read()


def deputy() -> bytes:
    """Return the deputy's executable for this machine; raises OSError."""
    return _read(f"deputy-{os.uname().machine}")


def wrappers() -> bytes:
    """Return the page of code that replaces the C library's sem_*() on x86-64; raises OSError."""
    return _read("wrappers-x86_64")


def clocks() -> bytes:
    """Return the page of code that reads CPU clocks on x86-64; raises OSError."""
    return _read("clocks-x86_64")
