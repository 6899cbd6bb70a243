"""The roster head: a summary that a keyholder signs every minute, so that a node hiding a removal cannot forge it.

127 bytes, big endian: `OMVHEAD1 | cluster 16 | epoch u16 | flags u8 | max serial u64 | count u32 | digest 16 |
time u64 | signature 64`; the Ed25519 signature covers the first 63.
"""

from __future__ import annotations

import struct

import msgspec

from omcore.errors import NotTrusted, RemoteProtocolError
from omcore.keys.keys import ClusterKey, signed_by

HEAD_BYTES = 127
CLOSED = 1  # flag: the previous cluster key is no longer valid
_MAGIC = b"OMVHEAD1"
_BODY = struct.Struct(">8s16sHBQI16sQ")


class Head(msgspec.Struct, frozen=True):
    """A keyholder's summary of the roster; `time` is its wall clock in whole seconds."""

    cluster: bytes
    epoch: int
    closed: bool
    serial: int
    count: int
    digest: bytes
    time: int
    raw: bytes = b""


def sign_head(key: ClusterKey, head: Head) -> Head:
    """Return a copy of a roster summary, signed with the cluster key."""
    flags = CLOSED if head.closed else 0
    body = _BODY.pack(_MAGIC, head.cluster, head.epoch, flags, head.serial, head.count, head.digest, head.time)
    return parse_head(body + key.sign(body))


def parse_head(raw: bytes) -> Head:
    """Parse a keyholder's signed summary of the roster, without verifying it.  Raises RemoteProtocolError."""
    if len(raw) != HEAD_BYTES:
        raise RemoteProtocolError(f"a roster head has {HEAD_BYTES} bytes, not {len(raw)}")
    magic, cluster, epoch, flags, serial, count, digest, time = _BODY.unpack_from(raw)
    if magic != _MAGIC or flags & ~CLOSED:
        raise RemoteProtocolError("that is no roster head")
    return Head(
        cluster,
        epoch,
        closed=bool(flags & CLOSED),
        serial=serial,
        count=count,
        digest=digest,
        time=time,
        raw=bytes(raw),
    )


def verify_head(head: Head, public: bytes) -> None:
    """Verify that the cluster key signed a summary of the roster.  Raises NotTrusted if not."""
    if not signed_by(public, head.raw[_BODY.size :], head.raw[: _BODY.size]):
        raise NotTrusted("a roster head that the cluster key did not sign")
