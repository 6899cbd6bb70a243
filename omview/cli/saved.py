"""`omview save`, `suspend` and `resume`: writes a job to the disk, and resumes it later."""

from __future__ import annotations

import contextlib
import os
import shlex
import sys
import time
from functools import partial

import click

from omcore.client import Client, SocketClient, connect
from omcore.client.waiting import has_ended
from omcore.common.exit_status import end_like
from omcore.common.text import clean, mib
from omcore.engine.launch import connect_or_start
from omcore.errors import OmError, Refused, UsageError
from omcore.host.linux import procfs
from omcore.protocol.requests import Resume, ResumeFile, Save, Suspend
from omcore.types import ClusterView, JobView, MoveChoice, SavedView, replace
from omview.cli.connect import view_with, with_client
from omview.cli.find import SHORT_ID, SHORTEST_PREFIX, find_job, known_by_name, node_name
from omview.cli.losses import asking, yes_option
from omview.cli.move_arguments import checks_for, is_process
from omview.terminal.attach import Attachment
from omview.terminal.caller import fill_standard_fds
from omview.terminal.given_outputs import leave_to_saved_job
from omview.terminal.rest import Rest, run_to_first_end
from omview.terminal.resumed import (
    attach_request,
    input_missing,
    input_of,
    is_pipe,
    left_in_file,
    same_input_hint,
    skip_input,
)

tcp_option = click.option("--tcp", type=click.Choice(["close"]), help="Close open connections instead of refusing.")
as_is_option = click.option(
    "--as-is", is_flag=True, help="Resume even if a log has changed, or a file cannot be verified."
)
put_back_option = click.option("--put-back", is_flag=True, help="Roll back changed files; newer data is set aside.")
libraries_option = click.option(
    "--no-libraries", is_flag=True, help="Leave the program and its libraries out; they must not change then."
)


@click.command()
@click.argument("job")
@click.argument("file")
@click.option("--keep-running", is_flag=True, help="Keep the job running (default: it ends with status 75).")
@libraries_option
@tcp_option
@yes_option
def save(job: str, file: str, keep_running: bool, no_libraries: bool, tcp: str | None, yes: bool) -> None:
    """Save JOB in FILE, and end it.  `omview resume FILE` resumes it later, here or on another machine.

    FILE holds the job's memory unencrypted, and only you can read it. If saving fails, the job keeps running and an
    older FILE stays intact. A FILE with another job is replaced only if that was resumed.

    JOB may be a PID of this machine, which is adopted first.
    """
    path = os.path.abspath(file)

    async def session(client: Client) -> SavedView:
        view, found = await _job_or_adopted(client, job, yes, os.path.dirname(path))
        if found.home != view.number:
            home = node_name(view, found.home)
            raise UsageError(f"{found.name} can be saved only at its home, {home}.", f"Run this on {home}.")
        wish = Save(found.id, path, keep_running, not no_libraries, tcp or "")
        checks = partial(checks_for, client, view, found.id, "home", MoveChoice(tcp=wish.tcp))
        return await asking(
            lambda accept: client.save(replace(wish, accept=accept)), checks, name=found.name, verb="save", yes=yes
        )

    saved, name = with_client(session), clean(shlex.quote(file), 500)
    then = "It keeps running." if keep_running else f"To resume it: omview resume {name}"
    click.echo(f"{saved.name} is saved in {name} ({mib(saved.size_bytes)}). {then}")
    _warn(saved.note)


@click.command()
@click.argument("job")
@tcp_option
@yes_option
def suspend(job: str, tcp: str | None, yes: bool) -> None:
    """Write JOB to the disk of its home, and free its memory.  It survives a reboot; `omview resume JOB` resumes it.

    JOB may be a PID of this machine, which is adopted first.
    """

    async def session(client: Client) -> str:
        view, found = await _job_or_adopted(client, job, yes)
        wish = Suspend(found.id, tcp or "")
        checks = partial(checks_for, client, view, found.id, "home", MoveChoice(tcp=wish.tcp))
        return await asking(
            lambda accept: client.suspend(replace(wish, accept=accept)),
            checks,
            name=found.name,
            verb="suspend",
            yes=yes,
        )

    click.echo(clean(with_client(session), 2000))


@click.command()
@click.argument("job", metavar="JOB|FILE")
@click.option("--dry-run", is_flag=True, help="Describe the saved job, and check whether it can resume here.")
@click.option("--on", default="", metavar="NODE", help="For JOB: resume on this node (default: the best one).")
@click.option("--detach", "-d", is_flag=True, help="For FILE: run in the background and print the job's id.")
@click.option("--again", is_flag=True, help="For FILE: resume even if it was resumed before.")
@click.option(
    "--new-input", is_flag=True, help="For FILE: standard input is the rest of the job's input, not all of it."
)
@as_is_option
@put_back_option
def resume(
    job: str, dry_run: bool, on: str, detach: bool, again: bool, new_input: bool, as_is: bool, put_back: bool
) -> None:
    """Resume a suspended JOB, or the job that was saved in FILE.

    A job from FILE continues its output here, or in the file that it was redirected to, and omview exits with its
    status. If it was reading standard input, give it the same input again: omview skips what the job has already
    received.
    """
    fill_standard_fds()
    request = ResumeFile(os.path.abspath(job), detach, again, as_is, put_back, dry_run)
    is_path = os.path.lexists(job) or "/" in job

    async def session(rest: Rest) -> int:
        async with await connect_or_start() as client:
            if found := await _job_meant(client, job, request.path if is_path else ""):
                click.echo(clean(await client.resume(Resume(found.id, on, as_is, put_back, dry_run)), 2000))
                return 0
            if on:
                raise UsageError(
                    "A job from a file resumes on this node.", "Leave out --on, and move the job afterwards."
                )
            return await _from_file(client, request, new_input, rest)

    sys.exit(run_to_first_end(session, end_like))


async def _job_or_adopted(client: Client, word: str, yes: bool, directory: str = "") -> tuple[ClusterView, JobView]:
    """Return the job that `word` names.  A PID is adopted, unless it could not be saved in `directory` anyway."""
    view = await view_with(client, word)
    if _means_process(view, word):
        plan = await client.plan_process(pid := int(word))
        if plan.part_of:
            raise UsageError(f"Process {pid} is one of a job's.", f"Name that job: {plan.part_of[:SHORT_ID]}")
        if not (word := plan.job):
            if view.engine == "system":
                raise Refused("The engine for all users cannot save programs.", "Use your own: omview serve --daemon")
            if directory and not os.access(directory, os.W_OK | os.X_OK):
                raise Refused(f"No file can be made in {clean(directory, 300)}.", "Name a file in another directory.")
            checks = partial(checks_for, client, view, str(pid), "home")
            result = await asking(
                lambda accept: client.adopt(pid, "home", accept=accept),
                checks,
                name=f"process {pid}",
                verb="adopt",
                yes=yes,
            )
            word, changes = result.job, [check.text for check in plan.checks if check.code == "as_job"]
            _warn(". ".join([f"process {pid} is adopted", *changes, *result.losses]) + ".")
        view = await view_with(client, word)
    return view, find_job(view, word)


def _means_process(view: ClusterView, word: str) -> bool:
    """Return True if `word` is a PID here, not the beginning of a job's id.  Raises UsageError if it could be both."""
    if not is_process(view, word):
        return False
    begun = [job for job in view.jobs if len(word) >= SHORTEST_PREFIX and job.id.startswith(word)]
    if begun and not _is_own_program(int(word)):
        return False
    live = [job for job in begun if not has_ended(job)]
    if live and (job := find_job(view, word)).adopted_pid != int(word):
        raise UsageError(
            f"{word} is both a process and the beginning of the id of {clean(job.name, 64)}.",
            f"Name that job as {job.id[:SHORT_ID]}, or adopt the process first: omview migrate {word} home",
        )
    return True


def _is_own_program(pid: int) -> bool:
    try:
        os.kill(pid, 0)
        return bool(procfs.read(pid, "cmdline"))  # a kernel thread has none
    except OSError:
        return False


async def _job_meant(client: SocketClient, word: str, path: str) -> JobView | None:
    """Return the job that `word` names, or None for the file at `path`.  A job is often named after its program."""
    view = await client.snapshot()
    if not path:
        try:
            return find_job(view, word)
        except UsageError as error:
            raise UsageError(error.text.replace("no job", "no file or job"), error.hint) from None
    if not (named := [job for job in known_by_name(view, word) if job.name == word]):
        return None
    if not any(job.suspended for job in named):
        with contextlib.suppress(OmError):
            await client.inspect_saved(path)
            return None
    return find_job(view, word)


async def _from_file(client: SocketClient, request: ResumeFile, new_input: bool, rest: Rest) -> int:
    if request.dry:
        _describe(await client.resume_file(request))
        return 0
    saved, mark = await client.inspect_saved(request.path), None
    if not new_input:
        mark, hint = input_of(saved), same_input_hint(f"omview resume {shlex.quote(request.path)}")
        if not request.detach:
            await skip_input(saved.name, mark, hint, _warn)
        elif mark.offset:
            raise input_missing(saved.name, mark, hint)
    # A detached job gets nothing of our input.  So its own ends only if the user says that the rest is empty.
    request = replace(request, keep_input=not new_input or is_pipe() or bool(left_in_file()))
    job_outputs = leave_to_saved_job(() if request.detach else saved.outputs)
    try:
        saved = await client.resume_file(request)
    except OmError:
        job_outputs.take_errors_back()
        raise
    if job_outputs.has_errors and saved.note:
        job_outputs.say_later(f"omview: {clean(saved.note, 2000)}\n".encode())
    _warn(saved.note)
    if request.detach:
        click.echo(saved.job)
        return 0
    attachment = Attachment(connect, own=True, escape=False, rest=rest)
    attachment.keep_out_of(job_outputs)
    return await attachment.attach(client, attach_request(saved), mark, new_input)


def _warn(text: str) -> None:
    if text:
        click.echo(f"omview: {clean(text, 2000)}", err=True)


def _describe(saved: SavedView) -> None:
    facts = {
        "job": saved.name,
        "command": shlex.join(saved.command),
        "directory": saved.cwd,
        "saved": f"{time.strftime('%F %T', time.localtime(saved.saved_at))} on {saved.node}",
        "size": f"{mib(saved.size_bytes)}, of which {mib(saved.memory_bytes)} are memory",
        "libraries": f"{saved.libraries} in the file",
        "input": saved.skip_input_bytes and f"it has received {saved.skip_input_bytes} bytes, and waits for more",
    }
    for name, fact in facts.items():
        if fact:
            click.echo(f"{name:<10} {clean(str(fact), 600)}")
    if saved.note:
        click.echo(clean(saved.note, 2000))
    if saved.why_not:
        raise Refused(f"It cannot resume here. {saved.why_not}", saved.hint, code=saved.code)
    click.echo("It can resume here. Nothing was changed.")
