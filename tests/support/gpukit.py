"""The files of a graphics card, as the kernel shows them."""

from __future__ import annotations

from pathlib import Path

AMD = {
    "device/vendor": "0x1002",
    "device/gpu_busy_percent": 71,
    "device/mem_info_vram_used": 1 << 30,
    "device/mem_info_vram_total": 8 << 30,
    "device/hwmon/hwmon3/temp1_input": 64000,
    "device/hwmon/hwmon3/power1_average": 212_000_000,
}


def card(root: Path, name: str, files: dict[str, object]) -> None:
    for file, value in files.items():
        path = root / "sys/class/drm" / name / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{value}\n")
