"""`make bench-net-home`: what `run --net home` costs, beside pasta and the plain network in the same lab.

node1 is the home, node2 the guest, and node3 has the servers and callers.
"""

from __future__ import annotations

import json
import os
import shlex
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from omcore.common.paths import find_paths
from omcore.host.criu import find_criu
from omcore.pods.home_network.requirements import find_passt
from tests.support.lab.cluster import Cluster
from tests.support.lab.netkit import GUEST, HOME, SERVER, TRAFFIC, Process, Scene, ended_well, hear, say
from tools.bench.judge import Number
from tools.bench.lab import PROGRAMS, Part, chosen, hosts, wait_for

HOPS, ROUNDS, IDLE_JOBS = 10, 3, 10
GIGABIT = "1 Gbit/s"
WAYS = ("plain", "pasta", "home", "guest")
BARE = (sys.executable, str(PROGRAMS / "bare_line.py"))
CARRIERS = "homenet[.]relay|bin/pas[st]"
"""Command lines of the relay, passt and pasta."""


def read_all(scene: Scene, pattern: str, file: str) -> list[str]:
    """Return the lines of a file in /proc of matching processes at home and at the guest, each behind "node:pid"."""
    script = f"for pid in $(pgrep -f '{pattern}'); do sed s/^/$(hostname):$pid\\ / /proc/$pid/{file} || true; done"
    return [line for node in ("node1", "node2") for line in scene.sh(node, script).splitlines()]


def cpu_clock(scene: Scene) -> Callable[[], float]:
    """Return a function that tells the CPU seconds of what carries traffic, from now on."""

    def read() -> dict[str, int]:
        return {words[0]: int(words[1]) for words in map(str.split, read_all(scene, CARRIERS, "schedstat"))}

    before = read()
    return lambda: sum(used - before.get(process, 0) for process, used in read().items()) / 1e9


def mib(scene: Scene, pattern: str) -> float:
    """Return the proportional memory of matching processes."""
    return sum(int(line.split()[2]) for line in read_all(scene, pattern, "smaps_rollup") if " Pss:" in line) / 1024


def download(scene: Scene, way: str) -> tuple[float, float]:
    """Run iperf3 in one of four ways; return MB/s, and CPU seconds for each GB of what carries the traffic."""
    command = ("sh", "-c", f"echo up; read go; iperf3 -c {SERVER} -R -t 2 -J | tr -d '\\n'; echo; read go; true")
    if way in ("home", "guest"):
        client = scene.job("iperf", "--on", "node1" if way == "home" else "node2", *command)
    else:
        client = scene.beside("node2", *(_pasta() if way == "pasta" else ()), *command)
    cpu_s = cpu_clock(scene)
    say(client, "")
    received = json.loads(hear(client, "{"))["end"]["sum_received"]
    used = cpu_s()
    ended_well(client)
    return received["bits_per_second"] / 8e6, used / (received["bytes"] / 1e9)


def _pasta() -> list[str]:
    program = find_passt(find_paths().criu, find_criu())
    if program is None:
        raise SystemExit("no passt: make criu")
    *loader, passt = program.passt
    pasta = [*loader, "--argv0", "pasta", passt] if loader else [str(Path(passt).with_name("pasta"))]
    stay_root = ["--runas", "0", "--netns-only"] if os.geteuid() == 0 else []
    return [*pasta, *stay_root, "-f", "-q", "--config-net", "--"]


def bare_hops(scene: Scene) -> tuple[float, float]:
    """Return the least CPU s/GB of what pasta does without: the socket to passt, and an encrypted line."""
    taker = scene.beside("node2", *BARE, "take", GUEST)
    line = float(scene.sh("node1", shlex.join((*BARE, "give", GUEST)))) + float(ended_well(taker))
    return float(scene.sh("node1", shlex.join((*BARE, "pair")))), line


def cost(scene: Scene) -> Iterator[Number]:
    """Speed and CPU of a download, where nothing but the CPU limits it and at 1 Gbit/s."""
    scene.beside("node3", "iperf3", "-s", "--forceflush", "-i", "0", ready="listening")
    rounds = [({way: download(scene, way) for way in WAYS}, bare_hops(scene)) for _ in range(ROUNDS)]
    pair, line = (statistics.median(bare[at] for _, bare in rounds) for at in (0, 1))
    print(f"      bare socket pair {pair:.2f} CPU s/GB, bare encrypted line {line:.2f} CPU s/GB")
    yield from compared("no cable", [downloads for downloads, _ in rounds], pair, line)
    for node in ("node1", "node3"):
        scene.sh(
            node, "tc qdisc add dev eth0 root tbf rate 1gbit burst 512k latency 20ms", "tc qdisc del dev eth0 root"
        )
    yield from compared(GIGABIT, [{way: download(scene, way) for way in WAYS}], pair, line)


def compared(link: str, rounds: list[dict[str, tuple[float, float]]], pair: float, line: float) -> Iterator[Number]:
    """Hold the medians of downloads against the goals, each beside what limits it."""
    speed, cpu = ({way: statistics.median(one[way][at] for one in rounds) for way in WAYS} for at in (0, 1))
    for way in WAYS:
        print(f"      {link}, {way:6}{speed[way]:8.0f} MB/s {cpu[way]:6.2f} CPU s/GB", flush=True)
    for way, hops in (("home", pair), ("guest", pair + line)):
        why = f"1.25 x the {cpu['pasta'] + hops:.2f} of pasta and the bare hops"
        limit = 1.25 * (cpu["pasta"] + hops)
        yield Number(f"CPU, {way}, {link}", cpu[way], limit, "s/GB", why)
    if link == GIGABIT:
        what, why = f"download at home, {link}", f"pasta {speed['pasta']:.0f} MB/s"
        yield Number(what, speed["home"], None, "MB/s", why, more_is_better=True, rival=("pasta", speed["pasta"]))
        pasta = "pasta", 1e3 / speed["pasta"]
        why = f"95 % of plain; it has {speed['guest'] / speed['plain']:.0%}"
        yield Number(
            f"guest's download, {link}", 1e3 / speed["guest"], 1e3 / speed["plain"] / 0.95, "s/GB", why, rival=pasta
        )


def hop(scene: Scene, name: str) -> list[tuple[float, float]]:
    """Move a job to and fro; return when each hop began, and its freeze."""
    hops = []
    for number in range(HOPS):
        hops.append((time.time(), scene.cluster.migrate(name, "node1" if number % 2 else "node2")["freeze_s"]))
        time.sleep(1.0)  # traffic is at full speed again
    return hops


def stall(what: str, scene: Scene, client: Process, hops: list[tuple[float, float]]) -> Number:
    """Compare the longest wait that a client saw in each hop with that hop's freeze."""
    stalls = scene.figures(client)["stalls"]
    ends = [began for began, _ in hops[1:]] + [time.time()]
    beyond = [
        1e3 * (max((last - first for first, last in stalls if began < last <= end), default=0.0) - freeze_s)
        for (began, freeze_s), end in zip(hops, ends, strict=True)
    ]
    freeze_ms = 1e3 * statistics.median(freeze_s for _, freeze_s in hops)
    why = f"worst of {HOPS} hops; median {statistics.median(beyond):.0f}, freeze {freeze_ms:.0f}"
    return Number(f"stall beyond freeze, {what}", max(beyond), None, "ms", why)


def stalls(scene: Scene) -> Iterator[Number]:
    """What a client notices of its own moves."""
    scene.beside("node3", *TRAFFIC, "serve", "7000")
    for role, what in (("talk", "echo"), ("get", "download"), ("put", "upload")):
        with Scene(scene.cluster) as one:
            client = one.job(role, *TRAFFIC, role, SERVER, "7000", one.stop)
            yield stall(what, one, client, hop(one, role))


def callers(scene: Scene) -> Iterator[Number]:
    """What callers notice of a server's moves.  A reset or a wrong byte ends the measurement."""
    scene.job("server", "--port", "8080", *TRAFFIC, "serve", "8080")
    roles = ("talk", "call", "call", "call")
    steady, *calling = (scene.beside("node3", *TRAFFIC, role, HOME, "8080", scene.stop) for role in roles)
    yield stall("caller", scene, steady, hop(scene, "server"))
    print(
        f"      {sum(scene.figures(one)['rounds'] for one in calling)} callers in {HOPS} hops, and no reset", flush=True
    )


def idle(scene: Scene) -> Iterator[Number]:
    """What jobs cost that use no network.  The first one starts the relay."""
    wait_for(lambda: not mib(scene, CARRIERS), 60)
    each = {}
    for net in ("host", "home"):
        with Scene(scene.cluster) as one:
            sizes = []
            for number in range(IDLE_JOBS + 1):
                one.job(f"{net}{number}", "--net", net, "sh", "-c", "echo up; read go")
                sizes.append(mib(scene, f"{CARRIERS}|shim[.]main"))
            each[net] = (sizes[-1] - sizes[0]) / IDLE_JOBS
            if net == "home":
                cpu_s = cpu_clock(scene)
                time.sleep(10)
                percent, relay = 10 * cpu_s() / len(sizes), mib(scene, CARRIERS)
    yield Number(
        "idle job, memory more", each["home"] - each["host"], 1.0, "MiB", f"all share a relay of {relay:.0f} MiB"
    )
    yield Number("idle job, relay's CPU", percent, 0.05, "% of a core", "top shows 0.0", noise=0.03)


def in_lab(measure: Callable[[Scene], Iterator[Number]]) -> Iterator[Number]:
    """Measure in a new lab."""
    with (
        tempfile.TemporaryDirectory(dir=Path.home()) as shared,
        hosts(f"net-{os.getpid()}", 3, cpu=os.cpu_count()) as lab,
    ):
        cluster = Cluster(lab.name, Path(shared))
        with Scene(cluster) as scene:
            yield from measure(scene)
        cluster.close()


def parts() -> dict[str, Part]:
    """Return the parts that the command line asks for."""
    return chosen({part.__name__: partial(in_lab, part) for part in (idle, cost, stalls, callers)}, sys.argv[1:])
