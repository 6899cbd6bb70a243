"""Requests about the cluster's members and keys."""

from __future__ import annotations

import msgspec

from omcore.types import NodeId


class Invite(msgspec.Struct, frozen=True):
    """Make an invitation; answers one `Text` with the token.  With `look` it admits to the figures only."""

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
    """Become a member by what another machine's `Admitted` gave; answers one `Text`.

    `again`: whatever this node holds to be its cluster is dropped.
    """

    bundle: bytes
    inviter: NodeId
    addresses: tuple[str, ...]
    again: bool = False


class Forget(msgspec.Struct, frozen=True):
    """Remove a node from the cluster for good; `with_invited`: and all that it brought.  Answers one `Text`."""

    node: str
    with_invited: bool = False


class Leave(msgspec.Struct, frozen=True):
    """Leave the cluster; `anyway`: whatever speaks against it.  Answers one `Text`, then the engine starts anew."""

    anyway: bool = False


class AskKeys(msgspec.Struct, frozen=True):
    """Send one `KeysView`; `member` names a node whose fingerprint it shall hold, too."""

    member: str = ""


class RotateKey(msgspec.Struct, frozen=True):
    """Replace the cluster key, or this node's own (`node`); answers one `Text`."""

    node: bool = False


class AcceptKey(msgspec.Struct, frozen=True):
    """Of two rival new cluster keys, follow the one with this fingerprint; answers one `Text`."""

    fingerprint: str


class AskSecurity(msgspec.Struct, frozen=True):
    """Send one `SecurityView`."""


class ExportKey(msgspec.Struct, frozen=True):
    """Send the cluster key, sealed with a passphrase, as one `Sealed`."""

    passphrase: str

    def __repr__(self) -> str:
        return "ExportKey(...)"


class Sealed(msgspec.Struct, frozen=True):
    """The content of a backup file."""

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
