"""Sends a running job's memory ahead of its freeze, in rounds, and estimates how much that would gain."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging

from omcore.errors import CheckpointFailed, OmError
from omcore.handoff.records import Epoch
from omcore.host.linux import quota, written_pages
from omcore.jobs.context import JobContext
from omcore.jobs.move_terms import AheadTerms
from omcore.jobs.runner.interfaces import JobCopy
from omcore.pods.control.pod import Pod
from omcore.protocol.messages import MemoryUse, Progressed
from omcore.transfer.rounds import LEAST_BYTES, foresee
from omcore.transfer.stream import ImageSender, reserve_bytes
from omcore.types import CopiedAhead, Step

log = logging.getLogger(__name__)

SAMPLE_AGAIN_S = 60.0
_SAMPLE_S = 0.15
_ANSWER_S = 3.0
_kernel_can = functools.cache(written_pages.available)


def has_room(jobs: JobContext, rss_bytes: int, copies: int = 0) -> bool:
    """Return whether the memory copied ahead, plus half for the final dump, fits beside `copies` copies of the job."""
    try:
        free = quota.free_bytes(jobs.images)
    except OSError:
        return False
    return 1.5 * rss_bytes <= min(free, jobs.room() - copies * rss_bytes)


class CopyAhead:
    """Samples one job's memory use and runs its copy-ahead rounds."""

    def __init__(self, copy: JobCopy, jobs: JobContext) -> None:
        self._copy = copy
        self._jobs = jobs
        self._context = jobs.context
        self._rounds: asyncio.Task[str] | None = None
        self._sampling = asyncio.Lock()
        self._sampled_at = -SAMPLE_AGAIN_S
        self._sample: MemoryUse | None = None

    @property
    def running(self) -> bool:
        """Whether rounds are under way, so that the job runs although its move has begun."""
        return self._rounds is not None

    def _why_not(self, rss_bytes: int, streamed: bool) -> str:
        here = self._context.info.name
        if not self._context.config.copy_ahead:
            return f"copy_ahead is off on {here}"
        if not _kernel_can():
            return f"{here} cannot watch writes, which takes userfaultfd of Linux 6.7 on x86-64"
        return "" if streamed or has_room(self._jobs, rss_bytes) else f"{here} is short of memory"

    async def use(self, rss_bytes: int, sample: bool, streamed: bool = False) -> MemoryUse | None:
        """Return the memory that could be copied ahead; None for a small job.  `sample` measures its activity."""
        pod = self._copy.pod
        if pod is None or rss_bytes < LEAST_BYTES:
            return None
        if why := self._why_not(rss_bytes, streamed):
            return MemoryUse(why_not=why)
        with contextlib.suppress(OmError, TimeoutError):  # it is frozen, or ends
            async with asyncio.timeout(_ANSWER_S * self._context.patience()), self._sampling:
                whole, _ = await pod.memory()
                if whole < LEAST_BYTES:
                    return MemoryUse(why_not="its memory is shared, or it uses asynchronous I/O or seccomp")
                if sample and self._stale():
                    self._sample, self._sampled_at = await self._take_sample(pod), self._context.now()
                busy = MemoryUse() if self._stale() or self._sample is None else self._sample
                return MemoryUse(whole, busy.hot_bytes, busy.bytes_per_s)
        return None

    def _stale(self) -> bool:
        return self._context.now() - self._sampled_at >= SAMPLE_AGAIN_S

    def spared(self, rss_bytes: int, sends_per_s: float) -> int:
        """Estimate the bytes that copying ahead removes from the freeze.  Renews a stale sample in the background."""
        if rss_bytes >= LEAST_BYTES and self._stale() and not self._sampling.locked():
            self._context.spawn(self._renew(rss_bytes))
        use = self._sample or MemoryUse()
        whole = min(use.private_bytes, rss_bytes)
        foreseen = foresee(whole, use.hot_bytes, use.bytes_per_s, sends_per_s)
        return whole - foreseen[1] if foreseen else 0

    async def _renew(self, rss_bytes: int) -> None:
        use = await self.use(rss_bytes, sample=True)
        self._sample, self._sampled_at = use, self._context.now()

    async def _take_sample(self, pod: Pod) -> MemoryUse:
        """Sample twice, to tell the pages that the job uses constantly from those it visits in turn."""
        await pod.memory("anew")
        await asyncio.sleep(_SAMPLE_S)
        _, first = await pod.memory("touched")
        between = self._context.now()
        await asyncio.sleep(_SAMPLE_S)
        whole, second = await pod.memory("touched")
        more = max(0, second - first)
        return MemoryUse(whole, max(0, first - more), int(more / (self._context.now() - between)))

    async def copy(self, pod: Pod, sender: ImageSender, move: Epoch, terms: AheadTerms) -> bool:
        """Run the copy-ahead rounds; False means fall back to a plain move.  Raises OmError, also after `stop`."""

        def report(copied: CopiedAhead) -> None:
            if (home := self._copy.home()) is not None:
                self._context.post(home, Progressed(self._copy.id, *move, Step.PREPARE.value, ahead=copied))

        async def run() -> str:
            await pod.ahead(self._jobs.records.images(self._copy.id, move))
            return await sender.ahead(terms.within_s, terms.left_s, reserve_bytes(terms.rss_bytes), report)

        rounds = self._rounds = asyncio.create_task(run())
        try:
            await asyncio.wait({rounds})
        finally:
            self.stop()
        if rounds.cancelled():
            raise CheckpointFailed("the move was rolled back")
        if why := rounds.result():
            log.info("plain move job=%s why=%s", self._copy.id[:8], why)
        return not why

    def stop(self) -> None:
        """Stop waiting for the copy-ahead rounds; they end when the image stream is closed."""
        if self._rounds is not None:
            self._rounds.cancel()
            self._rounds = None
