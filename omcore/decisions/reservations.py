"""The load that guests on their way here will bring.  Their memory is promised in `admission.py`."""

from __future__ import annotations

import msgspec

from omcore.decisions.offers import Offer
from omcore.types import JobId

SETTLE = 2  # load samples after its arrival until a guest is fully included


class Reservation(msgspec.Struct):
    """The room for one guest.  Once it is here `settle` counts down until the load figures include it."""

    offer: Offer
    until: float
    settle: int | None = None


class Reservations:
    """All promised room that this node's own measurements do not show yet."""

    def __init__(self) -> None:
        self._held: dict[JobId, Reservation] = {}

    @property
    def coming(self) -> int:
        """The number of guests that have not arrived yet."""
        return sum(held.settle is None for held in self._held.values())

    @property
    def load(self) -> float:
        """Runnable tasks that the guests will bring."""
        return sum(held.offer.load for held in self._held.values())

    def get(self, job: JobId) -> Offer | None:
        """Return the offer for which room is reserved for a job, if any."""
        held = self._held.get(job)
        return None if held is None else held.offer

    def hold(self, offer: Offer, until: float) -> None:
        """Reserve room for a job."""
        self._held[offer.job] = Reservation(offer, until)

    def arrived(self, job: JobId) -> None:
        """Note that the guest is here; the load figures will include it soon."""
        held = self._held.get(job)
        if held is not None and held.settle is None:
            held.settle = SETTLE

    def release(self, job: JobId) -> None:
        """Drop the reservation of a guest that does not come."""
        self._held.pop(job, None)

    def pass_figure(self) -> None:
        """Count a load measurement towards releasing the reservations of guests that have arrived."""
        for job, held in list(self._held.items()):
            if held.settle is not None:
                held.settle -= 1
                if held.settle <= 0:
                    del self._held[job]

    def expire(self, now: float) -> None:
        """Drop reservations of guests that did not come in time."""
        for job, held in list(self._held.items()):
            if held.settle is None and now >= held.until:
                del self._held[job]
