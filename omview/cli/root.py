"""The root of the command line: which verb lives where."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Sequence
from enum import Enum
from importlib import import_module
from typing import Any

import click
import msgspec

from omcore import __version__, startup
from omcore.errors import UsageError
from omview.cli.errors import INTERRUPTED, at_the_edge, complain

WORDS = "omview.words"  # in the context: the verb and what follows it
HOSTS = "omview.hosts"  # those behind --agentless
FIRST = "omview.first"  # the node at which the app begins
AGENTLESS = "--agentless"


class Reach(Enum):
    """What --host makes of a verb."""

    ENGINE = "asks an engine: the one there"
    THERE = "is run there, by ssh"
    HERE = "is about this machine"


class Verb(msgspec.Struct, frozen=True):
    """Where a verb's command is found, and its line in the help (so that the help loads none of them)."""

    module: str
    attribute: str
    help: str
    reach: Reach = Reach.ENGINE
    acts: bool = False  # always changes something: not with --look


VERBS = {
    "run": Verb(
        "omview.cli.run",
        "run",
        "Start a program as a job: it can move; with -d it outlives the terminal",
        Reach.THERE,
        acts=True,
    ),
    "attach": Verb("omview.cli.run", "attach", "Connect this terminal to a job", Reach.THERE, acts=True),
    "logs": Verb("omview.cli.run", "logs", "Show the kept output of a job"),
    "jobs": Verb("omview.cli.listing", "jobs", "List the jobs of the cluster"),
    "wait": Verb("omview.cli.wait", "wait", "Wait until jobs have ended, and exit with their status"),
    "tasks": Verb("omview.cli.tasks", "tasks", "List the tasks of a list, with status, time and node"),
    "retry": Verb("omview.cli.tasks", "retry", "Run the failed tasks of a list again", acts=True),
    "ps": Verb("omview.cli.listing", "ps", "List processes of all nodes, the busiest first"),
    "nodes": Verb("omview.cli.listing", "nodes", "List the nodes with their loads"),
    "node": Verb("omview.cli.node", "node", "Show or set what a node does: balance, stay, block, speed"),
    "rebalance": Verb(
        "omview.cli.rebalance", "rebalance", "Move jobs so that the cluster is balanced, once", acts=True
    ),
    "drain": Verb("omview.cli.drain", "drain", "Empty a node: plan, moves, then safe to reboot", acts=True),
    "undrain": Verb(
        "omview.cli.drain", "undrain", "Let jobs come again, and bring back what a drain sent away", acts=True
    ),
    "best": Verb("omview.cli.best", "best", "Print the best node to start something on"),
    "sessions": Verb("omview.cli.sessions", "sessions", "Show who is logged in to which node, from where, over which"),
    "tell": Verb("omview.cli.sessions", "tell", "Write a line to the terminal of a session", acts=True),
    "disconnect": Verb("omview.cli.sessions", "disconnect", "End a session, after a question", acts=True),
    "board": Verb("omview.cli.board", "board", "Show how fresh each node's view of the cluster is"),
    "net": Verb("omview.cli.net", "net", "Show what goes to and comes from each node, and what is dropped"),
    "matrix": Verb("omview.cli.matrix", "matrix", "Show between which nodes jobs can move, and why not"),
    "can-move": Verb(
        "omview.cli.can_move", "can_move", "Say whether a job or process can move, and what would be lost"
    ),
    "decisions": Verb("omview.cli.decisions", "decisions", "Show what the balancers decided, and why"),
    "alerts": Verb("omview.cli.alerts", "alerts", "Show the alert rules and what they hold for, or try one"),
    "metrics": Verb("omview.cli.metrics", "metrics", "Print the figures of the cluster as OpenMetrics"),
    "why": Verb("omview.cli.decisions", "why", "Explain why a job waits, was moved, or stayed"),
    "migrate": Verb("omview.cli.migrate", "migrate", "Move a running job to another node, or home", acts=True),
    "resolve": Verb("omview.cli.resolve", "resolve", "Decide what becomes of a job whose move is in doubt", acts=True),
    "checkpoint": Verb("omview.cli.checkpoints", "checkpoint", "Take a checkpoint of a job now", acts=True),
    "checkpoints": Verb("omview.cli.checkpoints", "checkpoints", "List the checkpoints of jobs, and who keeps them"),
    "restore": Verb("omview.cli.checkpoints", "restore", "Let a lost job go on from a checkpoint", acts=True),
    "save": Verb("omview.cli.saved", "save", "Save a job in a file, and end it", Reach.THERE, acts=True),
    "suspend": Verb("omview.cli.saved", "suspend", "Write a job to the disk, and free its memory", acts=True),
    "resume": Verb("omview.cli.saved", "resume", "Resume a suspended job, or one from a file", Reach.THERE, acts=True),
    "batch": Verb(
        "omview.cli.batch", "batch", "Run a program under Slurm, beyond its time limit", Reach.HERE, acts=True
    ),
    "batch-node": Verb("omview.cli.batch", "batch_node", "", Reach.HERE, acts=True),  # what `batch` calls there
    "lock": Verb("omview.cli.jobs", "lock", "Forbid that a job moves", acts=True),
    "unlock": Verb("omview.cli.jobs", "unlock", "Allow a locked job to move again", acts=True),
    "job": Verb("omview.cli.jobs", "settings", "Show or set where a job may run, its priority, how often it may move"),
    "kill": Verb("omview.cli.jobs", "kill", "Send a signal to a job, wherever it runs", acts=True),
    "invite": Verb("omview.cli.membership", "invite", "Make a token that admits one more machine", acts=True),
    "join": Verb("omview.cli.membership", "join", "Make this machine a member of a cluster, with its token", acts=True),
    "add": Verb("omview.cli.add", "add", "Bring another machine into this cluster over ssh: install, admit", acts=True),
    "seat": Verb("omview.cli.add_remote", "seat", "", acts=True),  # what `add` calls there
    "remove": Verb("omview.cli.remove", "remove", "Have a machine leave this cluster, over ssh", acts=True),
    "unseat": Verb("omview.cli.remove_remote", "unseat", "", acts=True),  # what `remove` calls there
    "leave": Verb("omview.cli.membership", "leave", "Leave the cluster; this machine begins anew, alone", acts=True),
    "forget": Verb("omview.cli.membership", "forget", "Remove a node from the cluster for good", acts=True),
    "serve": Verb("omview.cli.serve", "serve", "Run the engine by itself, without the app", Reach.HERE, acts=True),
    "service": Verb(
        "omview.cli.service", "service", "Have systemd run the engine: install, status, remove", Reach.HERE, acts=True
    ),
    "classic": Verb(
        "omview.cli.classic.links", "classic", "The commands of openMosix: mosrun, mosctl, ...", Reach.THERE, acts=True
    ),
    "lab": Verb("omview.cli.lab", "lab", "A cluster of test hosts on this one machine", Reach.HERE),
    "proc": Verb("omview.cli.classic.proc", "proc", "Mount the files of openMosix' /proc/hpc", Reach.HERE, acts=True),
    "sim": Verb("omview.cli.sim", "sim", "Simulate thousands of nodes with the engine's own code", Reach.HERE),
    "record": Verb("omview.cli.record", "record", "Record what the jobs of the cluster do, for omview sim replay"),
    "key": Verb("omview.cli.key", "key", "Show keys and keyholders; export, import or share the cluster key"),
    "audit": Verb("omview.cli.audit", "audit", "Say who did what on this node", Reach.THERE),
    "doctor": Verb(
        "omview.cli.doctor", "doctor", "Say what this machine can do, and fix what can be fixed", Reach.THERE
    ),
    "version": Verb("omview.cli.version", "version", "Print the versions of omview and its dependencies", Reach.THERE),
    "help": Verb("omview.cli.help", "show_help", "Show or search the manual", Reach.HERE),
    "completion": Verb("omview.cli.completion", "completion", "Set up shell completion and the man pages", Reach.HERE),
    "stdio": Verb("omview.cli.stdio", "stdio", "", Reach.HERE),
}


LOOKED_AT = ("nodes", "ps", "sessions")
"""What can be asked of machines without an engine."""


class LazyGroup(click.Group):
    """A group that imports a verb's module only when that verb is used: a listing starts in a blink."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """All verbs, in the order of the table."""
        return [name for name, verb in VERBS.items() if verb.help]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command of one verb."""
        verb = VERBS.get(cmd_name)
        if verb is None:
            return None
        if verb.reach is Reach.ENGINE:
            startup.without_tls()
        command: object = getattr(import_module(verb.module), verb.attribute)
        startup.loaded()
        assert isinstance(command, click.Command)
        if ctx and ctx.resilient_parsing:  # a shell asks for completions
            from omview.cli.completion import offer_names

            offer_names(command)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take out what is no verb: the hosts behind --agentless, up to a verb or an option, and mosmon's `+N`."""
        verb = next((place for place, word in enumerate(args) if word in VERBS), len(args))
        if AGENTLESS in args[:verb]:
            start = args.index(AGENTLESS) + 1
            hosts = list(itertools.takewhile(lambda word: not word.startswith("-"), args[start:verb]))
            ctx.meta[HOSTS] = tuple(dict.fromkeys(hosts))
            args = args[:start] + args[start + len(hosts) :]
        if args and args[-1][:1] == "+" and args[-1][1:].isdecimal() and verb == len(args):
            ctx.meta[FIRST] = int(args[-1][1:])
            args = args[:-1]
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the verb, or fail with the nearest one there is."""
        if args and args[0] not in VERBS and not args[0].startswith("-") and not ctx.resilient_parsing:
            raise click.UsageError(f"There is no verb {ascii(args[0])}.{_did_you_mean(args[0])}", ctx)
        ctx.meta[WORDS] = list(args)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the help's list of verbs from the table."""
        with formatter.section("Verbs"):
            formatter.write_dl([(name, verb.help) for name, verb in VERBS.items() if verb.help])


@click.command(
    cls=LazyGroup,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(__version__, "-V", "--version", message="omview %(version)s", help="Print the version and exit.")
@click.option("--host", metavar="HOST", help="Look at the cluster of another machine, by your ssh: ana@ash, ash, ...")
@click.option(
    AGENTLESS, is_flag=True, help="Look at the machines that are named behind it by plain ssh; nothing is installed."
)
@click.option("--look", is_flag=True, help="Only look: nothing that changes anything is asked of the engine.")
@click.option("--slow", is_flag=True, help="For a slow line to your terminal: the app refreshes every 5 seconds.")
@click.option("--ascii", "plain", is_flag=True, help="For a terminal or a font without other signs than ASCII.")
@click.option("--keys", type=click.Choice(["mosmon"]), help="Screen 1 of the app has all the keys of mosmon.")
@click.option("--web", is_flag=True, help="Show the app in a browser of this machine; it may look only.")
@click.option("--web-control", is_flag=True, help="The same, and it may act.")
@click.option("--web-port", type=click.IntRange(0, 65535), default=0, metavar="PORT", help="Its port; 0: a free one.")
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
    """Watch a group of Linux machines as one, and move running programs between them.

    Without a verb the terminal app opens. Inside it, ? lists the keys. With +N it begins at node N.
    """
    if agentless and (host is not None or web or web_control):
        raise click.UsageError("--agentless goes with no --host and no --web.")
    if host is not None:
        _go(host, ctx.meta.get(WORDS, []), look)
    if agentless:
        _look_at(ctx.meta.get(HOSTS, ()), ctx.meta.get(WORDS, []))
    if look:
        if ctx.invoked_subcommand is not None and VERBS[ctx.invoked_subcommand].acts:
            raise UsageError(
                "This omview may only look.", f"{ctx.invoked_subcommand} changes something: leave --look out."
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
    """The app as a page, until ^C."""
    if words or host is not None:
        raise click.UsageError("--web shows the app of this machine; it goes with no verb and no --host.")
    try:
        from omview.web import serve
    except ImportError as error:
        raise UsageError("The web view needs textual-serve.", "In a clone: pip install '.[web]'") from error
    serve(port, control)


def _go(host: str, words: list[str], look: bool) -> None:
    """Have a verb and its words, or the app, done on another machine."""
    from omcore import ssh
    from omcore.client import Elsewhere

    ssh.check_host(host)
    reach = VERBS[words[0]].reach if words else Reach.ENGINE
    if reach is Reach.HERE:
        raise click.UsageError(f"{words[0]} is about this machine. On {host}: ssh -t {host} omview {words[0]} ...")
    if reach is Reach.THERE and look:
        raise click.UsageError(f"{words[0]} is run there as it is; leave --look out.")
    if reach is Reach.THERE:
        ssh.become(host, ssh.remote_command("omview", *words), terminal=sys.stdin.isatty() and sys.stdout.isatty())
    Elsewhere.host = host


def _look_at(hosts: tuple[str, ...], words: list[str]) -> None:
    """Have a verb, or the app, look at machines on which nothing is installed."""
    from omcore import ssh
    from omcore.agentless.engine import Onlooker
    from omcore.client import Elsewhere

    if not hosts:
        raise click.UsageError("Name the machines: omview --agentless ana@ash birch")
    for host in hosts:
        ssh.check_host(host)
    if words and words[0] not in LOOKED_AT:
        text = f"{words[0]} needs an engine there, and these machines are only looked at."
        raise UsageError(text, f"omview add {hosts[0]}")
    Elsewhere.door = Onlooker(hosts).door


def run_cli(args: Sequence[str]) -> int:
    """Run the command line; the exit code is returned."""

    def run() -> Any:
        try:
            return root.main(list(args), prog_name="omview", standalone_mode=False)
        except click.ClickException as error:
            return _usage(error)
        except click.Abort:
            return INTERRUPTED

    return at_the_edge(run)


def _usage(error: click.ClickException) -> int:
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        print(error.format_message(), file=sys.stderr)
        return error.exit_code
    hint = ""
    if isinstance(error, click.UsageError) and error.ctx is not None:
        hint = f"{error.ctx.command_path} --help"
    # Where an argument is missing click puts its choices on lines of their own.
    text, _, near = " ".join(error.format_message().split()).partition(" Did you mean ")
    complain(text, f"did you mean {near}" if near else hint)
    return error.exit_code


def _did_you_mean(word: str) -> str:
    import difflib

    near = difflib.get_close_matches(word, VERBS, n=1)
    return f" Did you mean {near[0]}?" if near else ""
