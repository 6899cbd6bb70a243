"""The sentences by which releases up to e597673c said what a field says now.

Their nodes, shims and stored records lack those fields.  Each function here supplies one, where such a message or
record is decoded.  These sentences never change, however today's messages are worded.

Older nodes still decide by them, so today's messages must fit them as long as those nodes can be members.
"""

from __future__ import annotations

from omcore.errors import MAY_HAVE_STARTED, NEEDS_CRIU, TRANSIENT


def is_transient(hint: str) -> bool:
    """Return whether a hint says that another try may succeed.  A node's name may come first."""
    return hint.endswith("Try again in a moment.")


def error_code(text: str, hint: str) -> str:
    """Return `OmError.code`."""
    if is_transient(hint):
        return TRANSIENT
    if "CRIU" in text and "doctor --fix" in text + hint:
        return NEEDS_CRIU
    return MAY_HAVE_STARTED if text == "That job cannot be started twice." else ""


def criu_was_late(text: str) -> bool:
    """Return whether a shim says that it has killed CRIU at its deadline."""
    return "took longer" in text
