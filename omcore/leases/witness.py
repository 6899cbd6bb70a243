"""Grants, revokes and releases the leases of other nodes' jobs, as their witness."""

from __future__ import annotations

import asyncio
import contextlib
import logging

import msgspec

from omcore.common import stored
from omcore.decisions.lease_rules import Promises, Witnessed
from omcore.errors import Refused
from omcore.keys.private_files import sync_path
from omcore.protocol.messages import LeasesReleased, Nothing, RenewAtWitness, RevokeLeases
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.types import NodeId

log = logging.getLogger(__name__)

FILE = "leases.json"
MOST_PAIRS = 100_000
ID_CHARS = 64
STORE_S, TELL_S = 2.0, 0.5

Pair = tuple[NodeId, NodeId]
"""A home and a runner."""


class _Stored(msgspec.Struct, frozen=True):
    promises: tuple[tuple[NodeId, NodeId, Promises], ...] = ()


class Witness:
    """This node's promises about leases, which outlive a power failure."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._path = context.paths.state / FILE
        self._began = context.now()
        self._pairs: dict[Pair, Witnessed] = {}
        self._has_forgotten = True
        self._writing: asyncio.Task[None] | None = None

    def handlers(self) -> Handlers:
        return Handlers(nodes={RenewAtWitness: self._renew, RevokeLeases: self._revoke})

    def load(self) -> None:
        """Read the promises of earlier engines.  Blocks."""
        for home, runner, promises in (stored.read(self._path, _Stored) or _Stored()).promises:
            self._pairs[home, runner] = Witnessed(promises, self._began)
        self._has_forgotten = any(any(self._path.parent.glob(f"{FILE}.*.{why}")) for why in stored.REASONS)

    def _of(self, home: NodeId, runner: NodeId) -> Witnessed:
        if self._has_forgotten:  # it could grant what it has revoked
            raise Refused(f"{self._context.info.name} cannot read its {FILE}.", "See there: omview nodes")
        if (home, runner) not in self._pairs:
            if len(self._pairs) >= MOST_PAIRS or max(len(home), len(runner)) > ID_CHARS:
                raise Refused(f"{self._context.info.name} takes no further leases.")
            self._pairs[home, runner] = Witnessed(Promises(), self._began)
        return self._pairs[home, runner]

    async def _renew(self, runner: NodeId, asked: RenewAtWitness) -> Promises:
        pair = self._of(asked.home, runner)
        pair.renew(asked.number, self._context.now())
        if asked.release:
            pair.release(asked.number)
            await self._store()
        return pair.for_runner

    async def _revoke(self, home: NodeId, asked: RevokeLeases) -> Promises:
        pair = self._of(home, asked.runner)
        pair.revoke(asked.number, asked.wait_s, self._context.now())
        await self._store()
        return pair.for_home

    async def _store(self) -> None:
        """Try for a short while to store the new promises.  Those that are not stored are kept from others."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STORE_S):
                if self._writing is not None:
                    await asyncio.wait({self._writing})
                if any(pair.wanted != pair.stored for pair in self._pairs.values()):
                    if self._writing is None or self._writing.done():
                        self._writing = asyncio.create_task(self._write())
                    await asyncio.wait({self._writing})

    async def _write(self) -> None:
        wanted = {key: pair.wanted for key, pair in self._pairs.items() if pair.wanted != Promises()}
        data = stored.encode(_Stored(tuple((*key, promises) for key, promises in wanted.items())))
        try:
            await asyncio.to_thread(stored.replace_file, self._path, data, sync=True)
            await asyncio.to_thread(sync_path, self._path.parent)
        except OSError as error:
            log.error("promises not stored error=%s", error)
            return
        for key, promises in wanted.items():
            self._pairs[key].stored = promises

    async def step_down(self) -> None:
        """Release the leases of runners that respond, so that their jobs run on if their home is switched off too."""
        context = self._context
        pairs = {key: pair for key, pair in self._pairs.items() if pair.highest and not context.is_lost(key[1])}
        for pair in pairs.values():
            pair.release(pair.highest)
        await self._store()
        told = (
            context.ask(runner, LeasesReleased(home, pair.wanted.revoked, pair.stored.released), Nothing, TELL_S)
            for (home, runner), pair in pairs.items()
        )
        await asyncio.gather(*told, return_exceptions=True)
