"""Names for the explorer's cases, and a mutation that it must catch."""

from __future__ import annotations

import msgspec
import pytest

from omcore.handoff import source, table
from omcore.handoff.machine import Timer
from omcore.handoff.records import CopyState as C
from tests.handoff.explorer import Bounds


def name(bounds: Bounds) -> str:
    shown = {k: v for k, v in msgspec.structs.asdict(bounds).items() if v != getattr(Bounds(), k)}
    return "-".join(f"{k}={''.join(v) if isinstance(v, tuple) else v}" for k, v in shown.items()) or "plain"


Patch = pytest.MonkeyPatch


def source_resumes_on_a_timeout(patch: Patch) -> Bounds:
    patch.setitem(table.PARTICIPANT_TIMERS, (C.SEALED, Timer.SILENT), lambda p: source.undo(p, "late"))
    return Bounds()
