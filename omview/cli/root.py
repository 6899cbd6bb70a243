"""The root of the command line: the global options and the table of commands."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Sequence
from enum import Enum
from importlib import import_module
from typing import Any

import click
import msgspec

from omcore import __version__
from omcore.common import startup
from omcore.errors import NEEDS_CRIU, OmError, UsageError
from omview.cli.errors import INTERRUPTED, complain, run_reporting_errors
from omview.cli.examples import add_examples
from omview.cli.overview import GROUPS, overview

WORDS = "omview.words"  # context key: the command and its arguments
HOSTS = "omview.hosts"  # context key: the hosts after --agentless
FIRST = "omview.first"  # context key: the node that the app selects at startup
AGENTLESS = "--agentless"


class Reach(Enum):
    """How a command behaves with --host."""

    ENGINE = "asks an engine: the one there"
    THERE = "is run there, by ssh"
    HERE = "is about this machine"


class LazyCommand(msgspec.Struct, frozen=True):
    """A command's location and help line, stored here so that the help does not import the command."""

    module: str
    attribute: str
    help: str
    reach: Reach = Reach.ENGINE
    acts: bool = False  # always changes something, so --look refuses it


VERBS = {
    "run": LazyCommand(
        "omview.cli.run",
        "run",
        "Start a movable job; with -d it outlives the terminal",
        Reach.THERE,
        acts=True,
    ),
    "attach": LazyCommand("omview.cli.run", "attach", "Connect this terminal to a job", Reach.THERE, acts=True),
    "logs": LazyCommand("omview.cli.logs", "logs", "Print a job's saved output"),
    "jobs": LazyCommand("omview.cli.listing", "jobs", "List the jobs of the cluster"),
    "wait": LazyCommand("omview.cli.wait", "wait", "Wait until jobs have ended, and exit with their status"),
    "tasks": LazyCommand("omview.cli.tasks", "tasks", "List the tasks of a list, with status, time and node"),
    "retry": LazyCommand("omview.cli.retry", "retry", "Run the failed tasks of a list again", acts=True),
    "ps": LazyCommand("omview.cli.listing", "ps", "List processes of all nodes, the busiest first"),
    "nodes": LazyCommand("omview.cli.listing", "nodes", "List the nodes with their loads"),
    "node": LazyCommand("omview.cli.node", "node", "Show or change a node's settings"),
    "rebalance": LazyCommand("omview.cli.rebalance", "rebalance", "Balance the cluster once", acts=True),
    "drain": LazyCommand("omview.cli.drain", "drain", "Move all jobs off a node, e.g. for a reboot", acts=True),
    "undrain": LazyCommand("omview.cli.drain", "undrain", "End a drain, and bring the jobs back", acts=True),
    "best": LazyCommand("omview.cli.best", "best", "Print the best node to start something on"),
    "sessions": LazyCommand("omview.cli.sessions", "sessions", "List the logins on all nodes"),
    "tell": LazyCommand("omview.cli.sessions", "tell", "Write a line to the terminal of a session", acts=True),
    "disconnect": LazyCommand("omview.cli.sessions", "disconnect", "End a login session", acts=True),
    "board": LazyCommand("omview.cli.board", "board", "Show how fresh each node's view of the cluster is"),
    "net": LazyCommand("omview.cli.net", "net", "Show the traffic with each node"),
    "matrix": LazyCommand("omview.cli.matrix", "matrix", "Show between which nodes jobs can move, and why not"),
    "can-move": LazyCommand("omview.cli.can_move", "can_move", "Check whether a job or process can move"),
    "decisions": LazyCommand("omview.cli.decisions", "decisions", "Show what the balancers decided, and why"),
    "alerts": LazyCommand("omview.cli.alerts", "alerts", "List the alert rules, or test one"),
    "metrics": LazyCommand("omview.cli.metrics", "metrics", "Print metrics in OpenMetrics format"),
    "why": LazyCommand("omview.cli.decisions", "why", "Explain why a job waits, was moved, or stayed"),
    "migrate": LazyCommand("omview.cli.migrate", "migrate", "Move a running job to another node, or home", acts=True),
    "move": LazyCommand("omview.cli.migrate", "migrate", "", acts=True),
    "resolve": LazyCommand(
        "omview.cli.resolve", "resolve", "Decide what happens to a job whose move is in doubt", acts=True
    ),
    "checkpoint": LazyCommand("omview.cli.checkpoints", "checkpoint", "Take a checkpoint of a job now", acts=True),
    "checkpoints": LazyCommand("omview.cli.checkpoints", "checkpoints", "List checkpoints and where they are stored"),
    "restore": LazyCommand("omview.cli.checkpoints", "restore", "Restore a lost job from a checkpoint", acts=True),
    "save": LazyCommand("omview.cli.saved", "save", "Save a job in a file, and end it", Reach.THERE, acts=True),
    "suspend": LazyCommand("omview.cli.saved", "suspend", "Write a job to the disk, and free its memory", acts=True),
    "resume": LazyCommand(
        "omview.cli.saved", "resume", "Resume a suspended job, or one from a file", Reach.THERE, acts=True
    ),
    "batch": LazyCommand(
        "omview.cli.batch", "batch", "Run a program under Slurm, beyond its time limit", Reach.HERE, acts=True
    ),
    "batch-node": LazyCommand("omview.cli.batch", "batch_node", "", Reach.HERE, acts=True),  # run remotely by `batch`
    "lock": LazyCommand("omview.cli.jobs", "lock", "Keep a job on its current node", acts=True),
    "unlock": LazyCommand("omview.cli.jobs", "unlock", "Allow a locked job to move again", acts=True),
    "job": LazyCommand("omview.cli.jobs", "settings", "Show or change a job's settings"),
    "kill": LazyCommand("omview.cli.jobs", "kill", "Send a signal to a job, wherever it runs", acts=True),
    "invite": LazyCommand("omview.cli.membership", "invite", "Create a token that lets one machine join", acts=True),
    "join": LazyCommand("omview.cli.membership", "join", "Join a cluster with a token", acts=True),
    "add": LazyCommand("omview.cli.add", "add", "Add a machine to the cluster, over ssh", acts=True),
    "seat": LazyCommand("omview.cli.add_remote", "seat", "", acts=True),  # run remotely by `add`
    "remove": LazyCommand("omview.cli.remove", "remove", "Remove a machine from the cluster, over ssh", acts=True),
    "unseat": LazyCommand("omview.cli.remove_remote", "unseat", "", acts=True),  # run remotely by `remove`
    "leave": LazyCommand("omview.cli.membership", "leave", "Take this machine out of the cluster", acts=True),
    "forget": LazyCommand("omview.cli.membership", "forget", "Remove a node permanently, without ssh", acts=True),
    "serve": LazyCommand("omview.cli.serve", "serve", "Run the engine without the app", Reach.HERE, acts=True),
    "service": LazyCommand(
        "omview.cli.service", "service", "Run the engine as a systemd service", Reach.HERE, acts=True
    ),
    "classic": LazyCommand(
        "omview.cli.classic.links", "classic", "The commands of openMosix: mosrun, mosctl, ...", Reach.THERE, acts=True
    ),
    "slurm": LazyCommand(
        "omview.cli.slurm.links", "slurm", "Provide sbatch, squeue, ... for workflow tools", Reach.THERE, acts=True
    ),
    "lab": LazyCommand("omview.cli.lab", "lab", "Run a test cluster on this machine", Reach.HERE),
    "proc": LazyCommand(
        "omview.cli.classic.proc", "proc", "Mount the files of openMosix' /proc/hpc", Reach.HERE, acts=True
    ),
    "sim": LazyCommand("omview.cli.sim", "sim", "Simulate thousands of nodes with the engine's own code", Reach.HERE),
    "record": LazyCommand("omview.cli.record", "record", "Record the workload for omview sim replay"),
    "key": LazyCommand("omview.cli.key", "key", "Show, back up, share or replace keys"),
    "audit": LazyCommand("omview.cli.audit", "audit", "Show who did what on this node", Reach.THERE),
    "doctor": LazyCommand("omview.cli.doctor", "doctor", "Check this machine, and fix problems", Reach.THERE),
    "version": LazyCommand(
        "omview.cli.version", "version", "Print the versions of omview and its dependencies", Reach.THERE
    ),
    "help": LazyCommand("omview.cli.help", "show_help", "Show or search the manual", Reach.HERE),
    "completion": LazyCommand(
        "omview.cli.completion", "completion", "Set up shell completion and the man pages", Reach.HERE
    ),
    "shell": LazyCommand("omview.cli.shell", "shell", "Allow running programs to move on Ubuntu", Reach.HERE),
    "stdio": LazyCommand("omview.cli.stdio", "stdio", "", Reach.HERE),
}


AGENTLESS_COMMANDS = ("nodes", "ps", "sessions")
"""The commands that work with --agentless."""


class LazyGroup(click.Group):
    """A click group that imports a command's module on demand, so that listings start quickly."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of the visible commands, in table order."""
        return [name for name, entry in VERBS.items() if entry.help]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return a command, or None if the name is unknown."""
        entry = VERBS.get(cmd_name)
        if entry is None:
            return None
        if entry.reach is Reach.ENGINE:
            startup.without_tls()
        command: object = getattr(import_module(entry.module), entry.attribute)
        startup.loaded()
        assert isinstance(command, click.Command)
        add_examples(command, "migrate" if cmd_name == "move" else cmd_name)
        if ctx and ctx.resilient_parsing:  # a shell asks for completions
            from omview.cli.completion import offer_names

            offer_names(command)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Extract the hosts after --agentless and mosmon's `+N`, then let click parse the remaining arguments."""
        command_at = next((place for place, word in enumerate(args) if word in VERBS), len(args))
        if AGENTLESS in args[:command_at]:
            start = args.index(AGENTLESS) + 1
            hosts = list(itertools.takewhile(lambda word: not word.startswith("-"), args[start:command_at]))
            ctx.meta[HOSTS] = tuple(dict.fromkeys(hosts))
            args = args[:start] + args[start + len(hosts) :]
        if args and args[-1][:1] == "+" and args[-1][1:].isdecimal() and command_at == len(args):
            ctx.meta[FIRST] = int(args[-1][1:])
            args = args[:-1]
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Look up the command, or exit with a suggestion if it is unknown."""
        if args and args[0] not in VERBS and not args[0].startswith("-") and not ctx.resilient_parsing:
            from omview.cli.mistakes import command_hint

            complain(f"Unknown command {args[0]!a}.", command_hint(args[0], self.list_commands(ctx)))
            ctx.exit(click.UsageError.exit_code)
        ctx.meta[WORDS] = list(args)
        return super().resolve_command(ctx, args)

    def get_help(self, ctx: click.Context) -> str:
        """Return one screen for --help; `full_help` has the rest."""
        return overview().rstrip()

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands with their one-line descriptions, grouped by task."""
        for title, names in GROUPS.items():
            with formatter.section(title):
                formatter.write_dl([(f"{name:11}", VERBS[name].help) for name in names.split()])


@click.command(
    cls=LazyGroup,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(__version__, "-V", "--version", message="omview %(version)s", help="Print the version and exit.")
@click.option("--host", metavar="HOST", help="Use the cluster of another machine, over ssh: ash, ana@ash.")
@click.option(AGENTLESS, is_flag=True, help="Watch the hosts that follow over ssh, without installing anything.")
@click.option("--look", is_flag=True, help="Read-only: refuse anything that makes a change.")
@click.option("--slow", is_flag=True, help="Refresh the app every 5 seconds, for slow connections.")
@click.option("--ascii", "plain", is_flag=True, help="Draw the app with ASCII characters only.")
@click.option("--keys", type=click.Choice(["mosmon"]), help="Use mosmon's keys on screen 1 of the app.")
@click.option("--web", is_flag=True, help="Show the app in a browser on this machine, read-only.")
@click.option("--web-control", is_flag=True, help="Like --web, but allow changes.")
@click.option(
    "--web-port", type=click.IntRange(0, 65535), default=0, metavar="PORT", help="Port for --web (default: a free one)."
)
@click.pass_context
def root(
    ctx: click.Context,
    host: str | None,
    agentless: bool,
    look: bool,
    slow: bool,
    plain: bool,
    keys: str | None,
    web: bool,
    web_control: bool,
    web_port: int,
) -> int | None:
    """Use several Linux machines as one, and move running programs between them.

    Without a command, the app opens; press ? there for its keys. With +N it starts at node N.
    """
    if agentless and (host is not None or web or web_control):
        raise click.UsageError("--agentless cannot be used with --host or --web.")
    if host is not None:
        _use_host(host, ctx.meta.get(WORDS, []), look)
    if agentless:
        _use_agentless(ctx.meta.get(HOSTS, ()), ctx.meta.get(WORDS, []))
    if look:
        if ctx.invoked_subcommand is not None and VERBS[ctx.invoked_subcommand].acts:
            raise UsageError(
                "This session is read-only.", f"{ctx.invoked_subcommand} changes something: leave --look out."
            )
        from omcore.client import Elsewhere

        Elsewhere.looking = True
    if web or web_control:
        _show_in_browser(web_port, web_control, ctx.meta.get(WORDS, []), host)
        return 0
    if ctx.invoked_subcommand is None:
        from omview.cli.open_app import open_app

        return open_app(slow, keys == "mosmon", plain, ctx.meta.get(FIRST, 0))
    return None


def _show_in_browser(port: int, control: bool, words: list[str], host: str | None) -> None:
    """Serve the app as a web page until ^C."""
    if words or host is not None:
        raise click.UsageError("--web shows the app of this machine; it cannot be used with a command or --host.")
    try:
        from omview.web import serve
    except ImportError as error:
        raise UsageError("The web view needs textual-serve.", "In a clone: pip install '.[web]'") from error
    serve(port, control)


def _use_host(host: str, words: list[str], look: bool) -> None:
    """Direct a command, or the app if `words` is empty, to another machine."""
    from omcore.client import Elsewhere
    from omcore.common import ssh

    ssh.check_host(host)
    reach = VERBS[words[0]].reach if words else Reach.ENGINE
    if reach is Reach.HERE:
        raise click.UsageError(f"{words[0]} works only locally. On {host}: ssh -t {host} omview {words[0]} ...")
    if reach is Reach.THERE and look:
        raise click.UsageError(f"{words[0]} cannot be made read-only with --host; leave --look out.")
    if reach is Reach.THERE:
        ssh.become(host, ssh.remote_command("omview", *words), terminal=sys.stdin.isatty() and sys.stdout.isatty())
    Elsewhere.host = host


def _use_agentless(hosts: tuple[str, ...], words: list[str]) -> None:
    """Set up a command, or the app, to watch machines that have no omview installed."""
    from omcore.client import Elsewhere
    from omcore.common import ssh
    from omcore.engine.agentless.engine import AgentlessEngine

    if not hosts:
        raise click.UsageError("Name the machines: omview --agentless ana@ash birch")
    for host in hosts:
        ssh.check_host(host)
    if words and words[0] not in AGENTLESS_COMMANDS:
        text = f"{words[0]} needs an engine there, and --agentless starts none."
        raise UsageError(text, f"omview add {hosts[0]}")
    Elsewhere.door = AgentlessEngine(hosts).door


def run_cli(args: Sequence[str]) -> int:
    """Run the command line; the exit code is returned."""

    def run() -> Any:
        try:
            return root.main(list(args), prog_name="omview", standalone_mode=False)
        except click.ClickException as error:
            return _usage(error)
        except OmError as error:
            if error.code != NEEDS_CRIU:
                raise
            from omview.cli.fetch_criu import offer

            complain(error.text, error.hint)
            offer()
            return error.exit_code
        except click.Abort:
            return INTERRUPTED

    return run_reporting_errors(run)


def _usage(error: click.ClickException) -> int:
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        print(error.format_message(), file=sys.stderr)
        return error.exit_code
    from omview.cli.mistakes import explain

    complain(*explain(error))
    return error.exit_code
