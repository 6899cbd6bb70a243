"""Copy ahead on a distribution's own kernel."""

from __future__ import annotations

import json
from pathlib import Path

from tools.machines.qemu import Machine
from tools.machines.scenes import Cluster, until

CHURN = Path(__file__).parents[2] / "tests/support/scenes/churn.py"


def ahead(first: Machine, second: Machine) -> None:
    """an ordinary user's job that maps, moves and drops memory is copied ahead there and back; every page is right"""
    ana = Cluster(first, second)
    # Debian gives huge pages always, Ubuntu on request, and memory is put back differently into each.
    second.run("echo madvise >/sys/kernel/mm/transparent_hugepage/enabled", "root")
    first.push(CHURN)
    second.push(CHURN)
    ana.say("run --detach --name churn -- sh -c 'while sleep 8; do echo check; done | python3 churn.py 128'")
    until("churn has its memory", lambda: "exec" in ana.say("logs churn"))
    try:
        for to in (second, first):
            moved = json.loads(ana.say(f"migrate --json churn {to.name}"))
            print(f"    {moved}", flush=True)
            assert moved["ahead_bytes"] > 100 << 20, moved
            _checks_twice(ana)
    finally:  # or it slows all later scenes
        ana.say("kill churn")


def _checks_twice(ana: Cluster) -> None:
    before = ana.say("logs churn").count("check\n")
    until("churn finds its pages right", lambda: ana.say("logs churn").count("check\n") > before + 1, 120)
