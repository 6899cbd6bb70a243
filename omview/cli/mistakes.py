"""Hints for mistyped commands and options."""

from __future__ import annotations

import difflib
import re

import click

from omview.cli.examples import EXAMPLES

_MEANT = {
    "omview jobs": "status ls list queue squeue",
    "omview run -- COMMAND": "start submit launch exec",
    "omview kill JOB": "stop cancel scancel",
    "omview kill JOB ends a job; omview remove HOST removes a machine": "rm delete",
    "omview without a command opens the app": "top htop app ui tui monitor watch",
    "omview migrate JOB NODE": "mv",
    "omview logs JOB": "tail output",
    "omview nodes": "hosts machines cluster sinfo",
    "omview add HOST": "init setup install",
    "omview suspend JOB": "pause",
    "omview lock JOB": "pin",
    "omview node all balance on, or just once: omview rebalance": "balance",
    "omview serve --restart restarts the engine; omview restore JOB restores a lost job": "restart",
    "omview help settings": "config settings",
}
"""Hints for the commands of other tools. Similar spelling would mislead here."""
_MEANT_OPTIONS = {"--node": "--on", "--to": "--on", "--host": "--on", "--background": "--detach", "-a": "--all"}
_OTHER_WAYS = {
    "run --array": "seq 40 | omview run -d --each - -- COMMAND {}",
    "run --dependency": "did you mean --after?",
    "run --timeout -t": "did you mean --time?",
    "run -o": "did you mean --output?",
    "run -e --error": "--output FILE takes both the output and the errors",
    "ps -e -A -f": "omview ps lists all processes",
}
"""Hints for the options of other tools, by the command and those options."""
_OF_TASKS = ("logs", "retry", "why")


def command_hint(word: str, public: list[str]) -> str:
    """Return a hint for an unknown command."""
    for hint, words in _MEANT.items():
        if word in words.split():
            return hint
    # With `move` among them, a typo of it does not lead to `remove`.
    if near := difflib.get_close_matches(word, [*public, "move"], n=1, cutoff=0.7):
        return f"did you mean {near[0]}?"
    if below := [f"omview {path}" for path in EXAMPLES if path.endswith(f" {word}")]:
        return f"did you mean {' or '.join(below)}?"
    return "omview help all lists the commands. To start a program: omview run -- COMMAND"


def explain(error: click.ClickException) -> tuple[str, str]:
    """Return the text and the hint for one of click's errors."""
    # Where an argument is missing click puts its choices on lines of their own.
    text, _, near = " ".join(error.format_message().split()).partition(" Did you mean ")
    near = near and f"did you mean {near}"
    if not isinstance(error, click.UsageError) or (ctx := error.ctx) is None:
        return text, near
    usage = f"{ctx.command_path} --help"
    if isinstance(error, click.NoSuchOption):
        return text, _option_hint(error.option_name, ctx) or near or usage
    if isinstance(ctx.command, click.Group) and text.startswith("No such command"):
        return text, near or f"{ctx.command_path} {'|'.join(_public(ctx.command))}"
    if (task := re.fullmatch(r"Got unexpected extra argument \((\d+)\)", text)) and ctx.info_name in _OF_TASKS:
        return text, f"for one task of a list: {ctx.command_path} {ctx.params.get('job')}.{task[1]}"
    if text.startswith(("Missing argument", "Got unexpected extra")):
        examples = EXAMPLES.get(ctx.command_path.partition(" ")[2], ())
        if words := next(filter(None, examples), ""):
            return text, f"for example: {ctx.command_path} {words.partition('#')[0].rstrip()} (more: {usage})"
    return text, near or usage


def _public(group: click.Group) -> list[str]:
    return [name for name, command in group.commands.items() if not command.hidden]


def _option_hint(option: str, ctx: click.Context) -> str:
    for words, hint in _OTHER_WAYS.items():
        command, *options = words.split()
        if command == ctx.info_name and option in options:
            return hint
    if (meant := _MEANT_OPTIONS.get(option)) and _has(ctx, meant):
        return f"did you mean {meant}?"
    if _has(ctx.find_root(), option):
        return f"{option} goes before the command: omview {option} ... {ctx.command_path.partition(' ')[2]}"
    return ""


def _has(ctx: click.Context, option: str) -> bool:
    return any(option in param.opts for param in ctx.command.params)
