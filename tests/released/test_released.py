"""What a released version offered is still offered, and what it stored still opens."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.host.criu import find_criu
from tests.released import messages, surface
from tests.released.unpack import LATEST
from tests.support.tiers import long_except

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
STATES = sorted(path.name for path in HERE.glob("state-*.tar.xz"))
PROMISED = set((HERE / f"surface-{LATEST}.txt").read_text("utf-8").splitlines())
PRINTED = {line for line in PROMISED if line.startswith("printed ")}
RETIRED = (
    *("AskMachine.shares", "BeginPart.workers", "CheckNeeds.lazy", "DeputyStates.wakes", "Examine.lazy"),
    *("ExaminePart.workers", "Launched.descriptors", "MachineTold.shared", "NeedsChecked.home_net"),
    *("Launch.in_memory", "NeedsChecked.workers", "NodeInfo.knows", "TakeCheckpoint.changes"),
    *("front end Attached.descriptors", "front end Hello.knows"),
)
"""Optional fields that nobody sends any more.  A receiver of the last release uses their defaults."""
as_root = pytest.mark.skipif(os.geteuid() != 0 or find_criu() is None, reason="it takes root and CRIU")


def test_commands_settings_keys_and_the_client_are_all_there() -> None:
    assert len(PROMISED) > 1000
    offered = {line for part in surface.WRITTEN for line in part()}
    offered |= {f"{line} | None" for line in offered if " -> " in line}  # no caller misses a result of None
    assert sorted(PROMISED - PRINTED - offered) == []


def test_messages_have_gained_and_lost_only_optional_fields() -> None:
    """They pass between releases during an update."""
    released, today = set((HERE / f"messages-{LATEST}.txt").read_text("utf-8").splitlines()), messages.lines()
    retired = {line for line in released if line.partition(":")[0] in RETIRED and line.endswith("optional")}
    retired |= {line for line in released if line.startswith("Share.")}  # only `AskMachine.shares` held these
    retired |= {line for line in released if "FetchFiles" in line}  # a move never joins two releases
    assert sorted(released - today) == sorted(retired)
    records = {line.partition(".")[0] for line in released}
    assert [line for line in today - released if line.partition(".")[0] in records and line.endswith("required")] == []


@as_root
@pytest.mark.lab
def test_every_json_field_is_still_printed_and_is_in_the_manual() -> None:
    printed = set(surface.printed())
    # An empty list shows no fields, and those of an audit line depend on what happened.
    objects = {line.rpartition(".")[0] for line in printed if "omview audit" not in line}
    assert len(objects) > 25
    assert sorted(line for line in PRINTED - printed if line.rpartition(".")[0] in objects) == []
    described = set(
        re.findall(r"\w+", " ".join((surface.ROOT / "docs/reference/json.md").read_text("utf-8").split("`")[1::2]))
    )
    assert sorted(line for line in printed if line.rpartition(".")[2] not in described) == []


@as_root
@pytest.mark.lab
@pytest.mark.parametrize("state", long_except(STATES, f"state-{LATEST}.tar.xz"))
def test_stored_state_opens_whole(state: str) -> None:
    words = [
        sys.executable,
        str(HERE / "state_check.py"),
        str(HERE / state),
        str(Path(sys.executable).parent / "omview"),
    ]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert [line for line in done.stdout.splitlines() if not line.startswith("ok")] == ["all is there"], done.stderr
