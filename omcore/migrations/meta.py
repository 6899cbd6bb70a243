"""The metadata of a job at its home.

Up to 0.2.0, `cancelled` stayed when a job outlived the signal, and its status decided whether that signal had ended it.
Up to 0.3.0, `files` could be "ship".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

_SOON_S = 300.0


def upgrade(data: bytes, own_status: Callable[[], int]) -> bytes:
    """Return a stored `Meta` in today's form.  A damaged one is returned as it is, for its reader to refuse.

    `own_status` gives the status of the ended job, or 0 if it was lost or its end has a cause.
    """
    try:
        meta = msgspec.json.decode(data, type=dict[str, Any])
        if meta.get("files") == "ship":
            meta["files"] = "home"
            data = msgspec.json.encode(meta)
        if "lost_part" in meta or not (meta.get("cancelled") and meta.get("ended")):
            return data
        (signum, at), status = meta["cancelled"], own_status()
        if status and (status in (-signum, 128 + signum) or meta["ended"] - at < _SOON_S):
            return data
    except ValueError, TypeError, RecursionError, msgspec.DecodeError:
        return data
    return msgspec.json.encode(meta | {"cancelled": None})
