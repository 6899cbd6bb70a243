"""Where a user's job goes in control groups of version 2, laid out as systemd does."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from omcore.users.cgroups import LEAF, place_for

SLICE = "user.slice/user-1000.slice"
SESSION = f"{SLICE}/session-3.scope"


@pytest.mark.parametrize(
    ("limited", "caller", "place"),
    [
        ((), SESSION, ""),
        ((SLICE,), SESSION, f"{SLICE}/{LEAF}"),
        ((SLICE, SESSION), SESSION, SESSION),
        ((SLICE,), f"{SLICE}/ended.scope", f"{SLICE}/{LEAF}"),
    ],
)
def test_a_job_goes_as_deep_as_the_limits_do(tmp_path: Path, limited: tuple[str, ...], caller: str, place: str) -> None:
    for name in ("", "user.slice", SLICE, SESSION):
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name / "cgroup.controllers").write_text("cpu pids\n")
        (tmp_path / name / "cgroup.subtree_control").write_text("\n" if name == SESSION else "pids\n")
        (tmp_path / name / "cpu.max").write_text("max 100000\n")
        (tmp_path / name / "pids.max").write_text("25\n" if name in limited else "max\n")
    assert place_for(str(tmp_path / caller), os.getuid() + 1) == (place and str(tmp_path / place))
    assert place_for(str(tmp_path / caller), os.getuid()) == ""  # limits that he can lift himself
