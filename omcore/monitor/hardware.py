"""Serves the core usage, swap, disk I/O and temperature of any node on request."""

from __future__ import annotations

import asyncio
from collections import deque

from omcore.errors import RemoteProtocolError, UsageError
from omcore.host.sensors.hardware import CoreSensor, DiskSensor, HardwareSensor
from omcore.host.sensors.host import HostSensor
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.runtime.user_shares import for_all
from omcore.types import HardwareView, LoadSample, NodeId, PastFigures, replace

ANSWER_S = 3.0
FRESH_S = 0.8
"""A hardware reading up to this age is reused."""
LONG_S = 10.0
"""After this long without a reading, rates are measured again, because the average would be stale."""
FIRST_S = 0.3
"""The interval over which the first rates are measured."""
PAST_STEP_S = 10.0
PAST_STEPS = 60
"""Ten minutes of metrics are always recorded, so that a client sees history as soon as it starts watching."""
MOST_PAST_BYTES = 32 * 1024  # with many cores the history is shortened to fit in one message
MOST_CORES = 8192
MOST_TASKS = 2**22  # the kernel's limit of PIDs
MOST_BYTES = 2**60


class Hardware:
    """Reads this node's hardware, and asks other nodes about theirs."""

    def __init__(self, context: Context, host: HostSensor) -> None:
        self._context = context
        self._limits = host.limits
        self._sensor: HardwareSensor | None = None
        self._one_at_a_time = asyncio.Lock()
        self._read_at = 0.0
        self._view = HardwareView()
        self._cores = CoreSensor()
        self._disks = DiskSensor()
        self._past: deque[bytes] = deque(maxlen=PAST_STEPS)
        self._figures: deque[PastFigures] = deque(maxlen=PAST_STEPS)
        self._seconds: list[LoadSample] = []  # of the step that is not over
        self._noted_at = float("-inf")

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.AskHardware: self._answer},
            front_ends={requests.AskHardware: lambda _, request: self.of(request.node)},
        )

    async def _answer(self, _: NodeId, __: messages.AskHardware) -> messages.Hardware:
        return messages.Hardware(await self.here())

    def tick(self, now: float) -> None:
        """Record hardware metrics every `PAST_STEP_S`; called once a second."""
        if self._context.sample.mem_total_bytes:  # else nothing is measured yet
            self._seconds.append(self._context.sample)
        if now - self._noted_at < PAST_STEP_S:
            return
        on_time = now - self._noted_at < 2 * PAST_STEP_S
        self._noted_at = now
        own = self._limits.cpu == "machine"
        disks = self._disks.read(now) if own else (None, None)
        shares = bytes(map(round, self._cores.read())) if own else b""
        if not on_time:  # the machine was suspended, so the history is stale
            self._figures.clear()
        elif self._seconds:
            self._sensor = self._sensor or HardwareSensor(self._limits)
            swap, _ = self._sensor.swap()
            means = _means(self._seconds, *disks)
            self._figures.append(replace(means, swap_used_bytes=swap, temperature_c=self._sensor.temperature()))
        self._seconds.clear()
        if self._past and (not on_time or len(shares) != len(self._past[-1])):
            self._past.clear()  # stale, or the number of cores changed
        if shares and on_time:
            self._past.append(shares)

    @property
    def past(self) -> tuple[bytes, ...]:
        """Return the usage history of each core (see `HardwareView.past`)."""
        return tuple(self._past)

    @property
    def past_figures(self) -> tuple[PastFigures, ...]:
        """Return the history of the node-wide metrics (see `HardwareView.past_figures`)."""
        return tuple(self._figures)

    async def here(self) -> HardwareView:
        """Return this node's hardware metrics."""
        async with for_all(self._one_at_a_time):
            age = self._context.now() - self._read_at
            if self._sensor is None:
                self._sensor = await asyncio.to_thread(HardwareSensor, self._limits)
                age = LONG_S
            if age >= LONG_S:
                await asyncio.to_thread(self._sensor.read, self._context.now())
                await asyncio.sleep(FIRST_S)
            if age >= FRESH_S:
                self._view = await asyncio.to_thread(self._sensor.read, self._context.now())
                self._read_at = self._context.now()
            steps = MOST_PAST_BYTES // max(1, len(self._view.cores))
            return replace(self._view, past=self.past[-steps:], past_step_s=PAST_STEP_S, past_figures=self.past_figures)

    async def of(self, number: int) -> HardwareView:
        """Return the hardware metrics of any node; raises `OmError` if it does not answer."""
        key = self._context.cluster.numbers.get(number)
        if key is None:
            raise UsageError(f"There is no node {number}.", "See: omview nodes")
        answer = await self._context.ask_for_user(key, messages.AskHardware(), messages.Hardware, ANSWER_S)
        return checked(answer.view)


def _means(some: list[LoadSample], read_bps: float | None, written_bps: float | None) -> PastFigures:
    count = len(some)
    waits = [one.wait_percent for one in some if one.wait_percent is not None]
    return PastFigures(
        cpu_percent=sum(one.cpu_percent for one in some) / count,
        mem_used_bytes=sum(one.mem_used_bytes for one in some) // count,
        net_in_bps=round(sum(one.net_in_bps for one in some) / count),
        net_out_bps=round(sum(one.net_out_bps for one in some) / count),
        disk_read_bps=None if read_bps is None else round(read_bps),
        disk_written_bps=None if written_bps is None else round(written_bps),
        wait_percent=sum(waits) / len(waits) if waits else None,
    )


def checked(view: HardwareView) -> HardwareView:
    """Validate another node's hardware metrics; raises `RemoteProtocolError` if any is out of range."""
    sizes = [view.swap_used_bytes, view.swap_total_bytes, view.disk_read_bps, view.disk_written_bps]
    for one in view.past_figures:
        sizes += one.mem_used_bytes, one.net_in_bps, one.net_out_bps, one.disk_read_bps, one.disk_written_bps
        sizes.append(one.swap_used_bytes)
    good = (
        len(view.cores) <= MOST_CORES
        and all(0 <= share <= 100 for share in view.cores)
        and len(view.load_averages) in (0, 3)
        and all(0 <= load <= MOST_TASKS for load in view.load_averages)
        and len(view.past) <= PAST_STEPS
        and all(len(step) <= MOST_CORES and max(step, default=0) <= 100 for step in view.past)
        and 0 < view.past_step_s <= 3600
        and len(view.past_figures) <= PAST_STEPS
        and all(0 <= one.cpu_percent <= 100 for one in view.past_figures)
        and all(0 <= (one.wait_percent or 0.0) <= 100 for one in view.past_figures)
        and all(0 <= (one.temperature_c or 0.0) <= 1000 for one in view.past_figures)
        and all(size is None or 0 <= size <= MOST_BYTES for size in sizes)
        and (view.temperature_c is None or 0 <= view.temperature_c <= 1000)
    )
    if not good:
        raise RemoteProtocolError("hardware out of bounds")
    return view
