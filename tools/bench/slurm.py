"""What a single job of `sbatch` and a poll cost, beside the real Slurm.  A part of `python -m tools.bench queue`.

A job's CPU time is that of the whole machine, so nothing else may run.
"""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.slurm.lab import CAN_RUN, slurm_site
from tools.bench.judge import Number
from tools.bench.lab import OMVIEW, PYTHON, compile_all, cpu_each_ms, hosts

JOBS, WAITING = 60, 100
_SUBMIT = f"""
for n in $(seq {JOBS - 1}); do sbatch -Q -o /dev/null --wrap true; done
sbatch -Q -o /dev/null --wait --wrap true; while [ -n "$(squeue -h)" ]; do sleep 1; done
"""
_FILL = f"""
first=$(sbatch --parsable -o /dev/null --wrap 'sleep 600')
for n in $(seq {WAITING}); do sbatch -Q -J waits -d afterok:$first --wrap true; done
"""
_POLLS = {"squeue": ["squeue"], "sacct": "sacct -X -nP -o JobIdRaw,State --name waits".split()}
_MEDIANS = """
import json, os, statistics, subprocess, sys
def cpu_ms(words):
    _, status, used = os.wait4(subprocess.Popen(words, stdout=subprocess.DEVNULL).pid, 0)
    assert status == 0, words
    return (used.ru_utime + used.ru_stime) * 1e3
rounds = [[cpu_ms(words) for words in json.loads(sys.argv[1])] for _ in range(15)]
print(json.dumps([statistics.median(times) for times in zip(*rounds)]))
"""


def _each_ms(shell: Callable[[str], str]) -> float:
    shell("sbatch -Q -o /dev/null --wait --wrap true")  # the first job starts helpers
    return cpu_each_ms(lambda: shell(_SUBMIT), JOBS)


def single() -> list[Number]:
    """Jobs that do nothing, each from a call of `sbatch`; then polls while a hundred wait."""
    from tests.support.slurmkit import path_without_slurm  # the last release, which also runs this, lacks it

    compile_all()
    name = f"bench-slurm-{os.getpid()}"
    with tempfile.TemporaryDirectory(prefix=".omview-bench-", dir=Path.home()) as place, hosts(name, 3, 2.0) as lab:
        path = f"{place}:{path_without_slurm(place)}"

        def shell(script: str, *words: str) -> str:
            return lab.on("node1", "env", "-C", place, f"PATH={path}", "sh", "-ec", script, "sh", *words)

        shell('"$@"', OMVIEW, "slurm", "install", place)
        ours = _each_ms(shell)
        shell(_FILL)
        commands = json.dumps([[PYTHON, "-c", "pass"], *_POLLS.values()])
        python, *polls = json.loads(shell('"$@"', PYTHON, "-c", _MEDIANS, commands))
    theirs = "the real Slurm needs root, and its packages"
    if CAN_RUN:
        with slurm_site(name, strict=False) as site:
            theirs = f"Slurm {_each_ms(site.ana):.0f} ms"
    found = [Number(f"CPU for each of {JOBS} jobs of sbatch", ours, None, "ms", theirs)]
    for command, ms in zip(_POLLS, polls, strict=True):
        why = f"{ms:.0f} ms; python3 -c pass {python:.0f} ms"
        found.append(Number(f"  {command} with {WAITING} jobs", ms / python, 4.0, "x Python", why))
    return found
