"""How fast a core is: measured once, written down, measured again where that cannot be what it was."""

from __future__ import annotations

from pathlib import Path

import pytest

from omcore.host.sensors import speed
from omcore.host.sensors.speed import FILE, Measured, known_speed, measure
from omcore.protocol.codec import from_json, to_json
from omcore.types import replace

pytestmark = pytest.mark.io


def test_a_real_core_has_a_speed_of_the_right_magnitude() -> None:
    assert 0.01 < measure() < 100


def test_a_core_that_needs_twice_as_long_is_half_as_fast(monkeypatch: pytest.MonkeyPatch) -> None:
    looks = iter([0.5, 0.4, 0.4, 9.0, 0.4, 0.4])
    monkeypatch.setattr(speed, "_look", lambda: next(looks))
    monkeypatch.setattr(speed, "STANDARD", speed.ROUNDS / 0.2)
    assert measure() == 0.5


def test_it_is_measured_once_for_a_cpu(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(speed, "measure", lambda: 1.5)
    assert known_speed(tmp_path) == 1.5
    monkeypatch.setattr(speed, "measure", lambda: 2.5)
    assert known_speed(tmp_path) == 1.5
    noted = from_json((tmp_path / FILE).read_bytes(), Measured)
    for other in (replace(noted, cpu="another one"), replace(noted, yardstick=0), replace(noted, speed=1e9)):
        (tmp_path / FILE).write_bytes(to_json(other))
        assert known_speed(tmp_path) == 2.5
    (tmp_path / FILE).write_bytes(b"{")
    assert known_speed(tmp_path) == 2.5
    assert known_speed(tmp_path / "nowhere") == 2.5
