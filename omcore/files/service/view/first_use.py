"""Keeps a job independent of its home for as long as it touches none of its home's places.

Such a guest has nothing to send home, and the kernel has cached nothing for it.  So its barriers are left out, and one
is made up for before its first request is answered.
"""

from __future__ import annotations

from functools import partial

from omcore.files.service import wire
from omcore.files.service.view.barriers import Barriers
from omcore.files.service.view.guests import Guest, Guests
from omcore.files.service.view.kernel import Handler, KernelRequest
from omcore.files.service.view.link import Link
from omcore.files.service.view.loop import Future, Loop, finished, spawn
from omcore.files.service.view.recovery import Recovery

_PATIENCE_S = 3.0


class FirstUse:
    """Notices the first request of each `unused` guest."""

    def __init__(self, loop: Loop, link: Link, guests: Guests, barriers: Barriers, recovery: Recovery) -> None:
        self._loop, self._link, self._guests, self._barriers, self._recovery = loop, link, guests, barriers, recovery
        self._preparing: set[int] = set()  # shims that are building a root
        self._catching_up: dict[Guest, Future[None]] = {}
        self._cached = False  # the kernel may answer for home's files without asking

    def attach(self, guest: Guest, shim: int, independent: bool) -> None:
        """Note a new pod.  Call it before `Guests.attach`."""
        guest.unused = independent and (guest.unused or not guest.attached)
        guest.attached = True
        self._cached |= not guest.unused
        self._preparing.add(shim)

    def begin(self, shim: int) -> None:
        """Count a shim's requests as its job's from here on."""
        self._preparing.discard(shim)

    def guard(self, handler: Handler, thread: int) -> Handler:
        """Note a request, and return the handler for it."""
        if not self._catching_up and not any(guest.unused for guest in self._guests.by_grant.values()):
            return handler
        if thread in self._preparing or (guest := self._guests.of(thread)) is None:
            return handler
        work = self.note(guest)
        return partial(_after, work, handler) if work else handler

    def note(self, guest: Guest) -> Future[None] | None:
        """Note that a guest uses its home, and return what it must wait for first."""
        if guest.unused:
            guest.unused, self._cached = False, True
            self._catching_up[guest] = work = spawn(self._catch_up())
            work.then(partial(self._catching_up.pop, guest))
        return self._catching_up.get(guest)

    async def _catch_up(self) -> None:
        """A full barrier would wait for the kernel, and the kernel for the request that is held back."""
        await self._link.ask(0, wire.Barrier())
        await self._recovery.resumed
        await self._loop.within(_PATIENCE_S, [work for _, work in self._recovery.comparing])

    def is_spared(self, guest: Guest, outward: bool) -> bool:
        """Return whether a guest's barriers have nothing to do before the next request or pod."""
        return guest.unused and (outward or not self._cached)

    async def spare_barrier(self, outward: bool) -> None:
        """Stand in for the barrier of an unused guest, which must not see what other jobs have left in the kernel."""
        if self._cached and self._link.ready and not outward:
            await self._loop.within(_PATIENCE_S, [spawn(self._barriers.full())])


async def _after(work: Future[None], handler: Handler, call: KernelRequest) -> bytes:
    await finished([work])
    return await handler(call)
