"""`omview run` and `attach`: starts a program as a job, and connects with its terminal."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import shutil
import signal
import sys
from functools import partial

import click

from omcore.client import SocketClient, connect
from omcore.common.engine_socket import inside_job
from omcore.common.exit_status import end_like
from omcore.common.text import clean
from omcore.engine.launch import connect_or_start
from omcore.errors import CommandNotFound, EngineUnreachable, UsageError
from omcore.language.home_directory import split_home
from omcore.language.ports import parse_ports
from omcore.protocol import requests
from omcore.types import FILES, SHARE_MEMORY, CheckpointPolicy, ClusterView, Files, RunSpec, replace
from omcore.types.checkpoints import MOST_KEPT
from omcore.types.leases import ALWAYS
from omcore.types.queue import MOST_AT_ONCE, MOST_CORES, MOST_RETRIES, MOST_TASKS, Resources, TimeLimit
from omview import net_consent
from omview.cli.find import find_job
from omview.cli.list_file import filled_in, read_commands, warnings_for
from omview.cli.run_each import run_each
from omview.cli.run_queue import Rules, output_files, prepare, submit, why_no_restart, without_pipes
from omview.cli.short_help import ShortHelp
from omview.cli.sizes import long_seconds, seconds, size
from omview.model.terminals import without_terminal
from omview.terminal import courier, descriptors
from omview.terminal.attach import Attachment
from omview.terminal.caller import Caller, fill_standard_fds, held_back_by, make_spec, window_size
from omview.terminal.named_files import release_reopened, with_named_files
from omview.terminal.redirections import with_redirections
from omview.terminal.rest import Rest, run_to_first_end
from omview.terminal.user_shell import shell_for_lines
lazy from omcore.client import copied_tmp


class _Run(ShortHelp):
    MAIN = ("--detach", "--name", "--on", "--queue", "--cores", "--mem", "--each", "-j", "--retries", "--checkpoint")


@click.command(cls=_Run, context_settings={"ignore_unknown_options": False, "allow_interspersed_args": False})
@click.option("--name", default="", metavar="NAME", help="Name of the job (default: the program's name).")
@click.option("--on", default="", metavar="NODE", help="Start on this node, or on the `best` one (default: here).")
@click.option("--only", metavar="LIST", help="Run only on these nodes: gpu[1-4],birch.")
@click.option("--not", "never", metavar="LIST", help="Never run on these nodes.")
@click.option("--priority", type=int, metavar="N", help="From -9 to 9; higher-priority jobs start and move first.")
@click.option("--max-moves", type=int, metavar="N", help="Allow at most N automatic moves per hour.")
@click.option("--hint", type=click.Choice(["cpu", "io"]), help="cpu: always CPU-bound; io: keep it near its files.")
@click.option("--together", is_flag=True, help="Balance the whole job, not single processes.")
@click.option(
    "--share-memory", is_flag=True, help="Also spread processes that share memory; losing a node ends the job."
)
@click.option("--mem", callback=size, metavar="SIZE", help="Memory that it needs (2G); -q and --on best reserve it.")
@click.option("--queue", "-q", is_flag=True, help="Wait until a node has room for it, and reserve that.")
@click.option("--cores", type=click.IntRange(1, MOST_CORES), metavar="N", help="With -q: cores it needs; 1 by default.")
@click.option("--gpus", type=click.IntRange(0, MOST_CORES), metavar="N", help="With -q: whole GPUs that it needs.")
@click.option("--after", multiple=True, metavar="JOB", help="Start when this job or list has succeeded; implies -q.")
@click.option("--time", "time_s", callback=long_seconds, metavar="TIME", help="End it when it has run this long (2h).")
@click.option("--output", metavar="FILE", help="Write its output and errors to FILE; %a is the task's number.")
@click.option("--each", metavar="FILE", help="Run each line of FILE (-: standard input), or COMMAND for each line.")
@click.option(
    "-j", "at_once", type=click.IntRange(1, MOST_AT_ONCE), metavar="N", help="With --each: run N commands at a time."
)
@click.option(
    "--failed",
    default="",
    metavar="FILE",
    help="With --each: write failed lines here (default: the list's name plus .failed).",
)
@click.option(
    "--retries",
    type=click.IntRange(0, MOST_RETRIES),
    default=0,
    metavar="N",
    help="With --each: repeat a failed line up to N times.",
)
@click.option(
    "--max-fails",
    type=click.IntRange(1, MOST_TASKS),
    metavar="N",
    help="With --each: start no more lines after N have failed.",
)
@click.option(
    "--detach", "-d", is_flag=True, help="Run in the background, so that it outlives this terminal; print its id."
)
@click.option(
    "--fd",
    "fds",
    multiple=True,
    type=click.IntRange(3),
    metavar="N",
    help="Pass this inherited descriptor even if it looks like a leak.",
)
@click.option("--no-tty", is_flag=True, help="Give the job pipes instead of a terminal.")
@click.option(
    "--tcp",
    type=click.Choice(["refuse", "close"]),
    default="refuse",
    show_default=True,
    help="With open TCP connections, refuse a move or close them.",
)
@click.option(
    "--net",
    default="",
    metavar="NET",
    help="Network: that of the node it runs on (host); this node's, so that connections survive moves (home); "
    "loopback only (none); or an address that moves with it (own=ADDRESS, or own for one of job_addresses). "
    "Default: net in config.toml, or host.",
)
@click.option(
    "--port",
    "ports",
    multiple=True,
    metavar="[ADDRESS:]PORT[:JOB_PORT]",
    help="Forward this TCP port to the job wherever it runs; implies --net home.",
)
@click.option(
    "--home-port",
    "home_ports",
    multiple=True,
    type=click.IntRange(1, 65535),
    metavar="PORT",
    help="Let the job reach this port on this node's 127.0.0.1 wherever it runs; implies --net home.",
)
@click.option(
    "--files",
    type=click.Choice(FILES),
    default="auto",
    show_default=True,
    help="On another node, use home's files except on shared disks (auto), only home's (home), or that node's own "
    "(check). ship is the same as home.",
)
@click.option(
    "--processor",
    type=click.Choice(("auto", "any", "common", "own")),
    help="Moves to a CPU with fewer instructions: manual only (auto), also automatic (any), or never (own). With "
    "common, the job uses only the instructions that all nodes have.",
)
@click.option("--lazy", is_flag=True, help="Move with the shortest safe freeze, a copy ahead, also in a drain.")
@click.option(
    "--checkpoint",
    callback=seconds,
    metavar="EVERY",
    help="Take a checkpoint at this interval (10m), stored here and on other nodes, so that the job can be "
    "restored if its node fails.",
)
@click.option(
    "--restart",
    type=click.Choice(["always", "auto", "ask"]),
    help="With --checkpoint or --each: start again once the old copy is known to be gone (auto, the default for a "
    "job), also when its node stays silent (always, the default for a list), or wait for omview restore (ask).",
)
@click.option(
    "--keep", type=click.IntRange(1, MOST_KEPT), metavar="N", help="With --checkpoint: keep the last N (default: 2)."
)
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def run(
    name: str,
    on: str,
    detach: bool,
    fds: tuple[int, ...],
    no_tty: bool,
    tcp: str,
    net: str,
    ports: tuple[str, ...],
    home_ports: tuple[int, ...],
    files: Files,
    processor: str | None,
    lazy: bool,
    checkpoint: float,
    restart: str | None,
    keep: int | None,
    only: str | None,
    never: str | None,
    priority: int | None,
    max_moves: int | None,
    hint: str | None,
    together: bool,
    share_memory: bool,
    mem: int,
    queue: bool,
    cores: int | None,
    gpus: int | None,
    after: tuple[str, ...],
    time_s: float,
    output: str | None,
    retries: int,
    max_fails: int | None,
    each: str | None,
    at_once: int | None,
    failed: str,
    command: tuple[str, ...],
) -> int:
    """Run COMMAND as a job, which can move between nodes while its terminal stays here.

    Closing the terminal sends the job SIGHUP, which ends most programs. With -d, it outlives this terminal.

    Pipes, redirections, signals, window size, ^C, ^Z and the exit status work as they do without omview. So do
    descriptors above 2; omview warns if it cannot pass one.

    With --each, every line of FILE is a command for your bash or zsh, run without input. A command may span lines, as
    in a script. By default, one runs per core of the cluster. Without -d, failed commands are written to a file that
    you can pass to --each again, and the exit status is 1.

    With --each and COMMAND, every line is one argument, which replaces {} or comes last. No shell interprets it.
    As in GNU parallel, {.} is the line without its extension, {/} its last name, {//} its directory, {/.} its last
    name without the extension, and {#} its number. A COMMAND that is one quoted word with blanks is a line for a shell.

    With -d and --each, the list survives a logout or a reboot, and each line waits for room as with -q. See `omview
    help queue`.

    --time does not count the time during which the job waits, or is stopped, frozen or suspended. At the limit the job
    gets SIGTERM, and SIGKILL 30 s later. With --after, it is cancelled if JOB fails. --time and --output apply to each
    task of a list.
    """
    queue = queue or bool(after)
    request = Resources(cores or 1, mem, gpus or 0) if queue or (detach and each is not None) else None
    if request is None and (cores or gpus):
        raise click.UsageError("--cores and --gpus are reserved by the queue: add -q.")
    fill_standard_fds()
    given = {"only": only, "not": never, "priority": priority, "max-moves": max_moves, "hint": hint}
    given["together"] = "on" if together else None
    settings = tuple(str(word) for name, value in given.items() if value is not None for word in (name, value))
    parse_ports(ports)
    net = net or ("home" if ports or home_ports else "")
    policy = _policy(checkpoint, restart, keep, is_list=each is not None)
    if restart == ALWAYS or (not restart and each is not None and detach):
        _say(asyncio.run(why_no_restart()))
    if net == "home" and (command or each) and not policy:
        _ask_consent()

    files_out = output_files(output, is_list=each is not None)
    awaited = asyncio.run(prepare(after)) if after or time_s or files_out else ()

    def with_all(spec: RunSpec) -> RunSpec:
        spec = replace(spec, output=files_out, time=TimeLimit(time_s) if time_s else None, after=awaited)
        spec = replace(spec, net=net or "host", net_chosen=bool(net), ports=ports, home_ports=home_ports)
        spec = replace(spec, processor=processor or "", queue=request, files=files)
        spec = replace(spec, restart=restart or (ALWAYS if each is not None else ""))
        spec = with_redirections(spec, is_list=each is not None)
        if share_memory:
            others = (one for one in spec.env if not one.startswith(f"{SHARE_MEMORY}="))
            spec = replace(spec, env=(*others, f"{SHARE_MEMORY}=1"))
        return replace(spec, tcp=tcp, lazy=lazy, mem_bytes=mem, wishes=settings, checkpoints=policy)

    if each is not None:
        if ports:
            raise click.UsageError("--each cannot be used with --port.")
        if name and not detach:
            raise click.UsageError("Only a list that the engine keeps has a --name: add -d.")
        if after and not detach:
            raise click.UsageError("Only a list that the engine keeps can wait for a job: add -d.")
        if failed and detach:
            raise click.UsageError(
                "--failed cannot be used with -d; omview retry runs the failed lines of such a list."
            )
        lines = filled_in(each, command, _say) if command else read_commands(each)
        for warning in () if command else warnings_for(lines):
            _say(warning)
        rules = Rules(at_once or 0, retries, max_fails or 0, shell_for_lines(), command)
        spec = with_all(make_spec((), name=name, on=on or "best", detach=detach, tty=False))
        _check_own_tmp(spec)
        passing = descriptors.plan(spec, fds, lines, at_once != 1 and len(lines) > 1, descriptors.named_in(each))
        if detach:
            asyncio.run(submit(each, lines, _with_descriptors(spec, without_pipes(passing)), rules))
            return 0
        try:
            status = run_each(
                each, lines, _with_descriptors(spec, passing), rules, "".join(split_home(failed)), connect_or_start
            )
        except BrokenPipeError:  # `| head`; the engine cancels a list whose reader has ended
            sys.exit(end_like(-signal.SIGPIPE))
        _say(passing.failure_hint() if status == 1 else "")
        return status
    if at_once or failed:
        raise click.UsageError("-j and --failed require --each.")
    if retries or max_fails:
        raise click.UsageError(f"--{'retries' if retries else 'max-fails'} requires --each.")
    if not command:
        raise click.UsageError("Missing argument 'COMMAND...'.")
    spec = with_all(make_spec(command, name=name, on=on, detach=detach, tty=not (no_tty or output)))
    _check_own_tmp(spec)
    passing = descriptors.plan(spec, fds)
    spec = with_named_files(_with_descriptors(spec, without_pipes(passing) if queue and detach else passing))
    release_reopened(spec)
    if queue and detach and not shutil.which(command[0]):
        hint = _start_hint(command) or "The job fails unless another node has it."
        _say(f"{command[0]} {'cannot be run' if os.path.exists(command[0]) else 'was not found'} here. {hint}")

    def leave(status: int) -> int:
        _say(passing.failure_hint() if status > 0 else "")
        return end_like(status)

    try:
        if detach:
            started = asyncio.run(_start(spec))
            courier.serve_in_background(spec.descriptors, connect, started)
            return 0
        code = run_to_first_end(partial(_run, spec), leave)
    except CommandNotFound as error:
        error.hint = _start_hint(command) or error.hint
        raise
    sys.exit(code)


def _check_own_tmp(spec: RunSpec) -> None:
    if inside_job():
        copied_tmp.check_directory(spec.cwd)


def _start_hint(command: tuple[str, ...]) -> str:
    """Return how to start a command that was not found, if its form shows the mistake."""
    name, equals, _ = command[0].partition("=")
    if equals and name.isidentifier() and command[1:]:
        return f"To set a variable: omview run -- env {shlex.join(command)}"
    if not command[1:] and command[0].endswith((".txt", ".list")) and os.path.isfile(command[0]):
        return f"To run each of its lines: omview run -d --each {shlex.quote(command[0])}"
    if "/" not in command[0] and os.path.isfile(command[0]):
        return f"For a file in this directory: omview run -- ./{shlex.join(command)}"
    if set(command[0]) & set(" ;|&<>"):
        return f"For a shell command line: omview run -- sh -c {shlex.quote(' '.join(command))}"
    return ""


def _with_descriptors(spec: RunSpec, passing: descriptors.Passing) -> RunSpec:
    for text in passing.refused:
        _say(text)
    return replace(spec, descriptors=tuple(passing.passed))


def _say(text: str) -> None:
    if text:
        with contextlib.suppress(OSError):
            click.echo(f"omview: {clean(text, 1000)}", err=True)


def _policy(every_s: float, restart: str | None, keep: int | None, is_list: bool) -> CheckpointPolicy | None:
    """Return the checkpoint policy of these options."""
    if not every_s:
        if keep or restart == "ask" or (restart and not is_list):
            raise click.UsageError("--restart and --keep require --checkpoint.")
        return None
    return CheckpointPolicy(every_s, "ask" if restart == "ask" else "auto", keep or 2)


def _ask_consent() -> None:
    """Ask once per cluster whether other nodes may use this node's network. In scripts, the option implies consent."""

    async def look() -> ClusterView:
        async with await connect_or_start() as client:
            return await client.snapshot()

    in_front = False
    with contextlib.suppress(OSError):
        in_front = sys.stderr.isatty() and os.tcgetpgrp(0) == os.getpgrp()
    if not in_front or not net_consent.is_needed(view := asyncio.run(look())):
        return
    if not click.confirm(f"{net_consent.RISK}\n{net_consent.QUESTION}", err=True):
        raise UsageError("The job was not started.", "net_allow in config.toml limits where such jobs may connect.")
    net_consent.remember(view)


def _limits_warning(client: SocketClient, spec: RunSpec) -> str:
    return "" if spec.on else held_back_by(client.peer_pid())


async def _run(spec: RunSpec, rest: Rest) -> int:
    client = await connect_or_start()
    attachment = Attachment(connect, own=True, escape=False, rest=rest)
    return await attachment.run(client, spec, _limits_warning(client, spec))


async def _start(spec: RunSpec) -> requests.Attached:
    """Start a detached job, and print its id."""
    started = None
    async with await connect_or_start() as client:
        _say(_limits_warning(client, spec))
        async for item in client.run(spec):
            if isinstance(item, requests.Attached):
                started = item
                click.echo(item.job)
                _say(item.remark)
            elif isinstance(item, requests.Notice):
                _say(item.text)
    if started is None:
        raise EngineUnreachable("The engine did not say whether the job started.", "omview jobs")
    return started


@click.command()
@click.argument("job")
@click.option("--new-input", is_flag=True, help="Standard input is the rest of a resumed job's input, not all of it.")
def attach(job: str, new_input: bool) -> None:
    """Connect this terminal to JOB. To detach and leave it running, type `~.` at the start of a line."""
    fill_standard_fds()
    sys.exit(end_like(asyncio.run(_attach(job, new_input))))


async def _attach(word: str, new_input: bool) -> int:
    client = await connect()
    view = await client.snapshot()
    found = find_job(view, word)
    caller = Caller()
    rows, cols = window_size(caller.screen) if caller.screen is not None else (0, 0)
    if caller.screen is not None and found in without_terminal(view):  # what it showed earlier is in no log
        _say(f"this is the terminal of {found.name}. ^L redraws a prompt or an editor; ~. on a new line leaves.")
    attachment = Attachment(connect, own=False, escape=True)
    return await attachment.attach(client, requests.Attach(found.id, rows=rows, cols=cols), new_input=new_input)
