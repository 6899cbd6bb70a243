"""The morning after: why the tasks of a list have failed."""

import asyncio
import sys
from functools import partial

import pytest

from omcore.client import connect
from omcore.language.failures import last_error
from omcore.protocol.codec import CHUNK
from omcore.types import TimeLimit
from omview.cli.failures import counted
from omview.cli.root import run_cli
from tests.support.queuekit import output, submit, tasks, wait
from tests.support.waiting import WAIT_S

SINGULAR = f"""{sys.executable} -Sc 'print("start"); raise ValueError("matrix is singular")'"""


@pytest.mark.parametrize(
    ("printed", "line"),
    [
        (b"", ""),
        (b"10%\r20%\r\x1b[31mno\tmemory\x1b[0m\n\n", "no memory"),
        (b"Error in f() : singular\nCalls: f -> g\nExecution halted\n", "Error in f() : singular"),
        (b"java.io.IOException: full\n\tat A.main(A.java:3)\n\t... 2 more\n", "java.io.IOException: full"),
        (b"/bin/bash: line 1: 930651 Killed                  python3 fit.py 7\n", "python3: Killed"),
        (b"run.sh: line 4:    71 Segmentation fault      (core dumped) N=2 ./fit 7\n", "./fit: Segmentation fault"),
        (b"bash: line 1:    70 Done    cat in\n        71 Bus error               | ./fit\n", "./fit: Bus error"),
        (b"\xff\x1b]0;title\x07", "\ufffd\\x1b]0;title\\x07"),
    ],
)
def test_the_last_line_is_the_error_itself_and_stays_text(printed, line):
    assert last_error(printed) == line


@pytest.mark.parametrize(
    ("before", "message", "line"),
    [
        ("Job 5 has been submitted\n", "SLURM-job '3' failed", "Error in rule fit: SLURM-job '3' failed"),
        ("localrule fit:\n    jobid: 0\n", "None", "Error in rule fit"),
        ("localrule fit:\n    jobid: 0\nsingular\n", "None", "singular"),
    ],
)
def test_what_snakemake_announces_before_a_failure_is_no_error(before, message, line):
    report = f"[Tue Jan 5]\nError in rule fit:\n    message: {message}\n    jobid: 0\nWorkflowError:\n"
    assert last_error(f"{before}{report}At least one job did not complete successfully.\n".encode()) == line


@pytest.mark.parametrize(
    ("printed", "line"),
    [
        (
            "IncompleteFilesException:\nThe files seem to be incomplete. If not, say so.\nIncomplete files:\nout.txt\n",
            "IncompleteFilesException: The files seem to be incomplete",
        ),
        (
            'MissingInputException in rule a in file "Snakefile", line 1:\nMissing input files:\n    in.txt\n',
            "MissingInputException in rule a: Missing input files",
        ),
        ("LockException:\nIt is locked.\nBuilding DAG of jobs...\nthe disk is full\n", "the disk is full"),
        (
            "RuleException:\nZeroDivisionError in file x:\ndivision by zero\nExiting because a job execution failed.\n"
            "WorkflowError:\nAt least one job did not complete successfully.\n",
            "division by zero",
        ),
    ],
)
def test_snakemakes_own_errors_are_told_by_their_beginning(printed, line):
    assert last_error(f"Building DAG of jobs...\n{printed}".encode()) == line


@pytest.mark.criu
async def test_tasks_that_run_out_of_time_or_crash_are_counted_by_that(ash, work):
    slow = [f"echo step {step} >&2; sleep 600" for step in (1, 2)]
    crashes = [f"""bash -c 'sh -c "kill -SEGV \\$\\$" {seed}; exit'""" for seed in (1, 2)]
    found = []
    for name, lines, limit_s in (("slow", slow, 1), ("crash", crashes, 600)):
        await wait(ash, job := await submit(ash, work, lines, name=name, time=TimeLimit(limit_s)))
        found += await tasks(ash, job)
    assert counted(found) == ["2 × it has reached its time limit", "2 × sh: Segmentation fault"]


@pytest.mark.criu
async def test_equal_errors_are_counted_and_a_failed_list_stays_in_sight(ash, work, monkeypatch, capfd):
    async def typed(words):
        assert await asyncio.to_thread(run_cli, words.split()) == 0
        return capfd.readouterr()

    for module in ("omcore.client", "omview.cli.logs"):
        monkeypatch.setattr(f"{module}.connect", partial(connect, ash.places.socket))

    across_chunks = f"(yes | head -c {CHUNK - 4}; echo the disk is full) >&2; exit 3"
    job = await submit(ash, work, [SINGULAR, "echo fine", SINGULAR, across_chunks, "exit 4"])
    await wait(ash, job)
    singular = "ValueError: matrix is singular"
    assert [task.error for task in await tasks(ash, job)] == [singular, "", singular, "the disk is full", ""]
    assert (await ash.client.task_output(job, 4, last_bytes=5)).streams[1][1] == b"full\n"
    counts = f"2 × {singular}\n1 × the disk is full\n1 × exit status 4\n"
    assert f"{counts}Each task asked for 1 core" in (await typed("tasks sweep --failed")).err
    assert counts in (await typed("why sweep")).out
    assert (await typed("why sweep.3")).out.splitlines()[1] == singular
    assert "It asked for 1 core." in (await typed("why sweep.3")).out
    assert "sweep.2 succeeded on ash" in (await typed("why sweep.2")).out
    logs = (await typed("logs sweep --failed -n 1")).out
    assert [line.split()[1] for line in logs.splitlines() if line.startswith("==>")] == [f"sweep.{n}" for n in "1345"]
    assert f"start\n{singular}\n\n==> sweep.3 failed with exit status 1 on ash" in logs
    assert "1/5 done, 4 failed" in (await typed("jobs")).out
    await wait(ash, await submit(ash, work, ["true"]))
    assert "No jobs" in (await typed("jobs")).out
    assert "1/1 done" in (await typed("jobs sweep")).out


@pytest.mark.criu
async def test_what_python_prints_arrives_while_it_runs(ash, work, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    job = await submit(ash, work, [f"{sys.executable} -Sc 'import time; print(1); time.sleep(600)'"])
    async with asyncio.timeout(WAIT_S):
        while (await output(ash, job, 1))[0] != b"1\n":  # noqa: ASYNC110  # output has no event
            await asyncio.sleep(0.1)
    await ash.client.signal(job, 9)
    await wait(ash, job)
