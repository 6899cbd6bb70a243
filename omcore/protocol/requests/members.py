"""Requests about the cluster's members and keys."""

from __future__ import annotations

import msgspec

from omcore.types import NodeId


class Invite(msgspec.Struct, frozen=True):
    """Create an invitation; answers one `Text` with the token.  With `look` the new node is read-only."""

    look: bool = False


class RevokeInvitations(msgspec.Struct, frozen=True):
    """End all open invitations of this node; answers one `Text`."""


class Join(msgspec.Struct, frozen=True):
    """Join another cluster with a token; answers one `Text`."""

    token: str


class AdmitKey(msgspec.Struct, frozen=True):
    """Admit the machine with this public key, which came over ssh; answers one `Admitted`."""

    key: str
    look: bool = False


class Admitted(msgspec.Struct, frozen=True):
    """What a machine that is admitted over ssh needs; nothing in it is secret."""

    bundle: bytes
    inviter: NodeId
    addresses: tuple[str, ...]


class TakeSeat(msgspec.Struct, frozen=True):
    """Join a cluster with another machine's `Admitted`; `again` discards the current one.  Answers one `Text`."""

    bundle: bytes
    inviter: NodeId
    addresses: tuple[str, ...]
    again: bool = False


class Forget(msgspec.Struct, frozen=True):
    """Remove a node permanently; `with_invited` also removes the nodes that it invited.  Answers one `Text`."""

    node: str
    with_invited: bool = False


class Leave(msgspec.Struct, frozen=True):
    """Leave the cluster; `anyway` overrides objections.  Answers one `Text`, then the engine restarts."""

    anyway: bool = False


class AskKeys(msgspec.Struct, frozen=True):
    """Request the state of the cluster's keys as one `KeysView`, with the fingerprint of `member` if one is named."""

    member: str = ""


class RotateKey(msgspec.Struct, frozen=True):
    """Replace the cluster key, or this node's own (`node`); answers one `Text`."""

    node: bool = False


class AcceptKey(msgspec.Struct, frozen=True):
    """Of two rival new cluster keys, follow the one with this fingerprint; answers one `Text`."""

    fingerprint: str


class AskSecurity(msgspec.Struct, frozen=True):
    """Request what the engine permits, where it listens and what it has refused, as one `SecurityView`."""


class ExportKey(msgspec.Struct, frozen=True):
    """Send the cluster key, sealed with a passphrase, as one `Sealed`."""

    passphrase: str

    def __repr__(self) -> str:
        return "ExportKey(...)"


class Sealed(msgspec.Struct, frozen=True):
    """A backup of the cluster key, encrypted with a passphrase."""

    data: bytes


class ImportKey(msgspec.Struct, frozen=True):
    """Become a keyholder by a backup; answers one `Text`."""

    data: bytes
    passphrase: str

    def __repr__(self) -> str:
        return "ImportKey(...)"


class ShareKey(msgspec.Struct, frozen=True):
    """Make another node a keyholder; answers one `Text`."""

    node: str
