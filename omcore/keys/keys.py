"""The node's own key and the cluster key: made once, kept in private files, shown only as fingerprints."""

from __future__ import annotations

import base64
import hashlib
import hmac
import shlex
from pathlib import Path

import msgspec
import zmq
from zmq.utils import z85

from omcore.errors import NotTrusted
from omcore.keys.private_files import create_private, read_private
from omcore.types import NodeId

NODE_KEY = "node.key"
CLUSTER_KEY = "cluster.key"
NEXT_CLUSTER_KEY = "cluster.key.next"
KEY_BYTES = 32
_NODE_MAGIC = b"OMVNODE1"
_CLUSTER_MAGIC = b"OMVCLUS1"
_CHECK_BYTES = 8
_FILE_BYTES = 8 + 2 * KEY_BYTES + _CHECK_BYTES


class NodeKey(msgspec.Struct, frozen=True):
    """A node's X25519 pair; `id` is the public half. The secret never appears in a repr."""

    id: NodeId
    secret: bytes

    def __repr__(self) -> str:
        return f"NodeKey({self.id!r}, ...)"

    @property
    def public(self) -> bytes:
        """The public key, 32 bytes."""
        return bytes.fromhex(self.id)


class ClusterKey(msgspec.Struct, frozen=True):
    """The Ed25519 pair that signs passes; only keyholders have it."""

    public: bytes
    secret: bytes

    def __repr__(self) -> str:
        return f"ClusterKey({self.public!r}, ...)"

    def sign(self, body: bytes) -> bytes:
        """Return the 64-byte signature of `body`."""
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        return Ed25519PrivateKey.from_private_bytes(self.secret).sign(body)


def signed_by(public: bytes, signature: bytes, body: bytes) -> bool:
    """Return True if `signature` is the signature of `body` by the cluster key whose public half is `public`."""
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        Ed25519PublicKey.from_public_bytes(public).verify(signature, body)
    except InvalidSignature, ValueError:
        return False
    return True


def node_id(public: bytes) -> NodeId:
    """Return the node id for a 32-byte public key: its hex digits.  Raises ValueError for another length."""
    if len(public) != KEY_BYTES:
        raise ValueError(f"a public key has {KEY_BYTES} bytes, not {len(public)}")
    return NodeId(public.hex())


def to_z85(node: NodeId) -> bytes:
    """Return the 40 characters in which ZeroMQ's tools print this key."""
    encoded: bytes = z85.encode(bytes.fromhex(node))
    return encoded


def from_z85(text: bytes) -> NodeId:
    """Return the node whose key ZeroMQ prints as `text`. Raises ValueError."""
    return node_id(z85.decode(text))


def short_id(public: bytes) -> bytes:
    """Return a public key's BLAKE2b-128, which fingerprints show and passes use to name the inviter."""
    return hashlib.blake2b(public, digest_size=16).digest()


def fingerprint(public: bytes) -> str:
    """Return a public key's fingerprint: its BLAKE2b-128 in base32, in groups of 4."""
    text = base64.b32encode(short_id(public)).decode().rstrip("=")
    return "-".join(text[start : start + 4] for start in range(0, len(text), 4))


def generate_node_key() -> NodeKey:
    """Generate a node key pair without storing it."""
    public, secret = zmq.curve_keypair()
    return NodeKey(from_z85(public), z85.decode(secret))


def node_key_of(secret: bytes) -> NodeKey:
    """Derive the key pair from a 32-byte secret, such as an invitation's one-time key."""
    return NodeKey(from_z85(zmq.curve_public(z85.encode(secret))), secret)


def _check(body: bytes) -> bytes:
    return hashlib.blake2b(body, digest_size=_CHECK_BYTES, person=b"omview-key-file").digest()


def _store(path: Path, magic: bytes, public: bytes, secret: bytes) -> None:
    body = magic + public + secret
    create_private(path, body + _check(body))


def _load(path: Path, magic: bytes) -> tuple[bytes, bytes]:
    data = read_private(path, _FILE_BYTES)
    body, check = data[:-_CHECK_BYTES], data[-_CHECK_BYTES:]
    if len(data) != _FILE_BYTES or body[:8] != magic or not hmac.compare_digest(check, _check(body)):
        quoted = shlex.quote(str(path))
        raise NotTrusted(f"{path} is damaged or cut short", f"restore it from a backup, or: mv {quoted} {quoted}.bad")
    return body[8 : 8 + KEY_BYTES], body[8 + KEY_BYTES :]


def create_node_key(directory: Path) -> NodeKey:
    """Make and store this node's key. Raises FileExistsError when there is one."""
    key = generate_node_key()
    _store(directory / NODE_KEY, _NODE_MAGIC, key.public, key.secret)
    return key


def load_node_key(directory: Path) -> NodeKey:
    """Load this node's key.  Raises FileNotFoundError before the first run, NotTrusted for an unsafe file."""
    public, secret = _load(directory / NODE_KEY, _NODE_MAGIC)
    return NodeKey(node_id(public), secret)


def generate_cluster_key() -> ClusterKey:
    """Generate a cluster signing key pair without storing it."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey  # 8.8 MiB, so only here

    private = Ed25519PrivateKey.generate()
    return ClusterKey(private.public_key().public_bytes_raw(), private.private_bytes_raw())


def store_cluster_key(directory: Path, key: ClusterKey) -> None:
    """Make this node a keyholder. Raises FileExistsError when it holds one already."""
    _store(directory / CLUSTER_KEY, _CLUSTER_MAGIC, key.public, key.secret)


def store_next_cluster_key(directory: Path, key: ClusterKey) -> None:
    """Store the next cluster key.  Call this before announcing the rotation, so that a crash cannot lose the key."""
    (directory / NEXT_CLUSTER_KEY).unlink(missing_ok=True)
    _store(directory / NEXT_CLUSTER_KEY, _CLUSTER_MAGIC, key.public, key.secret)


def take_next_cluster_key(directory: Path, public: bytes) -> ClusterKey | None:
    """Install and return the stored next cluster key if it matches `public`; otherwise return None."""
    key = load_cluster_key(directory, NEXT_CLUSTER_KEY)
    if key is None or key.public != public:
        return None
    (directory / NEXT_CLUSTER_KEY).replace(directory / CLUSTER_KEY)
    return key


def load_cluster_key(directory: Path, name: str = CLUSTER_KEY) -> ClusterKey | None:
    """Return the cluster key if this node holds it. Raises NotTrusted if the file is not to be trusted."""
    try:
        public, secret = _load(directory / name, _CLUSTER_MAGIC)
    except FileNotFoundError:
        return None
    return ClusterKey(public, secret)


def forget_cluster_key(directory: Path) -> None:
    """Give up being a keyholder (after joining another cluster)."""
    for name in (CLUSTER_KEY, NEXT_CLUSTER_KEY):
        (directory / name).unlink(missing_ok=True)
