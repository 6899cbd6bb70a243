"""`make bench-loss`: a lab whose links lose packets; is anybody given up, and does the news stay fresh?

Brings up N hosts, lets each drop a share of what arrives (nftables), and waits; every engine's log tells whom it gave
up.  Nothing is left afterwards.

python -m tools.bench loss [-n 8] [--loss 0.05] [--minutes 10]
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import time
from functools import partial

from omcore.setup import lab
from tools.bench.judge import Number
from tools.bench.lab import Part
from tools.bench.tui_cost import cpu_seconds

LAB = "bench-loss"
OMVIEW = (sys.executable, "-P", "-m", "omview")
RULES = """
table inet omview_loss {{
  chain input {{ type filter hook input priority 0; iifname != "lo" numgen random mod 1000 < {permille} counter drop; }}
}}
"""
LOOK_S = 5.0


def on(node: str, *command: str, text: str = "") -> str:
    """Run something on a host; its output."""
    words = [*OMVIEW, "lab", "exec", "--name", LAB, node, "--", *command]
    done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"on {node}: {' '.join(command)}: {done.stderr.strip() or done.returncode}")
    return done.stdout


def given_up(node: str) -> int:
    """How often the engine of a host gave another one up."""
    said = on(node, "sh", "-c", "cat /run/omview-lab/state/omview/*/engine.log /run/omview-lab/engine.log")
    return sum("omcore.engine.node.node lost node=" in line for line in said.splitlines())


def dropped(node: str) -> int:
    """Packets that a host has dropped."""
    words = on(node, "nft", "list", "table", "inet", "omview_loss").split()
    return int(words[words.index("packets") + 1])


def measure(count: int, loss: float, minutes: float) -> list[Number]:
    """Watch a lab for so many minutes."""
    hosts = [host.name for host in lab.up(LAB, count).hosts]
    try:
        until = time.monotonic() + 60
        while on(hosts[0], "omview", "nodes", "--json").count('"up"') < count:
            if time.monotonic() > until:
                raise SystemExit("the hosts never met")
        for host in hosts:
            on(host, "nft", "-f", "-", text=RULES.format(permille=round(1000 * loss)))
        pids = [host.engine_pid for host in lab.status(LAB).hosts]
        begun, before = time.monotonic(), cpu_seconds(pids)
        ages: list[float] = []
        stale = looks = 0
        while time.monotonic() - begun < 60 * minutes:
            time.sleep(LOOK_S)
            nodes = json.loads(on(hosts[looks % count], "omview", "nodes", "--json"))
            ages += [node["age_s"] for node in nodes if node["age_s"] is not None]
            stale += sum(node["state"] != "up" for node in nodes)
            looks += 1
        took = time.monotonic() - begun
        lost = sum(given_up(host) for host in hosts)
        why = f"{count} nodes, {took / 60:.1f} min, {sum(map(dropped, hosts))} packets dropped ({100 * loss:g} %)"
        cpu = 100 * (cpu_seconds(pids) - before) / took / count
        return [
            Number("given up although they ran", lost, 0, "times", why),
            Number("shown as not up", 100 * stale / (looks * count), None, "%", "of the time"),
            Number("age of a figure, mean", statistics.fmean(ages), None, "s", f"most {max(ages):.2f} s"),
            Number("engine, CPU", cpu, None, "% of a core", ""),
        ]
    finally:
        lab.down(LAB)


def parts() -> dict[str, Part]:
    """Return its only part."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("-n", type=int, default=8)
    parser.add_argument("--loss", type=float, default=0.05)
    parser.add_argument("--minutes", type=float, default=10.0)
    asked = parser.parse_args()
    return {"loss": partial(measure, asked.n, asked.loss, asked.minutes)}
