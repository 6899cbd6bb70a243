"""The question before a command loses something, and the option `--yes`, which answers it."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence

import click

from omcore.common.text import clean
from omcore.errors import LOSS, Refused
from omcore.types import Check, DrainView, replace
from omcore.types.losses import ANY_LOSS, Accepted
from omview.cli.connect import close_stream
from omview.losses import consent_to, kept_by_losses, with_consent

_LEAST_S = 0.001  # a deadline of 0 means none
yes_option = click.option("--yes", is_flag=True, help="Accept any loss without a question.")


def can_ask() -> bool:
    """Return whether a person would see a question, and could answer it."""
    try:
        return sys.stderr.isatty() and os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False


async def asking[T](
    attempt: Callable[[Accepted], Awaitable[T]],
    checks: Callable[[], Awaitable[Iterable[Check]]],
    *,
    name: str,
    verb: str,
    yes: bool,
) -> T:
    """Call `attempt`.  If it would lose something, ask at a terminal, and elsewhere raise `Refused` with all losses."""

    async def agrees(losses: Sequence[Check]) -> bool:
        if not can_ask():
            named = "; ".join(clean(one.text, 400) for one in losses)
            hint = f"{clean(losses[0].hint, 400)} To accept {'that' if len(losses) == 1 else 'these'}, add: --yes"
            raise Refused(f"To {verb} {name} would lose something: {named}.", hint.strip(), code=LOSS)
        if not _confirmed([(name, one) for one in losses], f"{verb.capitalize()} it anyway?"):
            raise Refused(f"{name} keeps running where it is.")
        return True

    return await with_consent(attempt, checks, agrees, ANY_LOSS if yes else ())


async def drain_asking(
    start: Callable[..., AsyncIterator[DrainView]],
    what: str,
    deadline_s: float,
    tell: Callable[[DrainView], None] | None,
    *,
    yes: bool,
) -> tuple[DrainView | None, Accepted]:
    """Follow a drain or the like, and return its last report and the accepted losses.  `tell` gets it as unfinished.

    At a terminal, a drain asks before it begins.  Any other loss is asked about when the other jobs have moved.
    """
    accept = ANY_LOSS if yes else ()

    async def follow(what: str, deadline_s: float, tell: Callable[[DrainView], None] | None) -> DrainView | None:
        last, stream = None, start(what, deadline_s, accept=accept)
        try:
            async for last in stream:
                if tell is not None:
                    tell(replace(last, running=True))
        finally:
            await close_stream(stream)
        return last

    asks = not yes and what not in ("plan", "look", "shutdown") and can_ask()
    if asks and what == "drain" and (plan := await follow("plan", 0.0, None)):
        more = _ask_about_drain(plan, accept)
        asks, accept = more is not None, more or ()
    began, last = time.monotonic(), await follow(what, deadline_s, tell)
    while asks and last and not last.late and (more := _ask_about_drain(last, accept)):
        accept += more
        left_s = deadline_s and max(_LEAST_S, began + deadline_s - time.monotonic())
        again = await follow(what, left_s, tell)
        last = again and replace(again, rows=tuple({row.job: row for row in (*last.rows, *again.rows)}.values()))
    return last, accept


def _ask_about_drain(drain: DrainView, accept: Accepted) -> Accepted | None:
    """Ask about the jobs that losses keep where they are.  Return what the user accepts besides, or None for a no."""
    if not (rows := kept_by_losses(drain, accept)):
        return ()
    named = [(clean(row.name, 64), loss) for row in rows for loss in row.losses]
    return consent_to(rows) if _confirmed(named, f"Move {'it' if len(rows) == 1 else 'them'} anyway?") else None


def _confirmed(losses: Iterable[tuple[str, Check]], question: str) -> bool:
    for name, loss in losses:
        click.echo(f"loss  {name}: {clean(f'{loss.text}. {loss.hint}', 800).strip()}", err=True)
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # asyncio's would not end the wait for a line
    try:
        return click.confirm(question, err=True)
    except click.Abort:
        click.echo(err=True)
        raise Refused("The question was not answered, so no loss is accepted.") from None
    finally:
        signal.signal(signal.SIGINT, before)
