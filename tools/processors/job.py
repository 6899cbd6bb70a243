"""A job as a case drives it.  Its program prints "waits" where it wants to be moved, and then reads a line."""

from __future__ import annotations

import contextlib
import json
import os
import re
import select
import subprocess
from typing import Any, Self

from tools.machines.qemu import Failed
from tools.processors import nodes

_WAITS = "waits\n"


def same(what: str, found: object, expected: object) -> None:
    """Raise Failed unless the two are equal."""
    if found != expected:
        raise Failed(f"{what} {found!r}, not {expected!r}")


def mentions(said: str, pattern: str) -> None:
    """Raise Failed unless the text has this in it."""
    if not re.search(pattern, said := " ".join(said.split())):
        raise Failed(f"{pattern!r} is missing from: {said}")


class Process:
    """A line for the shell on a node, with its input and output here."""

    def __init__(self, node: str, line: str, user: str = "ana") -> None:
        pipe = subprocess.PIPE
        self._process = subprocess.Popen([*nodes.words(node, user), line], 0, stdin=pipe, stdout=pipe, stderr=pipe)
        self.output = self.errors = ""
        self._answered = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._process:
            self._process.kill()

    def waits(self) -> None:
        """Return when it waits for a line."""
        while self.output.count(_WAITS) <= self._answered:
            if not self._read():
                raise Failed(f"ended early with {self.result()!r} {self.errors}")

    def go(self, line: str = "\n") -> None:
        """Let it go on."""
        assert self._process.stdin is not None
        self._answered += 1
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(line.encode())

    def result(self) -> tuple[int, str]:
        """Let it run to its end; returns its exit status and output."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        while self._read():
            pass
        return self._process.wait(), self.output.replace(_WAITS, "")

    def ends_with(self, output: str) -> None:
        """Let it run to its end, which must be a success with exactly this output."""
        if (result := self.result()) != (0, output):
            raise Failed(f"ended with {result!r}, not {output!r} {self.errors}")

    def _read(self) -> bool:
        streams = [one for one in (self._process.stdout, self._process.stderr) if one and not one.closed]
        if not streams:
            return False
        if not (ready := select.select(streams, [], [], nodes.PATIENCE_S)[0]):
            raise Failed(f"hangs after {self.output!r} {self.errors}")
        if not (text := ready[0].read(1 << 16).decode(errors="backslashreplace")):
            ready[0].close()
        elif ready[0] is self._process.stdout:
            self.output += text
        else:
            self.errors += text
        return True


class Job(Process):
    """A job that begins on a node.  Its home is always x, where commands are fast."""

    def __init__(self, node: str, command: str, options: str = "", folder: str = "/srv/victims") -> None:
        self.name = f"job-{os.urandom(3).hex()}"
        super().__init__("x", f"cd {folder}; omview run --name {self.name} --on {node} {options} -- {command}; exit $?")

    def __exit__(self, *_: object) -> None:
        if self._process.poll() != 0:
            nodes.tries("x", f"omview kill -s KILL {self.name}")
        super().__exit__()

    def facts(self) -> dict[str, Any]:
        """What `omview jobs` says of it; {} before it has begun."""
        jobs = json.loads(nodes.run("x", "omview jobs --all --json"))
        return next((job for job in jobs if job["name"] == self.name), {})

    def try_move(self, node: str) -> str:
        """Move it now; returns the refusal, or ""."""
        status, said = nodes.tries("x", f"omview migrate --yes {self.name} {node}")
        return (" ".join(said.split()) or f"exit status {status}") if status else ""

    def move(self, node: str) -> None:
        """Move it when it waits."""
        self.waits()
        if refusal := self.try_move(node):
            raise Failed(f"did not move to {node}: {refusal}")

    def is_refused(self, node: str, reason: str) -> None:
        """Ask for a move when it waits; that must be refused for this reason."""
        self.waits()
        if not (refusal := self.try_move(node)):
            raise Failed(f"moved to {node}, and ended with {self.result()!r}")
        mentions(refusal, reason)

    def is_on(self, node: str, moves: int) -> None:
        """It must run or have ended there, after so many moves."""
        facts = self.facts()
        same("node and moves are", (facts["node"], facts["moves"]), (node, moves))
