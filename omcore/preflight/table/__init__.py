"""The preflight table: what a process can hold, and what a move does with it.  Anything unlisted is refused.

Preflight lists what a job holds as keys.  A key is either the kernel's word with its kind before it ("fd eventfd",
"vm lo"), or the name of a situation that takes more than a word to recognise ("stray").  `make docs` writes
docs/reference/what-is-carried.md from the rows.

A list of known obstacles would let every new feature of the kernel pass unnoticed.  So the table lists what is known to
be carried as well, and the manual is made from it rather than written beside it.
"""

from __future__ import annotations

from omcore.common.text import clean
from omcore.preflight.table import descriptors, memory, processes, sockets
from omcore.preflight.table.row import UNKNOWN, Fate, Row, unknown

__all__ = ["GROUPS", "ROWS", "UNKNOWN", "Fate", "Row", "row_of"]

GROUPS = {
    "process": processes.ROWS,
    "descriptor": descriptors.ROWS,
    "memory": memory.ROWS,
    "socket": sockets.ROWS,
}
ROWS = tuple(row for rows in GROUPS.values() for row in rows)
"""All rows of the preflight table, in the order in which reasons are reported."""

_BY_KEY = {key: row for row in ROWS for key in row.keys}
_KINDS = {
    "fd": "a descriptor of the kind {}",
    "open": "a file opened with the flag {}",
    "lock": "a file lock of the kind {}",
    "map": "the special mapping {}",
    "vm": "memory with the flag {} (VmFlags)",
    "socket": "a socket of the kind {}",
    "tcp": "a TCP socket in the state {}",
    "ulp": "a TCP socket with the upper layer {}",
    "clock": "a timer on the clock {}",
    "policy": "the scheduling policy {}",
    "ns": "a namespace of the kind {}",
    "status": "a setting of its own for {} (/proc/PID/status)",
}


def row_of(key: str) -> Row:
    """Return the row of a key; for a key without one, a row that refuses it by name."""
    if key in _BY_KEY:
        return _BY_KEY[key]
    kind, _, word = key.partition(" ")
    word = clean(word, 60)
    return unknown((key,), _KINDS[kind].format(word) if kind in _KINDS else clean(key, 60))
