"""Invented answers to `omview can-move`."""

from __future__ import annotations

from omcore.types import Check, Forecast

FINE = Check(True, False, "tree", "sleep 42: 1 process")
TRACED = Check(False, True, "traced", "sleep 42 is traced by gdb 7", "End the debugger first.")


def target(node: int, *checks: Check) -> Forecast:
    return Forecast(node, not checks, 0.1, 0.6, 0.12, 1 << 30, 2.0, "as fast as here", checks=checks, total_s=0.4)
