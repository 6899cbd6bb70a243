"""Notices when a job reaches for what a reboot of its home has erased from /tmp.  It would take that for missing."""

from __future__ import annotations

from omcore.files.service import wire
from omcore.files.service.view.guests import Guests
from omcore.files.service.view.kernel import KernelRequest
from omcore.files.service.view.known_files import Nodes
from omcore.forwarding import fuse

_OF_TMP_ITSELF = (fuse.LOOKUP, fuse.GETATTR, fuse.STATX, fuse.ACCESS, fuse.STATFS, fuse.GETXATTR, fuse.LISTXATTR)


def note(erased: wire.Erased, guests: Guests) -> None:
    """Take in what a server says about its last reboot (`server/kept_tmp.py`)."""
    for guest in filter(None, map(guests.by_grant.get, erased.grants)):
        guest.erased = None if guest.erased is None or erased.names is None else guest.erased.union(erased.names)
        guests.any_erased = True


def is_met(call: KernelRequest, guests: Guests, nodes: Nodes) -> bool:
    """Lose a guest whose request is about such a file.  Ask just before the answer: it may have waited for home."""
    request = call.request
    if not guests.any_erased or (guest := guests.of(call.thread)) is None:
        return False
    path = nodes.of(call).path() + (request.body[:-1],) * (request.operation == fuse.LOOKUP)
    if path[:1] != (b"tmp",) or (not path[1:] and request.operation in _OF_TMP_ITSELF):
        return False
    if guest.erased is None:
        guest.lose("it uses /tmp, which a reboot of its home has erased")
    elif path[1:] and path[1] in guest.erased:
        guest.lose(f"it uses /tmp/{path[1].decode(errors='replace')}, which a reboot of its home has erased")
    return bool(guest.lost)
