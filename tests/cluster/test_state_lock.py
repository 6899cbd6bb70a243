"""One engine at a time has a state directory."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from omcore.cluster.membership.copied_state import lock_state, unlock_state
from omcore.errors import ConfigError


def test_the_lock_is_free_although_a_child_still_has_its_descriptor(tmp_path: Path) -> None:
    lock = lock_state(tmp_path)
    inherited = os.dup(lock)
    with pytest.raises(ConfigError, match="already runs"):
        lock_state(tmp_path)
    unlock_state(lock)
    unlock_state(lock_state(tmp_path))
    os.close(inherited)
