"""Checks the OpenPGP signature of a Debian mirror's list with Sequoia, since neither gpgv nor sqv is on every machine.

Sequoia judges a key at the time that the signature names, and whoever has an old key can name any time.  So a key that
has expired or is revoked today is not offered to it at all.  The keyrings are local files, and are trusted.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from datetime import UTC, datetime

from pysequoia import Cert, verify

_MAX_SIGNATURES_BYTES = 16 * 1024
_BEGIN = b"-----BEGIN PGP SIGNED MESSAGE-----\n"
_END = b"\n-----BEGIN PGP SIGNATURE-----\n"


def signed_text(message: bytes, keyrings: Iterable[bytes]) -> str | None:
    """Return exactly the text that a valid key of these keyrings has signed; None if there is none."""
    # Other kinds of OpenPGP messages may be compressed, and could fill the memory before they are checked.
    if not message.startswith(_BEGIN) or len(message.partition(_END)[2]) > _MAX_SIGNATURES_BYTES:
        return None
    keys = [key for key in _keys(keyrings) if _is_valid(key)]
    try:
        text = verify(message, lambda _wanted: keys).bytes
    except RuntimeError:  # the only error that the library has
        return None
    return None if text is None else text.decode(errors="replace")


def _keys(keyrings: Iterable[bytes]) -> Iterable[Cert]:
    """Return the keys of the readable keyrings.  Copies of a key are merged, since only one may know its revocation."""
    found: dict[str, Cert] = {}
    for keyring in keyrings:
        with contextlib.suppress(RuntimeError):
            for key in Cert.split_bytes(keyring):
                found[key.fingerprint] = found.get(key.fingerprint, key).merge(key)
    return found.values()


def _is_valid(key: Cert) -> bool:
    try:
        return not key.is_revoked and (key.expiration is None or key.expiration > datetime.now(UTC))
    except RuntimeError:  # its algorithms are too weak
        return False
