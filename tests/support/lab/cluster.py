"""A lab of real hosts with real engines, and what the end-to-end tests do on it: run, move, look."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.lab.door import Door
from tests.support.waiting import wait_for

OMVIEW = (sys.executable, "-P", "-m", "omview")
SECONDS = 60.0

TICKER = """
import mmap, os, sys, time
if sys.argv[3:]:
    script, log = open(sys.argv[0]), open(sys.argv[3], "w")
    mapped = mmap.mmap(script.fileno(), 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
number = 0
while number < 10 or not os.path.exists(sys.argv[1]):
    print(number, flush=True)
    if number % 10 == 0:
        print("e", number, file=sys.stderr, flush=True)
    number += 1
    time.sleep(0.005)
sys.exit(int(sys.argv[2]))
"""
"""Counts to ten, and on until a file appears, so that no test depends on how fast the machine is.

With a third argument it holds that file open for writing, and its script open and mapped.
"""


@dataclass(frozen=True)
class Cluster:
    """The lab, by name, with a directory that all its hosts see.

    `mounted` is a directory in it that each host has mounted as from a file server: with its own device number, cache
    and locks.  Tickers work there.  None if FUSE cannot be used.
    """

    name: str
    shared: Path
    mounted: Path | None = None
    doors: dict[str, Door] = field(default_factory=dict)

    def words(self, node: str, *command: str) -> list[str]:
        """The command line that runs `command` on a host."""
        return [*OMVIEW, "lab", "exec", "--name", self.name, node, "--", *command]

    def on(self, node: str, *command: str, timeout: float = SECONDS) -> subprocess.CompletedProcess[str]:
        """Run a command on a host and wait for it."""
        if node not in self.doors:
            self.doors[node] = Door(self.words(node), self.shared / f"door-{self.name}-{node}", SECONDS)
        return self.doors[node].run(command, timeout)

    def close(self) -> None:
        """Shut the doors into the hosts."""
        while self.doors:
            self.doors.popitem()[1].close()

    def omview(self, node: str, *words: str) -> subprocess.CompletedProcess[str]:
        """Run an omview verb on a host."""
        return self.on(node, "omview", *words)

    def start(self, node: str, *words: str, **streams: Any) -> subprocess.Popen[bytes]:
        """Start `omview run WORDS` on a host with pipes as its streams."""
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **streams}
        return subprocess.Popen(self.words(node, "omview", "run", *words), **{"cwd": self.shared, **streams})

    def ticker(self, name: str, status: int = 0, *options: str) -> subprocess.Popen[bytes]:
        """Start a counting job and wait until it runs; `stop` ends it."""
        stop = self.shared / f"stop-{name}"
        stop.unlink(missing_ok=True)
        command = ["python3", "ticker.py", str(stop), str(status), *([f"log-{name}"] if self.mounted else [])]
        job = self.start("node1", "--name", name, *options, "--", *command, cwd=self.mounted or self.shared)
        self.until(name, state="running")
        return job

    def stop(self, name: str) -> None:
        """Let a ticker end."""
        (self.shared / f"stop-{name}").touch()

    def jobs(self, node: str = "node1") -> dict[str, dict[str, Any]]:
        """All jobs by name, as a host sees them; of namesakes the one that has not ended."""
        answer = self.omview(node, "jobs", "--all", "--json")
        assert answer.returncode == 0, answer.stderr
        return {job["name"]: job for job in sorted(json.loads(answer.stdout), key=_lives)}

    def migrate(self, job: str, to: str, node: str = "node1", files: str = "") -> dict[str, Any]:
        """Move a job, whatever it loses; it must succeed."""
        words = "migrate", job, to, "--json", *(("--files", files) if files else ())
        answer = self.omview(node, *words)
        if answer.returncode and "--yes" in answer.stdout:  # benchmarks also run the last release, which may lack it
            answer = self.omview(node, *words, "--yes")
        assert answer.returncode == 0, answer.stdout + answer.stderr
        moved: dict[str, Any] = json.loads(answer.stdout)
        assert moved["ok"]
        return moved

    def until(self, job: str, node: str = "node1", **fields: Any) -> dict[str, Any]:
        """Wait until a job is listed with these fields."""

        def listed() -> dict[str, Any]:
            found = self.jobs(node).get(job, {})
            return found if found and all(found[key] == value for key, value in fields.items()) else {}

        return wait_for(listed, SECONDS, lambda: f"{job} never had {fields}: {self.jobs(node).get(job)}")

    def engine(self, node: str) -> list[str]:
        """PIDs of the engine of a host, as seen there."""
        script = (
            "for p in /proc/[0-9]*; do tr '\\0' ' ' <$p/cmdline 2>/dev/null | grep -q 'omview.* serve *$'"
            " && basename $p; done"
        )
        return self.on(node, "sh", "-c", script).stdout.split()

    def restart(self, node: str, *env: str) -> None:
        """Kill the engine of a host without warning and start another one, with changes to its environment."""
        pids = self.engine(node)
        if pids:
            self.on(node, "kill", "-9", *pids)
        again = self.on(node, "env", *env, "omview", "serve", "--daemon")
        assert again.returncode == 0, again.stderr

    def end_jobs(self) -> None:
        """Kill all jobs, so that their names and places are free again."""
        for job in self.living():
            self.omview("node1", "kill", "-s", "KILL", job)
        deadline = time.monotonic() + 10
        while self.living() and time.monotonic() < deadline:
            time.sleep(0.05)  # the CPU is for what is awaited

    def living(self) -> list[str]:
        """The ids of the jobs that have not ended."""
        return [job["id"] for job in self.jobs().values() if _lives(job)]

    def leftovers(self) -> list[str]:
        """Image files on any host: there must be none once moves have ended."""
        found = []
        for node in ("node1", "node2", "node3"):
            listed = self.on(node, "find", "/dev/shm", "-name", "*.img")
            found += [f"{node}:{line}" for line in listed.stdout.split()]
        return found


def _lives(job: dict[str, Any]) -> bool:
    return job["state"] not in ("ended", "lost")


def finish(process: subprocess.Popen[bytes]) -> tuple[int, bytes, bytes]:
    """Wait for a job's deputy: status, output, errors."""
    out, err = process.communicate(timeout=SECONDS)
    return process.returncode, out, err


def counted(out: bytes, least: int = 10) -> int:
    """How far the ticker counted; fails on the first number that is missing, doubled or cut."""
    lines = out.split(b"\n")
    assert lines.pop() == b""
    for number, line in enumerate(lines):
        assert line == b"%d" % number, f"line {number} is {line!r}"
    assert len(lines) >= least
    return len(lines)


@contextlib.contextmanager
def run_lock(cluster):
    """Gives each host a /run/lock, which a lab's hosts lack."""
    nodes = "node1", "node2", "node3"
    for node in nodes:
        assert cluster.on(node, "mkdir", "-m", "1777", "/run/lock").returncode == 0
    try:
        yield
    finally:
        for node in nodes:
            cluster.on(node, "rm", "-r", "/run/lock")


class Screen:
    """A program in a terminal of our own: type, and wait for what appears."""

    def __init__(self, words: Sequence[str], rows: int = 24, cols: int = 80, cwd: Path | None = None) -> None:
        self.pid, self._fd = pty.fork()
        if self.pid == 0:
            try:
                # Before the program starts: a shell that hears of a new size draws its prompt again.
                fcntl.ioctl(0, termios.TIOCSWINSZ, struct.pack("HHHH", rows, cols, 0, 0))
                if cwd is not None:
                    os.chdir(cwd)
                os.environ.update(TERM="xterm-256color", PS1="$ ", LANG="C.UTF-8", PYTHON_BASIC_REPL="1")
                os.execvp(words[0], list(words))
            finally:
                os._exit(127)
        self.resize(rows, cols)
        self.seen = ""

    def resize(self, rows: int, cols: int) -> None:
        """Change the window."""
        fcntl.ioctl(self._fd, termios.TIOCSWINSZ, struct.pack("HHHH", rows, cols, 0, 0))

    def type(self, text: str) -> None:
        """Type."""
        os.write(self._fd, text.encode())

    def wait(self, pattern: str, seconds: float = SECONDS) -> str:
        """Read until the pattern appears after what was waited for before; returns what was read."""
        deadline = time.monotonic() + seconds
        while not (found := re.search(pattern, self.seen)):
            left = deadline - time.monotonic()
            assert left > 0, f"{pattern!r} did not appear in {self.seen[-2000:]!r}"
            if select.select([self._fd], [], [], left)[0]:
                try:
                    data = os.read(self._fd, 65536)
                except OSError:
                    data = b""
                assert data, f"the program ended before {pattern!r}: {self.seen[-2000:]!r}"
                self.seen += data.decode(errors="replace")
        text, self.seen = self.seen[: found.end()], self.seen[found.end() :]
        return text

    def status(self) -> int:
        """Wait for the end; exit code or minus the signal."""
        while True:
            try:
                if not os.read(self._fd, 65536):
                    break
            except OSError:
                break
        _, status = os.waitpid(self.pid, 0)
        self.pid = 0
        return os.waitstatus_to_exitcode(status)

    def close(self) -> None:
        """End what is left."""
        if self.pid:
            os.kill(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)
        os.close(self._fd)
