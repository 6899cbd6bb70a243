"""What commands cost beside much work, also on a node that is not its home.  Parts of `python -m tools.bench queue`."""

from __future__ import annotations

import json
import os
import shlex
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.bench.cpu_clock import CpuClock
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PYTHON, Hosts, compile_all, hosts

TASKS, ARRAY, ROUNDS, ENDS = 20_000, 100_000, 3, 7
WHERE = {"node1": "at home", "node2": "on another node"}
_TIMED = """
import json, subprocess, sys, time
done = subprocess.run(["sh", "-ec", sys.argv[1]], stdout=subprocess.PIPE, check=True)
print(json.dumps([time.time(), done.stdout.count(b"\\n")]))
"""
_CLIENT = """
import asyncio, sys
from omcore.client import connect
async def main(what, name):
    async with await connect() as client:
        _, job = max((job.started_at, job.id) for job in (await client.snapshot()).jobs if job.name == name)
        if what == "wait":
            await client.wait(job)
        else:
            async for _, output in client.tasks_with_output(job):
                sys.stdout.buffer.write(output.streams[0][1])
asyncio.run(main(*sys.argv[1:]))
"""
_API = shlex.join([PYTHON, "-c", _CLIENT])


class _Site:
    """Two hosts, and a directory that they share."""

    def __init__(self, made: Hosts, clock: CpuClock, place: Path) -> None:
        self._made, self._clock, self.place = made, clock, place
        self._path = os.environ["PATH"]

    def install_slurm(self) -> None:
        """Put omview's commands in the place of Slurm's."""
        from tests.support.slurmkit import path_without_slurm  # the last release, which also runs this, lacks it

        self._path = path_without_slurm(self.place)
        self.shell(f"omview slurm install {self.place}")

    def shell(self, script: str, node: str = "node1") -> tuple[float, int]:
        """Run a script; return when it ended, and how many lines it printed."""
        path = f"PATH={self.place}:{Path(OMVIEW).parent}:{self._path}"
        ended, lines = json.loads(self._made.on(node, "env", "-C", str(self.place), path, PYTHON, "-c", _TIMED, script))
        return ended, lines

    def cpu_s(self, script: str, node: str = "node1", times: int = 1) -> float:
        """Return the CPU time of a command and of both engines, without that of entering the host."""

        def least(script: str) -> float:
            return min(self._clock.during(lambda: self.shell(script, node)) for _ in range(ROUNDS))

        return (least("; ".join([script] * times)) - least(":")) / times


@contextmanager
def _site() -> Iterator[_Site]:
    compile_all()
    clock = CpuClock()
    with (
        tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as place,
        hosts(f"bench-commands-{os.getpid()}", 2) as made,
    ):
        yield _Site(made, clock, Path(place))


def logs() -> Iterator[Number]:
    """The output of a list whose tasks have printed a line each, by `logs` and by the API, beside `tasks`."""
    with _site() as site:
        site.shell(f"seq {TASKS} | omview run -d --name list --each - -- echo result {{}}; omview wait list")
        for reader, script in (("logs", "omview logs list"), ("tasks_with_output", f"{_API} logs list")):
            for node, where in WHERE.items():
                began = time.time()
                ended, lines = site.shell(script, node)
                if lines != TASKS:
                    raise SystemExit(f"{reader} has printed {lines} lines {where}")
                ours, tasks = site.cpu_s(script, node), site.cpu_s("omview tasks list", node)
                why = f"{ours:.2f} s of CPU, done in {ended - began:.1f} s; tasks {tasks:.2f} s"
                yield Number(f"{reader} of {TASKS:,} tasks {where}", ours / tasks, 1.5, "x tasks", why)


def ends() -> Iterator[Number]:
    """From the last act of a job until the command that waits for it has exited."""
    job = "sh -c 'sleep {seconds}; date +%s.%N >ended'"
    ways = {
        f"wait for a {kind} {where}": (f"{start} {job}", f"omview wait {kind}", node)
        for kind, start in (("job", "omview run -d --name job --"), ("list", "omview run -d --name list --each one --"))
        for node, where in WHERE.items()
    }
    for node, where in WHERE.items():
        ways[f"Client.wait {where}"] = f"omview run -d --name job -- {job}", f"{_API} wait job", node
    ways["omview run, which is attached"] = ":", f"omview run -- {job}", "node1"
    ways["sbatch --wait"] = ":", f'sbatch -Q -o /dev/null --wait --wrap "{job}"', "node1"
    with _site() as site:
        (site.place / "one").write_text("1\n")
        for what, (start, wait, node) in ways.items():
            if "sbatch" in what:
                site.install_slurm()
            lags = []
            for at in range(ENDS):  # the ends fall on all phases of a poll
                site.shell(start.format(seconds=2 + at / ENDS))
                returned, _ = site.shell(wait.format(seconds=2 + at / ENDS), node)
                lags.append(returned - float((site.place / "ended").read_text()))
            yield Number(what, statistics.median(lags), None, "s", f"after the end; at worst {max(lags):.2f} s")


def array() -> Iterator[Number]:
    """Slurm's commands while a large array waits, beside `squeue` without any job."""
    with _site() as site:
        site.install_slurm()
        empty = site.cpu_s("squeue", times=5)
        site.shell("sbatch -o /dev/null --wrap 'sleep 3600'")
        site.shell(f"sbatch -d afterok:1 -a 1-{ARRAY} -o /dev/null --wrap true")
        (site.place / "index").write_text("5")
        scripts = {command: command for command in ("squeue", "squeue -j 2", "squeue -j 2_5", "sacct -j 2_5")}
        scripts["scancel of one task"] = "read n <index || :; echo $((n + 2)) >index; scancel 2_$n"
        for what, script in scripts.items():
            ours = site.cpu_s(script, times=5)
            why = f"{ours * 1e3:.0f} ms; an empty squeue {empty * 1e3:.0f} ms"
            yield Number(f"{what} beside {ARRAY:,} tasks", ours / empty, 3.0, "x empty", why)
