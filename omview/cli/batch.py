"""`omview batch`: runs a program in a Slurm job so that it outlives the time limit and preemption."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import click

from omcore.common.exit_status import end_like
from omcore.engine.allocation_engine import check_machine
from omcore.errors import Refused, UsageError
from omcore.types import CheckpointPolicy, RunSpec, replace
from omview.batch import node_steps, slurm
from omview.batch.directory import BatchDirectory, BatchFacts, digest_of
from omview.batch.run import BatchRun, Options
from omview.batch.temporary import Temporary, choose_tmpdir
from omview.cli.saved import as_is_option, libraries_option, put_back_option
from omview.cli.sizes import seconds
from omview.terminal import descriptors
from omview.terminal.caller import fill_standard_fds, make_spec
from omview.terminal.redirections import with_input_file

ACTIVE = ("PENDING", "RUNNING", "SUSPENDED", "COMPLETING", "CONFIGURING", "REQUEUED")


@click.command(context_settings={"allow_interspersed_args": False})
@click.option("--dir", "place", metavar="DIR", help="Save to and resume from this directory; all nodes must see it.")
@click.option(
    "--every", callback=seconds, default="30m", metavar="TIME", help="Also save at this interval (default: 30m)."
)
@libraries_option
@as_is_option
@put_back_option
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def batch(
    place: str | None, every: float, no_libraries: bool, as_is: bool, put_back: bool, command: tuple[str, ...]
) -> None:
    """Run COMMAND in a Slurm job; save it before the time limit or on preemption, requeue, and resume it.

    In an allocation of several nodes, the processes of COMMAND spread over them. Without COMMAND, the job that is saved
    in --dir resumes.
    """  # noqa: D301
    fill_standard_fds()
    allocation = slurm.Allocation()
    directory = BatchDirectory(Path(place or f"slurm-{allocation.job}-{digest_of(command)}.omview").absolute())
    spec = _spec(command, every)
    check_machine()
    try:
        directory.take(facts := _facts(directory, allocation, spec))
        options = Options(every, not no_libraries, as_is, put_back)
        status = asyncio.run(BatchRun(allocation, directory, Temporary(facts.tmpdir, spec), options).run())
    except OSError as error:
        text = f"{error.filename or directory.path}: {error.strerror or error}."
        raise Refused(text, "Check its permissions and the free space, or name another --dir.") from error
    sys.exit(end_like(status))


def _spec(command: tuple[str, ...], every_s: float) -> RunSpec:
    spec = make_spec(command, name="", on="", detach=False, tty=False)
    passing = descriptors.plan(replace(spec, checkpoints=CheckpointPolicy(every_s)), ())  # these too must be rewound
    for text in passing.refused:
        click.echo(f"omview: {text.removesuffix('.').removesuffix(', or leave out --checkpoint')}", err=True)
    return with_input_file(replace(spec, descriptors=tuple(passing.passed)))


def _facts(directory: BatchDirectory, allocation: slurm.Allocation, spec: RunSpec) -> BatchFacts:
    old = directory.read()
    if old and old.slurm_job != allocation.job and asyncio.run(slurm.field(old.slurm_job, "T")) in ACTIVE:
        raise Refused(f"Slurm job {old.slurm_job} uses {directory.path}.", "Give each job a --dir of its own.")
    if old and directory.saved.exists():
        if spec.command and old.command != digest_of(spec.command):
            raise UsageError(f"{directory.path} holds another command.", "To resume that one, leave out COMMAND.")
        return replace(old, slurm_job=allocation.job)
    if not spec.command:
        raise UsageError("There is no command to run, and no saved job in --dir.", "omview batch -- COMMAND")
    return BatchFacts(allocation.job, digest_of(spec.command), choose_tmpdir(spec))


@click.command("batch-node", hidden=True)
@click.argument("token", type=click.Path(exists=True, dir_okay=False, path_type=Path))
def batch_node(token: Path) -> None:
    """Join the cluster of an allocation, until standard input ends."""
    check_machine()
    asyncio.run(node_steps.serve_step(slurm.Allocation().node, token.read_text("ascii")))
