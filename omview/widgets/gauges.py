"""Disks and GPUs of a node, a line each."""

from __future__ import annotations

from omcore.types import DiskView, GpuView
from omview import format as fmt
from omview.widgets.bars import share_bar
from omview.widgets.hardware import WARM_C
from omview.widgets.sheet import Sheet

SOON_S = 86400.0
LITTLE = 0.05  # a disk with a smaller free fraction is nearly full


def is_tight(disk: DiskView) -> bool:
    """Return True if a disk is nearly full, or will be within a day."""
    return disk.free_bytes < LITTLE * disk.total_bytes or (disk.full_in_s is not None and disk.full_in_s < SOON_S)


def disk_line(sheet: Sheet, x: int, y: int, width: int, disk: DiskView) -> None:
    """Draw a disk's path, usage and free space. A disk that is filling up shows the time left instead of its size."""
    tight, name = is_tight(disk), max(10, width - 46)
    sheet.put(x, y, fmt.cut_middle(disk.path, name), "text")
    at = x + width - 28
    share = 1 - disk.free_bytes / max(1, disk.total_bytes)
    share_bar(sheet, x + name + 1, y, at - x - name - 2, share, "busy" if tight else "mem")
    rest = f" of {fmt.mem(disk.total_bytes)}" if disk.full_in_s is None else f", full in {fmt.age(disk.full_in_s)}"
    free = f"{fmt.mem(disk.free_bytes) if disk.free_bytes else '0':>4}"
    sheet.ink(at, y, [(free, "busy b" if tight else "text b"), (f" free{rest}", "busy" if tight else "faint")])


def gpu_line(sheet: Sheet, x: int, y: int, width: int, gpu: GpuView) -> None:
    """Draw a GPU's name, utilisation, memory, temperature and power, where the driver reports them."""
    end, name = x + width, max(12, width - 46)
    sheet.put(x, y, fmt.cut_middle(gpu.name.removeprefix("NVIDIA ").removeprefix("GeForce "), name), "text")
    share_bar(sheet, x + name + 1, y, width - name - 34, (gpu.busy_percent or 0.0) / 100, "calm")
    sheet.right(end - 28, y, [(fmt.percent(gpu.busy_percent), "text b"), ("%", "faint")])
    if gpu.mem_total_bytes:
        sheet.right(
            end - 14, y, [(fmt.mem(gpu.mem_used_bytes), "text"), (f" of {fmt.mem(gpu.mem_total_bytes)}", "faint")]
        )
    if gpu.temperature_c is not None:
        spec = "busy b" if gpu.temperature_c >= WARM_C else "text"
        sheet.right(end - 7, y, [(f"{gpu.temperature_c:.0f}", spec), (" °C", "faint")])
    if gpu.power_w is not None:
        sheet.right(end, y, [(f"{gpu.power_w:.0f}", "text"), (" W", "faint")])
