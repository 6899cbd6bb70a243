"""A destination's offers of home's files."""

from __future__ import annotations

from collections import OrderedDict

from omcore.errors import Refused, RemoteProtocolError
from omcore.files.home_mount import check_door
from omcore.protocol.messages import OfferHome
from omcore.runtime.handlers import Handlers
from omcore.types import JobId, NodeId

REMEMBERED = 64


class HomeOffers:
    """Keeps the address and key of a home's server until the move that uses them arrives."""

    def __init__(self) -> None:
        self._offers: OrderedDict[bytes, OfferHome] = OrderedDict()

    def handlers(self) -> Handlers:
        return Handlers(nodes={OfferHome: self._offer})

    def _offer(self, _: NodeId, offer: OfferHome) -> None:
        check_door(offer.door)
        if len(offer.token) != 16:
            raise RemoteProtocolError("invalid endpoint for home's files")
        self._offers[offer.token] = offer
        while len(self._offers) > REMEMBERED:
            self._offers.popitem(last=False)

    def offered(self, job: JobId, token: bytes) -> OfferHome:
        """Return the offer of home's files that a move's token refers to; raises `Refused`."""
        offer = self._offers.get(token)
        if offer is None or offer.job != job:
            raise Refused("its home's files were not offered", "Move it again: the engine was restarted meanwhile.")
        return offer
