"""Measures this node's GPUs, disks and busiest programs in a thread, more often while a client is watching."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from omcore.common.text import PROGRAM_LIMIT, clean
from omcore.errors import RemoteProtocolError
from omcore.host.sensors import disks, gpus
from omcore.host.sensors.busiest import BusySensor
from omcore.monitor import busiest
from omcore.runtime.context import Context
from omcore.types import Gauges, JobId, NodeThen, replace

WATCHED_S, IDLE_S = 4.0, 15.0  # between two readings
LOOK_S = 10.0  # a client counts as watching for this long after its last request


class Gauging:
    """Measures GPUs, disks and programs into `latest`.  Nothing waits for it, so a hung driver blocks nothing else."""

    def __init__(
        self, context: Context, roots: Callable[[], Mapping[int, JobId]], announce: Callable[[], None]
    ) -> None:
        """`announce` tells the other nodes that this one has changed."""
        self._context, self._roots = context, roots
        self._announce = announce
        self.gpus = gpus.GpuSensor() if context.config.gpus else None
        self._space = disks.SpaceSensor()
        self._busy: BusySensor | None = None
        self._reading: asyncio.Task[None] | None = None
        self._read_at = self._looked_at = float("-inf")
        self._gauges = Gauges()

    @property
    def latest(self) -> Gauges | None:
        """The last reading, unless it is long overdue."""
        return self._gauges if self._context.now() - self._read_at < 4 * IDLE_S else None

    def look(self) -> None:
        """Note that somebody wants the busiest programs."""
        self._looked_at = self._context.now()

    def tick(self, now: float) -> None:
        """Begin a reading if one is due; called once a second."""
        watched = now - self._looked_at < LOOK_S
        pause = WATCHED_S if watched or self._gauges.gpus else IDLE_S
        due = now - self._read_at >= pause or (watched and self._gauges.programs is None)
        if due and (self._reading is None or self._reading.done()):
            self._reading = self._context.spawn(self._read(now, watched))

    async def _read(self, now: float, watched: bool) -> None:
        self._gauges = await asyncio.to_thread(self._measure, now, watched, self._roots())
        self._read_at = now
        context = self._context
        context.gpu_users = self.gpus.nvidia_users if self.gpus else ()
        context.gpu_names = self.gpus.nvidia_names if self.gpus else ()
        cards = gpus.cuda_devices(context.config.queue_gpus, context.gpu_users)
        if (len(cards), gpus.kinds_of(cards, context.gpu_names)) != (context.info.queue_gpus, context.info.gpu_kinds):
            self._announce()

    def _measure(self, now: float, watched: bool, roots: Mapping[int, JobId]) -> Gauges:
        first = self._busy is None
        self._busy = (self._busy or BusySensor()) if watched else None
        programs = self._busy.read(now, roots) if self._busy else None
        return Gauges(self.gpus.read(now) if self.gpus else (), self._space.read(now), 0, None if first else programs)


def checked(told: Gauges) -> Gauges:
    """Check and clean another node's gauges; raises `RemoteProtocolError` if they are invalid."""
    figures: list[float | None] = [told.users, told.moves_done, told.moves_failed, told.frozen_s, told.waiting]
    for gpu in told.gpus:
        figures += gpu.mem_used_bytes, gpu.mem_total_bytes, gpu.temperature_c, gpu.power_w
    for disk in told.disks:
        figures += disk.free_bytes, disk.total_bytes - 1, disk.full_in_s
    good = (
        len(told.gpus) <= gpus.MOST
        and len(told.disks) <= disks.MOST
        and all(0 <= (gpu.busy_percent or 0) <= 100 for gpu in told.gpus)
        and all(0 <= (figure or 0) < 2**63 for figure in figures)
    )
    if not good:
        raise RemoteProtocolError("gauges out of bounds")
    return replace(
        told,
        gpus=tuple(replace(gpu, name=clean(gpu.name, PROGRAM_LIMIT)) for gpu in told.gpus),
        disks=tuple(replace(disk, path=clean(disk.path, disks.PATH_LIMIT)) for disk in told.disks),
        programs=busiest.checked(NodeThen(0, told.programs), 0).programs,
    )
