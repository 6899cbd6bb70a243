"""Messages of the failure detector, and their bytes.

    b"M"  type  incarnation:u32 (of the sender)  body  records...

A record (13 bytes) is one claim: status, number, incarnation, and who made it.  Any message can carry
records.  Those of a DIGEST or PAGE are rows of the sender's member table, for the node numbers `a` to `b`.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct, iter_unpack

import msgspec

from omcore.errors import RemoteProtocolError

KIND = 0x4D
RECORD_LIMIT = 256  # per message: 3.3 kB
INCARNATION_LIMIT = 0xFFFF0000  # what is beyond could not be refuted any more

_HEAD = Struct("<BBI")
_RECORD = Struct("<BIII")


class ProbeKind(IntEnum):
    """Failure detector message types; the comments give the meaning of the fields `a` and `b`."""

    PING = 1  # a: sequence number, to be given back
    ACK = 2  # a: the ping's sequence number
    ASK = 3  # a: sequence number for the answer, b: whom to ping for me
    NACK = 4  # a: the ask's sequence number: no answer so far, but I am here
    NEWS = 5  # piggybacked records only
    DIGEST = 6  # a..b: a page; answer with what you know better
    PAGE = 7  # a..b: an answer to DIGEST or PULL; no answer to this
    PULL = 8  # a: from which number on I want a page


class Status(IntEnum):
    """A node's reported liveness.  Of two reports with the same incarnation number, the greater status wins."""

    ALIVE = 1
    SUSPECT = 2
    DEAD = 3
    LEFT = 4


_BODIES = {
    ProbeKind.PING: Struct("<I"),
    ProbeKind.ACK: Struct("<I"),
    ProbeKind.ASK: Struct("<II"),
    ProbeKind.NACK: Struct("<I"),
    ProbeKind.NEWS: Struct("<"),
    ProbeKind.DIGEST: Struct("<II"),
    ProbeKind.PAGE: Struct("<II"),
    ProbeKind.PULL: Struct("<I"),
}


class LivenessReport(msgspec.Struct, frozen=True):
    """A report that a node is alive, suspected, dead or gone.  The reporter, `by`, matters only for suspicions."""

    status: Status
    number: int
    incarnation: int
    by: int


class Message(msgspec.Struct, frozen=True):
    """One message of the failure detector."""

    kind: ProbeKind
    incarnation: int
    a: int = 0
    b: int = 0
    records: tuple[LivenessReport, ...] = ()


def pack(message: Message) -> bytes:
    """Encode a message."""
    body = _BODIES[message.kind]
    fields = (message.a, message.b)[: body.size // 4]
    records = [_RECORD.pack(r.status, r.number, r.incarnation, r.by) for r in message.records]
    return b"".join((_HEAD.pack(KIND, message.kind, message.incarnation), body.pack(*fields), *records))


def unpack(data: bytes) -> Message:
    """Decode a message; bytes that are not exactly one valid message raise RemoteProtocolError."""
    if len(data) < _HEAD.size:
        raise RemoteProtocolError(f"members: {len(data)} bytes")
    magic, type_, incarnation = _HEAD.unpack_from(data)
    if magic != KIND or type_ not in ProbeKind._value2member_map_ or incarnation >= INCARNATION_LIMIT:
        raise RemoteProtocolError(f"members: kind={magic} type={type_} {incarnation=}")
    kind = ProbeKind(type_)
    body = _BODIES[kind]
    end = _HEAD.size + body.size
    count, odd = divmod(len(data) - end, _RECORD.size)
    if count < 0 or odd or count > RECORD_LIMIT:
        raise RemoteProtocolError(f"members: {kind.name} of {len(data)} bytes")
    fields = (*body.unpack_from(data, _HEAD.size), 0, 0)
    records = tuple(_record(*values) for values in iter_unpack(_RECORD.format, data[end:]))
    if kind in (ProbeKind.DIGEST, ProbeKind.PAGE) and not all(fields[0] <= r.number <= fields[1] for r in records):
        raise RemoteProtocolError("members: a record outside its page")
    return Message(kind, incarnation, fields[0], fields[1], records)


def _record(status: int, number: int, incarnation: int, by: int) -> LivenessReport:
    if status not in Status._value2member_map_ or incarnation >= INCARNATION_LIMIT:
        raise RemoteProtocolError(f"members: claim {status=} {incarnation=}")
    return LivenessReport(Status(status), number, incarnation, by)
