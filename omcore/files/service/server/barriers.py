"""The server's side of barriers: each passes through the lanes that have anything to tell, except those that hang."""

from __future__ import annotations

import threading
import time
from functools import partial

import msgspec

from omcore.files.service import wire
from omcore.files.service.process import in_thread
from omcore.files.service.server.lane import Lane
from omcore.files.service.server.peer import Peer

_LOOK_S = 1.0
_ROOT = 0  # every job uses that volume, so leaving it out would help nobody


class _Barrier(msgspec.Struct, eq=False):
    peer: Peer
    request: wire.Request
    data: bytes
    left: dict[int, Lane]  # that it has yet to pass
    skipped: list[int]


class Barriers:
    """The barriers that are under way."""

    def __init__(self) -> None:
        self._open: set[_Barrier] = set()
        self._lock = threading.Lock()
        in_thread(self._watch)

    def begin(self, peer: Peer, request: wire.Request, lanes: dict[int, Lane], data: bytes) -> None:
        """Answer a request with `data` when it has passed these lanes, which are given by their volumes."""
        asked, left = time.monotonic(), {volume: lane for volume, lane in lanes.items() if not lane.is_quiet()}
        barrier = _Barrier(peer, request, data, left, [])
        with self._lock:
            self._open.add(barrier)
            self._advance(barrier)  # first, or work would pile up behind a dead mount
            for volume, lane in left.items():
                lane.post(partial(self._pass, barrier, volume, lane, asked))

    def _watch(self) -> None:
        while True:
            time.sleep(_LOOK_S)
            with self._lock:
                for barrier in list(self._open):
                    self._advance(barrier)

    def _pass(self, barrier: _Barrier, volume: int, lane: Lane, asked: float) -> None:
        lane.pass_barrier(asked)
        with self._lock:
            if barrier.left.pop(volume, None):
                self._advance(barrier)

    def _advance(self, barrier: _Barrier) -> None:
        call = barrier.request.call
        if isinstance(call, wire.Barrier) and not call.alone:
            for volume in [volume for volume, lane in barrier.left.items() if volume != _ROOT and lane.hangs()]:
                barrier.skipped.append(volume)
                del barrier.left[volume]
        if not barrier.left or barrier.peer.ended:
            self._open.discard(barrier)
            barrier.peer.answer(barrier.request, wire.Answer(data=barrier.data, numbers=tuple(barrier.skipped)))
