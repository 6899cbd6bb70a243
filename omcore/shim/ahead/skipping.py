"""Makes CRIU skip the pages that were copied ahead and have not changed since.

CRIU asks the kernel by PAGEMAP_SCAN which pages hold data.  `criu_calls.py` shows us each such question first, and we
add "and were written to".  If CRIU asks in any other way it saves every page, and the move is a plain one.
"""

from __future__ import annotations

import os
import struct
import sys

from omcore.capture.kinds.memory import page_images, spans
from omcore.host.linux import written_pages
from omcore.host.linux.call_trap import TrappedCall
from omcore.shim.ahead import protocol
from omcore.shim.ahead.watch import WriteWatch

_MASKS = struct.Struct("3Q")


class Skipping:
    """One dump of a job whose memory was copied ahead."""

    def __init__(self, watches: dict[int, WriteWatch]) -> None:
        self._watches = {f"/proc/{pid}/pagemap": watch for pid, watch in watches.items()}
        self._skipped: dict[WriteWatch, spans.Spans] = {}

    def serve(self, call: TrappedCall) -> None:
        """Restrict CRIU's PAGEMAP_SCAN query to pages that were written."""
        criu, fd, query = call.pid, call.arguments[0] & 0xFFFFFFFF, call.arguments[2]
        try:
            watch = self._watches.get(os.readlink(f"/proc/{criu}/fd/{fd}"))
            if watch is not None:
                self._narrow(watch, criu, query + written_pages.MASKS_AT)
        except OSError as error:
            print(f"all pages of a process are saved: {error}", file=sys.stderr, flush=True)

    def _narrow(self, watch: WriteWatch, criu: int, masks_at: int) -> None:
        with open(f"/proc/{criu}/mem", "r+b", buffering=0) as memory:
            if os.pread(memory.fileno(), _MASKS.size, masks_at) != _MASKS.pack(*written_pages.WITH_DATA):
                return
            if watch not in self._skipped:
                self._skipped[watch] = []  # stays so if the next line fails
                self._skipped[watch] = watch.settle()
            if self._skipped[watch]:
                inverted, required, any_of = written_pages.WITH_DATA
                os.pwrite(memory.fileno(), _MASKS.pack(inverted, required | written_pages.WRITTEN, any_of), masks_at)

    def runs(self, images: int) -> bytes:
        """Return the page ranges that CRIU skipped because they were copied ahead.  Raises OSError or ValueError."""
        runs: list[protocol.Run] = []
        for watch, skipped in self._skipped.items():
            lacking = spans.without(skipped, _saved(images, watch.pid))
            runs += ((watch.pid, *place) for place in watch.layout.places(lacking))
        return protocol.pack_runs(runs)


def _saved(images: int, pid: int) -> spans.Spans:
    """Return the pages of a process that CRIU has saved."""
    _, runs = page_images.read_map(images, f"pagemap-{pid}.img")
    return spans.joined([(start, start + size) for start, size in runs])
