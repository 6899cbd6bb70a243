"""Interfaces come and go under two running engines, each in a network of its own that the test made."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY
from tools.bench import net as bench_net

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
    pytest.mark.skipif(shutil.which("nsenter") is None or shutil.which("ip") is None, reason="needs util-linux, ip"),
]

CABLE, WIFI = "10.91.1", "10.91.2"
SEEN_S = 60.0


class Host:
    """A network namespace, kept by a sleeping process."""

    def __init__(self, enter: tuple[str, ...] = ()) -> None:
        words = (*enter, "unshare", *(() if enter else ("--user", "--map-root-user")), "--net", "sleep", "600")
        self._own = os.readlink("/proc/self/ns/net")
        self.keeper = subprocess.Popen(words)
        bench_net.wait_for(self._apart, 20.0, 0.01)
        self.enter = ("nsenter", "-t", str(self.keeper.pid), "-U", "-n", "--preserve-credentials")

    def _apart(self) -> bool:
        with open(f"/proc/{self.keeper.pid}/cmdline", "rb") as file:
            return file.read().startswith(b"sleep") and os.readlink(f"/proc/{self.keeper.pid}/ns/net") != self._own

    def ip(self, *words: str) -> None:
        subprocess.run([*self.enter, "ip", *words], check=True, capture_output=True)

    def end(self) -> None:
        self.keeper.kill()
        self.keeper.wait()


@pytest.fixture
def hosts() -> Iterator[tuple[Host, Host]]:
    """Two hosts with two wires between them; addresses on the first only."""
    made: list[Host] = []
    try:
        one = Host()
        made.append(one)
        made.append(Host(one.enter))
        other = made[1]
        for wire in ("cable", "wifi"):
            one.ip("link", "add", wire, "type", "veth", "peer", "name", wire, "netns", str(other.keeper.pid))
            for host in made:
                host.ip("link", "set", wire, "up")
        for last, host in enumerate(made, 1):
            host.ip("link", "set", "lo", "up")
            host.ip("addr", "add", f"{CABLE}.{last}/24", "dev", "cable")
        yield one, other
    finally:
        for host in reversed(made):
            host.end()


@pytest.fixture
def engines(hosts: tuple[Host, Host], monkeypatch: pytest.MonkeyPatch) -> Iterator[list[bench_net.Engine]]:
    monkeypatch.setattr(bench_net, "address", lambda number: f"{CABLE}.{number}")
    root = Path(tempfile.mkdtemp(prefix="omlisten"))
    running: list[bench_net.Engine] = []
    try:
        for number, (host, home) in enumerate(zip(hosts, bench_net.prepare(root, 2, discover=False), strict=True), 1):
            file = home / "config/omview/config.toml"
            file.write_text("".join(line for line in file.open() if not line.startswith("listen")))
            child = subprocess.Popen(
                [*host.enter, bench_net.PYTHON, *bench_net.SERVE, "serve"],
                env=bench_net.environment(home),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd="/",
            )
            running.append(bench_net.Engine(number, home, child))
        for engine in running:
            bench_net.wait_for(partial(bench_net.answer, [engine]), SEEN_S)
        yield running
    finally:
        bench_net.stop(running)
        shutil.rmtree(root)


def listening(engine: bench_net.Engine) -> set[str]:
    """Hosts at which an engine says that it listens."""
    net = engine.ask("net")
    assert isinstance(net, dict)
    addresses = net["listening"]
    assert isinstance(addresses, list)
    return {address.rpartition(":")[0] for address in addresses}


def dialled(engine: bench_net.Engine) -> str:
    """Where it reaches the other one."""
    net = engine.ask("net")
    assert isinstance(net, dict)
    peers = net["peers"]
    assert isinstance(peers, list)
    peer = peers[0]
    return str(peer["address"]).rpartition(":")[0] if peer["link"] == "up" else ""


def test_an_address_that_comes_is_used_and_one_that_goes_is_given_up(
    hosts: tuple[Host, Host], engines: list[bench_net.Engine]
) -> None:
    one, other = engines
    for engine in engines:
        bench_net.wait_for(partial(bench_net.sees_all, engine, 2), SEEN_S)
    assert (listening(one), listening(other)) == ({f"{CABLE}.1"}, {f"{CABLE}.2"})
    assert dialled(one) == f"{CABLE}.2"

    for last, host in enumerate(hosts, 1):  # a Wi-Fi is found
        host.ip("addr", "add", f"{WIFI}.{last}/24", "dev", "wifi")
    bench_net.wait_for(lambda: listening(one) == {f"{CABLE}.1", f"{WIFI}.1"}, SEEN_S)
    bench_net.wait_for(lambda: listening(other) == {f"{CABLE}.2", f"{WIFI}.2"}, SEEN_S)
    assert dialled(one) == f"{CABLE}.2"  # undisturbed

    for last, host in enumerate(hosts, 1):  # and the cable is pulled out
        host.ip("addr", "del", f"{CABLE}.{last}/24", "dev", "cable")
    bench_net.wait_for(lambda: listening(one) == {f"{WIFI}.1"} and listening(other) == {f"{WIFI}.2"}, SEEN_S)
    bench_net.wait_for(lambda: dialled(one) == f"{WIFI}.2" and dialled(other) == f"{WIFI}.1", SEEN_S)
    for engine in engines:
        bench_net.wait_for(partial(bench_net.sees_all, engine, 2), SEEN_S)
    assert bench_net.false_losses(engines, ()) == []  # each found the other's other address soon enough
