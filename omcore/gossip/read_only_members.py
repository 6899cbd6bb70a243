"""Filters gossip from read-only members, which may only report their own load and ask questions.

What it says about other nodes is dropped, so it cannot accuse, invent or spread anything.
"""

from __future__ import annotations

from omcore.errors import RemoteProtocolError
from omcore.gossip import codec, messages
from omcore.gossip.messages import LivenessReport, Message, ProbeKind, Status

_TALKS = (ProbeKind.PING, ProbeKind.ACK, ProbeKind.NACK, ProbeKind.NEWS)
_ASKS = (ProbeKind.DIGEST, ProbeKind.PULL)


def filter_read_only(data: bytes, sender: int) -> bytes | None:
    """Return the permitted part of a read-only member's message, or None.  Raises RemoteProtocolError if malformed."""
    if data[:1] == bytes((codec.KIND,)):
        return _own_entry(data, sender)
    if data[:1] != bytes((messages.KIND,)):
        raise RemoteProtocolError(f"gossip: unknown kind {data[:1]!r}")
    message = messages.unpack(data)
    if message.kind in _TALKS:
        own = tuple(record for record in message.records if _of_itself(record, sender))
        return messages.pack(Message(message.kind, message.incarnation, message.a, message.b, own))
    if message.kind in _ASKS:
        return messages.pack(Message(message.kind, message.incarnation, message.a, message.b))
    return None


def _of_itself(record: LivenessReport, sender: int) -> bool:
    return record.number == sender and record.status in (Status.ALIVE, Status.LEFT)


def _own_entry(data: bytes, sender: int) -> bytes:
    window = codec.unpack_message(data, sender)
    if window is None:
        return data
    own = (window.ages_ms[:1], window.numbers[:1], window.serials[:1], [next(codec.split_figures(window))])
    return codec.pack_window(*own, 0, window.own_urgent)
