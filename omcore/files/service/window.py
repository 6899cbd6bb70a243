"""How much a view may have under way.  Both ends count alike, so that a mount that hangs does not stop the others."""

from __future__ import annotations

from omcore.files.service import wire

WINDOW = 48 << 20
"""The `cost` of the unanswered requests about one volume.  The server takes several windows, so a few may hang."""


def cost(call: wire.Call) -> int:
    """Return about how much memory a request and its answer may take."""
    if isinstance(call, wire.Read):
        return call.size + 1024
    if isinstance(call, wire.Write):
        return 2 * len(call.data) + 1024
    if isinstance(call, wire.Fetch):
        return wire.MOST_FETCHED
    return wire.BLOCK if isinstance(call, wire.List | wire.Scan | wire.SetAttribute) else 1 << 12
