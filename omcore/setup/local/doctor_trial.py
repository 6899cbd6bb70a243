"""The doctor's trial: a program is started in a pod, saved and restored, as in a move.  Nothing is left behind."""

from __future__ import annotations

import asyncio

from omcore.errors import OmError
from omcore.host.criu import Criu
from omcore.pods.control.trial import save_and_restore


def why_no_move(criu: Criu) -> str:
    """Return what keeps this user's programs from being saved and restored here; "" if one just was."""
    try:
        asyncio.run(save_and_restore(criu))
    except OmError as error:
        return error.text
    except OSError as error:
        return f"{error.strerror}: {error.filename}"
    return ""
