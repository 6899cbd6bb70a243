"""`omview completion`: completion for shells, with the names of jobs and nodes; it installs the man pages, too."""

from __future__ import annotations

import asyncio
import contextlib
import os
from pathlib import Path

import click
from click.shell_completion import CompletionItem, get_completion_class

from omcore.client import connect
from omcore.common.paths import manual
from omcore.errors import OmError, UsageError
from omcore.types import ClusterView, JobState

SCRIPTS = {
    "bash": "bash-completion/completions/omview",
    "zsh": "zsh/site-functions/_omview",
    "fish": "fish/vendor_completions.d/omview.fish",
}
ANSWER_S = 3.0
_JOBS, _NODES = ("job", "what"), ("node", "nodes", "on", "to")  # names of parameters


@click.command()
@click.argument("shell", type=click.Choice(list(SCRIPTS)), required=False)
@click.option("--install", is_flag=True, help="Install the scripts for all shells and the man pages in ~/.local/share.")
@click.option("--remove", is_flag=True, help="Remove the installed files.")
@click.pass_context
def completion(ctx: click.Context, shell: str | None, install: bool, remove: bool) -> None:
    """Print the completion script of a shell, or install it with the man pages."""
    if sum((bool(shell), install, remove)) != 1:
        raise click.UsageError("Name a shell, or --install, or --remove.")
    if shell:
        click.echo(_script(ctx, shell))
        return
    share = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share")
    files = {share / path: _script(ctx, name) for name, path in SCRIPTS.items()}
    files |= {share / page.relative_to(manual()): page.read_text("utf-8") for page in manual().glob("man/*/*")}
    try:
        for path, text in files.items():
            if path.is_symlink():
                continue  # pipx made it, and removes it
            if install:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(text, "utf-8")
            else:
                path.unlink(missing_ok=True)
            click.echo(f"{'wrote' if install else 'removed'} {path}")
    except OSError as error:
        hint = "omview completion bash prints the script instead."
        raise UsageError(f"{error.filename} cannot be changed: {error.strerror}.", hint) from error
    if install:
        click.echo(
            f"New bash and fish shells use it. zsh needs this before compinit: fpath+={share}/zsh/site-functions"
        )


def _script(ctx: click.Context, shell: str) -> str:
    kind = get_completion_class(shell)
    assert kind is not None
    return kind(ctx.find_root().command, {}, "omview", "_OMVIEW_COMPLETE").source()


class _Names(click.types.StringParamType):
    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        with contextlib.suppress(OmError, TimeoutError):
            view = asyncio.run(_view())
            jobs = {job.name for job in view.jobs if job.state is not JobState.ENDED}
            names = jobs if param.name in _JOBS else {node.name for node in view.nodes}
            # Other nodes choose these names, and a shell puts them into a command line.
            plain = (name for name in names if all(sign.isalnum() or sign in "._-+@:/" for sign in name))
            return [CompletionItem(name) for name in sorted(plain) if name.startswith(incomplete)]
        return []


async def _view() -> ClusterView:
    async with asyncio.timeout(ANSWER_S), await connect() as client:
        return await client.snapshot()


def offer_names(command: click.Command) -> None:
    """Have a command's parameters for jobs and nodes completed from the running engine."""
    for param in command.params:
        if param.name in (*_JOBS, *_NODES) and param.type is click.STRING:
            param.type = _Names()
