"""Servers, callers and `--net home` jobs in a lab.  node1 is every job's home."""

from __future__ import annotations

import json
import select
import subprocess
import sys
import uuid
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from omcore.setup.lab.cluster_plan import host_address
from tests.support.lab.cluster import SECONDS, Cluster, finish

TRAFFIC = (sys.executable, "-I", str(Path(__file__).parents[3] / "tools/bench/programs/traffic.py"))
HOME, GUEST, SERVER = map(host_address, (1, 2, 3))
TOUR = ("node2", "node3", "node2", "node1")
Process = subprocess.Popen[bytes]


class Scene(ExitStack):
    """What one test starts; all of it is ended afterwards."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.cluster = cluster
        self.place = cluster.shared / f"net-{uuid.uuid4().hex[:8]}"
        self.place.mkdir()
        self.stop = str(self.place / "stop")

    def sh(self, node: str, script: str, undo: str = "") -> str:
        done = self.cluster.on(node, "sh", "-ec", script)
        if undo:
            self.callback(self.cluster.on, node, "sh", "-c", undo)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def beside(self, node: str, *command: str, ready: str = "up") -> Process:
        """Start a program that is no job, and wait for a line with `ready`."""
        process = self._start(node, "sh", "-c", 'echo $$; exec "$@"', "sh", *command)
        self.callback(self.cluster.on, node, "kill", hear(process, "").strip())
        hear(process, ready)
        return process

    def job(self, name: str, *words: str, ready: str | None = "up") -> Process:
        """Start `omview run --net home WORDS`, and wait for a line with `ready`."""
        process = self._start("node1", "omview", "run", "--name", name, "--net", "home", *words)
        self.callback(self.cluster.omview, "node1", "kill", "-s", "KILL", name)
        if ready is not None:
            hear(process, ready)
        return process

    def _start(self, node: str, *command: str) -> Process:
        words, pipe = self.cluster.words(node, *command), subprocess.PIPE
        process = subprocess.Popen(words, 0, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, cwd=self.place)
        self.enter_context(process)
        self.callback(process.wait, SECONDS)
        return process

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self.cluster.omview("node1", "run", *words)

    def who(self, node: str, host: str, port: int) -> str:
        return self.cluster.on(node, *TRAFFIC, "who", host, str(port)).stdout.strip()

    def tour(self, name: str) -> None:
        for node in TOUR:
            self.cluster.migrate(name, node)

    def figures(self, client: Process) -> dict[str, Any]:
        """Let the clients of `traffic.py` end; this one must have seen no fault."""
        Path(self.stop).touch()
        return dict(json.loads(ended_well(client).splitlines()[-1]))


def hear(process: Process, word: str) -> str:
    """Read up to a line with this word, and return it."""
    assert process.stdout is not None
    said = ""
    while select.select([process.stdout], [], [], SECONDS)[0] and (line := process.stdout.readline().decode()):
        if word in line:
            return line
        said += line
    raise AssertionError(f"{word!r} did not come: {said}")


def say(process: Process, line: str) -> None:
    assert process.stdin is not None
    process.stdin.write(line.encode() + b"\n")


def ended_well(process: Process) -> str:
    status, out, _ = finish(process)
    assert status == 0, out.decode()[-3000:]
    return out.decode()
