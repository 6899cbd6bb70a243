"""Who can sign for the cluster: the members that hold its key, and whether they are up."""

from __future__ import annotations

import time

from omcore.errors import OmError, PeerUnreachable, UsageError
from omcore.keys.keys import ClusterKey
from omcore.protocol import messages
from omcore.runtime.context import Context
from omcore.types import NodeId

ASK_S = 5.0


class Signers:
    """Finds the keyholders and asks them."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.refusing: dict[NodeId, bool] = {}  # whether the last failure to reach a node was that it refused our key

    def keyholders(self) -> list[NodeId]:
        """Return the other keyholders, running ones first."""
        context = self._context
        holders = [key for key in context.state.roster.keyholders(time.time()) if key != context.me]
        return sorted(holders, key=context.is_lost)

    def refuse_without_keyholder(self) -> None:
        """Raise an error that names the missing keyholders if none is available to sign."""
        if self._context.state.cluster_key() is None and all(map(self._context.is_lost, self.keyholders())):
            raise self._nobody_signs()

    def _nobody_signs(self) -> OmError:
        names = [self._context.cluster.name(key) for key in self.keyholders()]
        if not names:
            return UsageError(
                "No node of this cluster holds the cluster key.", "If you have a backup: omview key import FILE"
            )
        if refusers := [self._context.cluster.name(key) for key in self.keyholders() if self.refusing.get(key)]:
            text = f"{refusers[0]} is up, but refuses this node's key: this node was probably removed from the cluster."
            return PeerUnreachable(text, "To start again: omview leave --anyway")
        if len(names) == 1:
            return PeerUnreachable(f"{names[0]} holds the cluster key and is down.", "Try again when it is up.")
        return PeerUnreachable(f"{', '.join(names)} hold the cluster key and are down.", "Try again when one is up.")

    async def ask_keyholder(self, question: object, but: NodeId | None = None) -> messages.RosterPage:
        """Ask each keyholder except `but` until one replies, and return the entries that it signed."""
        for key in self.keyholders():
            if key == but:
                continue
            try:
                return await self._context.ask(key, question, messages.RosterPage, ASK_S)
            except PeerUnreachable:
                continue
        raise self._nobody_signs()

    def my_key(self) -> ClusterKey:
        """Return the cluster key.  Raises UsageError if this node does not hold it."""
        key = self._context.state.cluster_key()
        if key is None:
            raise UsageError("This node does not hold the cluster key.", "To list the keyholders: omview key show")
        return key
