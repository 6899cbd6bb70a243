"""Stores a job's images on disk in one file, encrypted with a key that is kept beside the node key.

The file: `OMVVAULT` | salt 16, then frames `length u32 | last u8 | ciphertext + tag` of at most 1 MiB.  AES-256-GCM;
its key is BLAKE2b-256(vault key, salt), the nonce a counter.  A frame is bound to whose images they are, and to whether
it is the last one.  The first frame lists [name, size] of all images, which follow end to end.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import os
import re
import secrets
import struct
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import IO, Annotated

import msgspec

from omcore.errors import NotTrusted
from omcore.keys.private_files import create_private, read_private, sync_path

VAULT_KEY = "vault.key"
NEW = ".new"  # suffix of an incomplete file
_MAGIC = b"OMVVAULT"
_SALT, _TAG = 16, 16
CHUNK = 1 << 20
_PIECE = 256 << 10  # read at a time: it stays in one core's cache while it is compressed and encrypted
_GROWTH = 8192  # of a chunk that cannot be compressed
_FRAME = struct.Struct(">IB")
_IMAGE = re.compile(r"[a-z0-9][a-z0-9-]{0,60}\.img")

Sizes = list[tuple[str, Annotated[int, msgspec.Meta(ge=0)]]]
"""Name and bytes of each image."""


def vault_key(state: Path) -> bytes:
    """Return the key that encrypts this node's stored images, creating it if needed.  Raises OSError or NotTrusted."""
    with contextlib.suppress(FileExistsError):
        if not (state / VAULT_KEY).exists():
            create_private(state / VAULT_KEY, secrets.token_bytes(32))
    key = read_private(state / VAULT_KEY, 32)
    if len(key) != 32:
        raise NotTrusted(f"{state / VAULT_KEY} is cut short", "restore it from a backup")
    return key


class _Cipher:
    """Encrypts or decrypts the frames of one vault file, in order."""

    def __init__(self, key: bytes, salt: bytes, whose: bytes) -> None:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # 8.8 MiB, so only here

        self._cipher = AESGCM(hashlib.blake2b(salt, digest_size=32, key=key, person=b"omview-vault-1").digest())
        self._whose = whose
        self._count = 0
        self._frame = bytearray(0)  # grows to the largest one

    def _next(self, last: bool) -> tuple[bytes, bytes]:
        self._count += 1
        return struct.pack(">IQ", 0, self._count), self._whose + bytes((last,))

    def write(self, file: IO[bytes], data: bytes, last: bool) -> None:
        nonce, bound = self._next(last)
        size = _FRAME.size + len(data) + _TAG
        if size > len(self._frame):
            self._frame = bytearray(size)
        frame = memoryview(self._frame)[:size]
        _FRAME.pack_into(frame, 0, len(data), last)
        self._cipher.encrypt_into(nonce, data, bound, frame[_FRAME.size :])
        file.write(frame)

    def read(self, file: IO[bytes]) -> tuple[bytes, bool]:
        from cryptography.exceptions import InvalidTag

        head = file.read(_FRAME.size)
        length, last = _FRAME.unpack(head) if len(head) == _FRAME.size else (0, 2)
        if length > CHUNK + _GROWTH or last > 1:
            raise NotTrusted("the parked images are damaged")
        nonce, bound = self._next(bool(last))
        try:
            return self._cipher.decrypt(nonce, file.read(length + _TAG), bound), bool(last)
        except InvalidTag:
            raise NotTrusted("the parked images are damaged, or of another job") from None


def keyed_digest(key: bytes) -> Callable[[memoryview], bytes]:
    """Return a function that hashes a block to 16 bytes.  Key and digests must stay secret, or blocks can be forged.

    It is GMAC: over the choice of the key, two blocks of 4 KiB collide with a chance below 2^-119.  On a processor
    without instructions for SHA it takes a tenth of the time of SHA-256.
    """
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    return partial(AESGCM(key).encrypt, bytes(12), b"")


def store_images(images: Path, to: Path, key: bytes, whose: str) -> int:
    """Encrypt a directory's images into the file `to`, atomically and durably; return its size.

    Decryption needs the same `whose`.  Blocking; raises OSError.
    """
    sizes = sizes_of(images)
    temporary = to.with_name(to.name + NEW)
    temporary.unlink(missing_ok=True)
    try:
        with open(temporary, "xb", opener=_private) as file:
            written = encrypt(file, sizes, chunks_of(images, sizes), key, whose)
        temporary.replace(to)
    finally:
        temporary.unlink(missing_ok=True)
    sync_path(to.parent)
    return written


def sizes_of(images: Path) -> Sizes:
    """List the images of a directory."""
    return sorted((path.name, path.stat().st_size) for path in images.iterdir() if _IMAGE.fullmatch(path.name))


def chunks_of(images: Path, sizes: Sizes) -> Iterator[bytes]:
    """Yield the contents of these images in chunks; no chunk spans two images."""
    for name, size in sizes:
        with open(images / name, "rb") as file:
            while size:
                chunk = file.read(min(size, _PIECE))
                if not chunk:
                    raise OSError(5, "an image became shorter while it was parked")
                size -= len(chunk)
                yield chunk


def encrypt(file: IO[bytes], sizes: Sizes, chunks: Iterable[bytes], key: bytes, whose: str) -> int:
    """Encrypt chunks of images, compressed or not, into an empty file; sync the file and return its size."""
    salt = secrets.token_bytes(_SALT)
    file.write(_MAGIC + salt)
    cipher = _Cipher(key, salt, whose.encode())
    cipher.write(file, json.dumps(sizes).encode(), last=False)
    for chunk in chunks:
        cipher.write(file, chunk, last=False)
    cipher.write(file, b"", last=True)
    file.flush()
    os.fsync(file.fileno())
    return file.tell()


def load_images(file_path: Path, images: Path, key: bytes, whose: str) -> None:
    """Decrypt stored images into an empty directory.  Blocking; raises OSError, or NotTrusted if they were altered.

    After an error the directory is incomplete, and the caller must delete it.
    """
    with open(file_path, "rb") as file:
        lay_out(decrypt(file, key, whose), images)


def decrypt(
    file: IO[bytes], key: bytes, whose: str, unpack: Callable[[bytes], bytes] = bytes
) -> Iterator[tuple[str, bytes]]:
    """Yield (image name, chunk) from an encrypted file; each image's first chunk is empty.  Raises NotTrusted."""
    head = file.read(len(_MAGIC) + _SALT)
    if len(head) != len(_MAGIC) + _SALT or not head.startswith(_MAGIC):
        raise NotTrusted(f"{file.name} holds no images")
    cipher = _Cipher(key, head[len(_MAGIC) :], whose.encode())
    try:
        sizes = msgspec.json.decode(cipher.read(file)[0], type=Sizes)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise NotTrusted("the parked images are damaged") from error
    for name, left in sizes:
        yield name, b""
        while left:
            data, last = cipher.read(file)
            data = unpack(data)
            if last or not 0 < len(data) <= left:
                raise NotTrusted("the parked images are damaged")
            left -= len(data)
            yield name, data
    if not cipher.read(file)[1]:
        raise NotTrusted("the parked images are damaged")


def lay_out(chunks: Iterable[tuple[str, bytes]], images: Path) -> None:
    """Write decrypted (image name, chunk) pairs to image files in a directory."""
    for name, own in groupby(chunks, lambda one: one[0]):
        with new_image(images, name) as image:
            image.writelines(data for _, data in own)


def new_image(images: Path, name: str) -> IO[bytes]:
    """Create an image file; raises OSError, or NotTrusted if the name is not valid for an image."""
    if not _IMAGE.fullmatch(name):
        raise NotTrusted("the parked images are damaged")
    return open(images / name, "xb", opener=_private)


def seal(data: bytes, key: bytes) -> bytes:
    """Encrypt a secret of at most 1 MiB in memory."""
    salt, sealed = secrets.token_bytes(_SALT), io.BytesIO()
    _Cipher(key, salt, b"").write(sealed, data, last=True)
    return salt + sealed.getvalue()


def unseal(sealed: bytes, key: bytes) -> bytes:
    """Decrypt a secret that `seal` encrypted; raises NotTrusted if the key is wrong or the data altered."""
    return _Cipher(key, sealed[:_SALT], b"").read(io.BytesIO(sealed[_SALT:]))[0]


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
