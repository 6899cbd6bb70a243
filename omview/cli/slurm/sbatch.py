"""`sbatch`: hands a script to the queue, and prints its number."""

from __future__ import annotations

import os
import resource
import sys
import time

from omcore.common.engine_socket import inside_job
from omcore.errors import UsageError
from omview.cli.slurm import (
    batch_jobs,
    batch_script,
    engine,
    environment,
    inherited,
    needs,
    option_variables,
    submission,
)
from omview.cli.slurm.options import Given, Options, unsupported
lazy from omcore.client import copied_tmp

USAGE = "sbatch [OPTIONS] [SCRIPT [ARGUMENT...]]"
WITHOUT_EFFECT = "M,clusters= wckey="
ONLY_NAMES = "p,partition= A,account= q,qos= comment="
"""The job's variables or `scontrol show job` repeat these."""
OPTIONS = Options(
    "J,job-name= o,output= e,error= open-mode= D,chdir= export= get-user-env? t,time= signal= a,array= d,dependency= "
    "requeue no-requeue wrap= parsable W,wait Q,quiet exclusive nice? ignore-pbs x,exclude= "
    "kill-on-invalid-dep= mail-type= mail-user= "
    f"{needs.OPTIONS} {ONLY_NAMES} {WITHOUT_EFFECT}",
    ends_at_word=True,
)
_LIMITS = range(16)
_POLL_S = 1.0


def main(words: list[str]) -> int:
    """Submit the job; with --wait, return its exit code."""
    given = option_variables.added(OPTIONS.parse(words), OPTIONS, option_variables.SBATCH, os.environ)
    name, script = _script(given)
    batch_script.check(script)
    if "wrap" not in given:
        given = _with_script_options(given, script)
    wanted = needs.BatchNeeds(given)
    caller = _caller(given)
    if inside_job():
        copied_tmp.check_directory(caller.cwd)
    number = _submit(submission.request(given, given.get("job-name") or name, script, wanted, caller))
    if "quiet" not in given:
        print(number if "parsable" in given else f"Submitted batch job {number}", flush=True)
    return _wait(number) if "wait" in given else 0


def _script(given: Given) -> tuple[str, bytes]:
    """Return the job's usual name, and its script."""
    if "wrap" in given:
        if given.rest:
            raise UsageError("Script arguments not permitted with --wrap option", "Put quotes around the command.")
        return "wrap", os.fsencode(f"#!/bin/sh\n{given.get('wrap')}\n")
    if not given.rest:
        return "sbatch", sys.stdin.buffer.read(batch_script.LONGEST + 1) if sys.stdin else b""
    path = given.rest[0]
    try:
        with open(path, "rb") as file:
            return os.path.basename(path), file.read(batch_script.LONGEST + 1)
    except OSError as error:
        raise UsageError(f"Unable to open file {path}: {error.strerror}") from error


def _with_script_options(given: Given, script: bytes) -> Given:
    """Put the options of the #SBATCH lines first, so that variables and the command line override them."""
    written = OPTIONS.parse(batch_script.option_words(script))
    if written.rest or "wrap" in written:
        raise unsupported(f"`{written.rest[0] if written.rest else '--wrap'}` in an #SBATCH line")
    if "ignore-pbs" not in given and "ignore-pbs" not in written:
        batch_script.check_no_other_system(script)
    return Given(written.pairs + given.pairs, given.rest)


def _caller(given: Given) -> submission.SubmitContext:
    try:
        cwd = os.getcwd()
    except FileNotFoundError as error:
        raise UsageError("The current directory no longer exists.", "cd to another one first.") from error
    os.umask(umask := os.umask(0))
    caller = submission.SubmitContext(
        user=batch_jobs.user(),
        host=os.uname().nodename,
        cwd=cwd,
        env=inherited.environment(),
        umask=umask,
        limits=[(what, *resource.getrlimit(what)) for what in _LIMITS],
    )
    if "get-user-env" in given or not environment.exports_all(given):
        caller.of_login = inherited.of_a_login(caller.env)
    return caller


def _submit(request: dict[str, object]) -> int:
    try:
        answers = engine.ask("SubmitBatch", request, may_repeat=False)
    except engine.NoEngine:
        engine.start()
        answers = engine.ask("SubmitBatch", request, may_repeat=False)
    if remark := answers[0].get("remark"):
        print(f"sbatch: {remark}", file=sys.stderr)
    return int(answers[0]["number"])


def _wait(number: int) -> int:
    """Return the highest exit code of the job's tasks, and at least 1 unless all have succeeded."""
    pause_s = _POLL_S / 8
    while _is_unended(number, pause_s):
        pause_s = min(2 * pause_s, _POLL_S)
    ended = batch_jobs.find({number: None}, [], folded=("done",))
    if job := next((job for job in ended if job.reason == batch_jobs.NOT_STARTED), None):
        print(f"sbatch: job {job.id} could not start. The reason: omview tasks {job.own_id}", file=sys.stderr)
    return max((max(job.status, int(job.state != "COMPLETED")) for job in ended), default=1)


def _is_unended(number: int, pause_s: float) -> bool:
    """Return False as soon as the job has ended, or True after the pause."""
    until = time.monotonic() + pause_s
    hold_s = 0.0 if inside_job() else pause_s  # an open connection would keep the calling job from moving
    asked = {"numbers": [number], "unended": True, "folded": ["waiting"], "hold_s": hold_s}
    if is_unended := any(page["rows"] for page in engine.ask("AskBatches", asked)):
        time.sleep(max(0.0, until - time.monotonic()))
    return is_unended
