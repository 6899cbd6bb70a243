"""The board's message: 48 bytes per entry, in columns.

    b"B"  type  count:u16  urgent:u16  ages: count * u32 (ms)  numbers: count * u32  serials: count * u16
    figures: count * 38 bytes
    for each entry of a node with GPUs:  index:u16  13 bytes

Entry 0 is the sender's own, the next `urgent` ones are urgent news (type WINDOW_URGENT: the own one too).  All
numbers are little-endian and unsigned or half/single floats; ages are relative, so no clocks need agree and
nothing can come "from the future".  A whole message is checked a column at a time before any of it is used.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain
from math import isfinite
from struct import Struct, pack, unpack_from

import msgspec

from omcore.errors import LocalProtocolError, RemoteProtocolError
from omcore.types import GpuLoad, LoadSample

KIND = 0x42
WINDOW, WINDOW_URGENT, PULL = 0, 1, 2

HEAD = Struct("<BBHH")
# load own guest | cpu wait | memory used, total | cores speed | uptime | net in, out | jobs
FIGURES = Struct("<eeeBBIIeeIffHHH")
FIGURES_SIZE = FIGURES.size
ENTRY_FIGURES = Struct(f"{FIGURES_SIZE}s")
ENTRY_SIZE = 10 + FIGURES_SIZE
# cards | use | memory used, total | temperature | power
GPU = Struct("<BBIIBH")
ENTRY_GPU = Struct(f"<H{GPU.size}s")
WINDOW_LIMIT = 4096
ABSURD_AGE_MS = 24 * 3600 * 1000  # a correct node never forwards an entry that is a day old

MEMORY_UNIT = 64 * 1024
HALF_MAX = 65504.0
NET_MAX = 1e18
LEAST_CORES = 1 / 64
NO_WAIT = 255

# Which high bytes a column may hold: finite and not negative.  bytes.translate looks at a whole column in C.
_HALF_OK = bytes(range(0x7C))
_NET_OK = bytes(range(0x60))
_CPU_OK = bytes(range(201))
_WAIT_OK = bytes([*range(201), NO_WAIT])
_COLUMNS = (
    *((at, _HALF_OK) for at in (1, 3, 5, 17, 19)),
    *((at, _NET_OK) for at in (27, 31)),
    (6, _CPU_OK),
    (7, _WAIT_OK),
)


class Window(msgspec.Struct, frozen=True):
    """A validated message of load entries, with one sequence per field; entries 1 to `urgent` are urgent."""

    ages_ms: Sequence[int]
    numbers: Sequence[int]
    serials: Sequence[int]
    figures: bytes
    urgent: int
    own_urgent: bool
    gpus: dict[int, bytes] = {}  # by the index of the entry


def pack_figures(s: LoadSample) -> bytes:
    """Pack a sample into 38 bytes: loads to 0.1 %, CPU to 0.5 %, memory to 64 KiB; larger values are capped.

    GPUs add 13 bytes.
    Raises LocalProtocolError for NaN, infinity or a negative figure: a sensor's bug, not to be spread.
    """
    figures = (s.load, s.load_own, s.load_guest, s.cpu_percent, s.wait_percent or 0.0, s.cores, s.speed)
    rates = (s.uptime_s, s.net_in_bps, s.net_out_bps)
    counts = (s.mem_used_bytes, s.mem_total_bytes, s.jobs_here, s.jobs_guest, s.jobs_away)
    if not all(isfinite(value) and value >= 0 for value in (*figures, *rates, *counts)):
        raise LocalProtocolError(f"not a load sample: {s}")
    return FIGURES.pack(
        *(min(HALF_MAX, value) for value in figures[:3]),
        _percent(s.cpu_percent),
        NO_WAIT if s.wait_percent is None else _percent(s.wait_percent),
        *(min(0xFFFFFFFF, (size + MEMORY_UNIT // 2) // MEMORY_UNIT) for size in counts[:2]),
        *(min(HALF_MAX, value) for value in figures[5:]),
        min(0xFFFFFFFF, int(s.uptime_s)),
        *(min(NET_MAX, value) for value in rates[1:]),
        *(min(0xFFFF, value) for value in counts[2:]),
    ) + (_pack_gpu(s.gpu) if s.gpu else b"")


def _pack_gpu(gpu: GpuLoad) -> bytes:
    def capped(value: float, most: int) -> int:
        return round(max(0, min(most, value)))  # a driver's nonsense must not stop the load figures

    return GPU.pack(
        max(1, capped(gpu.cards, 0xFF)),
        NO_WAIT if gpu.busy_percent is None else capped(2 * gpu.busy_percent, 200),
        *(capped(size / MEMORY_UNIT, 0xFFFFFFFF) for size in (gpu.mem_used_bytes, gpu.mem_total_bytes)),
        capped(gpu.temperature_c, 0xFF),
        capped(gpu.power_w, 0xFFFF),
    )


def _unpack_gpu(data: bytes) -> GpuLoad:
    cards, busy, used, total, degrees, watts = GPU.unpack(data)
    percent = None if busy == NO_WAIT else busy / 2
    return GpuLoad(cards, percent, used * MEMORY_UNIT, total * MEMORY_UNIT, float(degrees), float(watts))


@lru_cache(maxsize=1024)  # boards are looked at more often than figures change; 0.6 MB when it is full
def unpack_figures(figures: bytes) -> LoadSample:
    """Decode the load sample from the validated bytes of one entry."""
    (load, own, guest, cpu, wait, used, total, cores, speed, uptime, net_in, net_out, *jobs) = FIGURES.unpack_from(
        figures
    )
    return LoadSample(
        load=load,
        load_own=own,
        load_guest=guest,
        cpu_percent=cpu / 2,
        wait_percent=None if wait == NO_WAIT else wait / 2,
        mem_used_bytes=used * MEMORY_UNIT,
        mem_total_bytes=total * MEMORY_UNIT,
        cores=max(LEAST_CORES, cores),  # others divide by it
        speed=max(LEAST_CORES, speed),
        uptime_s=float(uptime),
        net_in_bps=net_in,
        net_out_bps=net_out,
        jobs_here=jobs[0],
        jobs_guest=jobs[1],
        jobs_away=jobs[2],
        gpu=_unpack_gpu(figures[FIGURES_SIZE:]) if len(figures) > FIGURES_SIZE else None,
    )


def pack_window(
    ages_ms: Iterable[int],
    numbers: Iterable[int],
    serials: Iterable[int],
    figures: Sequence[bytes],
    urgent: int,
    own_urgent: bool,
) -> bytes:
    """Encode a board message: the sender's entry, then `urgent` urgent entries, then the rest."""
    count, type_ = len(figures), WINDOW_URGENT if own_urgent else WINDOW
    columns = pack(f"<BBHH{2 * count}I{count}H", KIND, type_, count, urgent, *ages_ms, *numbers, *serials)
    joined = b"".join(figures)
    if len(joined) == count * FIGURES_SIZE:
        return columns + joined
    gpus = (ENTRY_GPU.pack(at, one[FIGURES_SIZE:]) for at, one in enumerate(figures) if len(one) > FIGURES_SIZE)
    return b"".join((columns, *(one[:FIGURES_SIZE] for one in figures), *gpus))


def split_figures(window: Window) -> Iterator[bytes]:
    """Yield the sample bytes of each entry in a validated message."""
    each = chain.from_iterable(ENTRY_FIGURES.iter_unpack(window.figures))
    return (one + window.gpus.get(at, b"") for at, one in enumerate(each)) if window.gpus else each


def pack_pull() -> bytes:
    """Encode a request for the receiver's newest load entries."""
    return HEAD.pack(KIND, PULL, 0, 0)


def unpack_message(data: bytes, sender: int) -> Window | None:
    """Validate and decode a load message; None if it is a request for entries.  Raises RemoteProtocolError."""
    if len(data) < HEAD.size:
        raise RemoteProtocolError(f"board: {len(data)} bytes")
    kind, type_, count, urgent = HEAD.unpack_from(data)
    if kind != KIND or type_ > PULL:
        raise RemoteProtocolError(f"board: {kind=} type={type_}")
    if type_ == PULL:
        if len(data) != HEAD.size or count or urgent:
            raise RemoteProtocolError("board: a pull with a tail")
        return None
    end = HEAD.size + count * ENTRY_SIZE
    if not 1 <= count <= WINDOW_LIMIT or urgent >= count or len(data) < end:
        raise RemoteProtocolError(f"board: {count=} {urgent=} in {len(data)} bytes")
    columns = unpack_from(f"<{2 * count}I{count}H", data, HEAD.size)
    ages_ms = columns[:count]
    if max(ages_ms) > ABSURD_AGE_MS:
        raise RemoteProtocolError(f"board: an entry {max(ages_ms) / 1000:.0f} s old")
    figures = data[HEAD.size + 10 * count : end]
    for at, allowed in _COLUMNS:
        if figures[at::FIGURES_SIZE].translate(None, allowed):
            raise RemoteProtocolError(f"board: bad figure at byte {at}")
    if columns[count] != sender:
        raise RemoteProtocolError("board: the first entry is not the sender's own")
    numbers, serials = columns[count : 2 * count], columns[2 * count :]
    return Window(
        ages_ms,
        numbers,
        serials,
        figures,
        urgent=urgent,
        own_urgent=type_ == WINDOW_URGENT,
        gpus=_checked_gpus(data[end:], count),
    )


def _checked_gpus(tail: bytes, count: int) -> dict[int, bytes]:
    if len(tail) % ENTRY_GPU.size or len(tail) > count * ENTRY_GPU.size:
        raise RemoteProtocolError(f"board: {len(tail)} bytes behind {count} entries")
    gpus: dict[int, bytes] = dict(ENTRY_GPU.iter_unpack(tail))
    if gpus and not all(at < count and gpu[0] and gpu[1] in _WAIT_OK for at, gpu in gpus.items()):
        raise RemoteProtocolError("board: bad figures of GPUs")
    return gpus


def _percent(value: float) -> int:
    return min(200, round(value * 2))
