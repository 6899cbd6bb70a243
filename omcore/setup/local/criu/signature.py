"""Checks the OpenPGP signature of a Debian mirror's list, since neither gpgv nor sqv is on every machine.

This is the small part of RFC 4880 that Debian uses: cleartext signatures of version 4, by RSA with SHA-2.  The keyrings
are local files and trusted as they are.  The arithmetic is that of `cryptography`.
"""

from __future__ import annotations

import base64
import contextlib
import re
from collections.abc import Iterable, Iterator

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

_SIGNATURE, _KEY, _SUBKEY = 2, 6, 14  # tags of packets
_VERSION, _OF_TEXT, _RSA = 4, 1, 1
_HASHES = {8: hashes.SHA256(), 9: hashes.SHA384(), 10: hashes.SHA512()}
_MAX_SIGNATURES_BYTES = 16 * 1024
_BEGIN = b"-----BEGIN PGP SIGNED MESSAGE-----\n"
_END = b"\n-----BEGIN PGP SIGNATURE-----\n"


def signed_text(message: bytes, keyrings: Iterable[bytes]) -> str | None:
    """Return exactly the text that one of these keys has signed; None if there is none."""
    head, _, signatures = message.partition(_END)
    if not head.startswith(_BEGIN) or len(signatures) > _MAX_SIGNATURES_BYTES:
        return None
    lines = [line.removeprefix(b"- ").rstrip(b" \t") for line in head.partition(b"\n\n")[2].split(b"\n")]
    keys = [key for keyring in keyrings for key in _keys(keyring)]
    with contextlib.suppress(ValueError, IndexError):
        for tag, packet in _packets(_without_armour(signatures)):
            if tag == _SIGNATURE and any(_signs(packet, b"\r\n".join(lines), key) for key in keys):
                return b"\n".join(lines).decode(errors="replace")
    return None


def _signs(signature: bytes, text: bytes, key: rsa.RSAPublicKey) -> bool:
    if tuple(signature[:3]) != (_VERSION, _OF_TEXT, _RSA) or signature[3] not in _HASHES:
        return False
    covered = 6 + int.from_bytes(signature[4:6])
    uncovered = 2 + int.from_bytes(signature[covered : covered + 2])
    value, _ = _number(signature[covered + uncovered + 2 :])
    signed = text + signature[:covered] + bytes((_VERSION, 0xFF)) + covered.to_bytes(4)
    try:
        key.verify(value.to_bytes((key.key_size + 7) // 8), signed, padding.PKCS1v15(), _HASHES[signature[3]])
    except (InvalidSignature, OverflowError):
        return False
    return True


def _keys(keyring: bytes) -> Iterator[rsa.RSAPublicKey]:
    """Yield the RSA keys and subkeys of a keyring, binary or armoured, as far as it is readable."""
    with contextlib.suppress(ValueError, IndexError):
        for block in keyring.split(b"-----BEGIN PGP PUBLIC KEY BLOCK-----")[1:] or [b""]:
            for tag, packet in _packets(_without_armour(block) if block else keyring):
                if tag in (_KEY, _SUBKEY) and (packet[0], packet[5]) == (_VERSION, _RSA):
                    modulus, rest = _number(packet[6:])
                    yield rsa.RSAPublicNumbers(_number(rest)[0], modulus).public_key()


def _without_armour(block: bytes) -> bytes:
    lines = re.findall(rb"^[A-Za-z0-9+/]+=*$", block.partition(b"-----END")[0], re.MULTILINE)
    return base64.b64decode(b"".join(lines))


def _number(data: bytes) -> tuple[int, bytes]:
    """Return the integer with which `data` begins, after its length in bits, and the rest."""
    end = 2 + (int.from_bytes(data[:2]) + 7) // 8
    return int.from_bytes(data[2:end]), data[end:]


def _packets(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the body of each packet.  Raises ValueError or IndexError at one that is damaged."""
    while data:
        if data[0] < 0x80:
            raise ValueError("not a packet")
        if data[0] < 0xC0:  # the old format
            tag, start = data[0] >> 2 & 15, 1 + (1, 2, 4)[data[0] & 3]
            size = int.from_bytes(data[1:start])
        elif data[1] < 192:
            tag, start, size = data[0] & 63, 2, data[1]
        elif data[1] < 224:
            tag, start, size = data[0] & 63, 3, (data[1] - 192 << 8) + data[2] + 192
        else:
            tag, start, size = data[0] & 63, 6, int.from_bytes(data[2:6])
        yield tag, data[start : start + size]
        data = data[start + size :]
