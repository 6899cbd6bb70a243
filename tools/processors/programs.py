"""Twenty programs of docs/reference/what-moves.md go from x to h and back, with no option."""

from __future__ import annotations

import re
import shlex
from typing import Literal

from tests.kinds.programs import PROGRAMS, Program
from tools.machines.qemu import Failed, until
from tools.processors import nodes
from tools.processors.job import Job, Process, same

NAMES = (
    *("sox", "ghostscript", "graphviz", "gnuplot", "scipy", "pari", "tar-zstd", "gzip", "git", "openssl"),
    *("sqlite3", "redis", "java", "nodejs", "go", "python-pool", "ruby", "php", "lua", "openmp"),
)
LEAST_EXACT = 16
PACKAGES = " ".join(PROGRAMS[name].packages for name in NAMES)
_DIGESTS = "find . -type f | sort | xargs -r sha256sum"
_AT_WORK = "sleep 1"
"""Not a wait for anything: so long a program works on each node."""


def try_out(name: str) -> tuple[Literal["exact", "refused"], str]:
    """What came of a program, and a remark; raises Failed unless output and files are those of a run without omview."""
    program, folder = PROGRAMS[name], f"/srv/programs/{name}"
    command = f"bash -c {shlex.quote(program.command)}"
    nodes.run("x", f"set -e; rm -rf {folder}{{,.given}}; mkdir -p {folder}; cd {folder}\n{program.prepare}")
    nodes.run("x", f"cp -a {folder} {folder}.given")
    with Process("x", f"cd {folder}; {command}") as plain:
        _let_begin(program, folder)
        expected = _finish(plain, program, folder)
        same(f"without omview {plain.errors} it ended with", expected[0], 0)
    nodes.run("x", f"rm -rf {folder}; mv {folder}.given {folder}")
    with Job("x", command, folder=folder) as job:
        _let_begin(program, folder)
        refusal = job.try_move("h")
        remark = "" if refusal else _bring_back(job)
        try:
            same("ended with", _finish(job, program, folder), expected)
        except Failed as error:
            raise Failed(f"{error} {refusal} {job.errors[:2000]}") from error
        job.is_on("x", 0 if refusal else 2)
    if not refusal:
        return "exact", remark
    if not (reason := re.search(r"[^:]*which .* lacks", refusal)):
        raise Failed(f"did not move, and not because of the processor: {refusal}")
    return "refused", reason[0].strip()


def _let_begin(program: Program, folder: str) -> None:
    signs = [f"test -e {folder}/{program.ready}", *(f"pgrep -x {name}" for name in program.alive)]
    until("it has begun", nodes.PATIENCE_S, lambda: not nodes.tries("x", " && ".join([*signs, _AT_WORK]))[0])


def _bring_back(job: Job) -> str:
    nodes.run("h", _AT_WORK)
    refusal = job.try_move("x")
    until("its move is over", nodes.PATIENCE_S, lambda: job.facts()["state"] != "moving")
    if "needed an instruction" in nodes.run("x", f"omview why {job.name}"):
        return "it went back by itself"
    if refusal:
        raise Failed(f"did not move back: {refusal}")
    return ""


def _finish(process: Process, program: Program, folder: str) -> tuple[int, str, str]:
    process.go(program.typed[1])
    return *process.result(), nodes.tries("x", f"cd {folder}; {program.compare or _DIGESTS}")[1]
