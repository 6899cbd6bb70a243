"""Decides whether a job can move, before anything is changed.

    findings = examine(root_pid)                    # at the source, blocking
    answer, checks = judge(findings)                # pure
    checks += check_needs(needs_of(findings), ...)  # at the destination, as the job's user

`judge` looks up all that the job holds in `omcore.preflight.table`, and refuses what has no row there.
"""

from __future__ import annotations

from collections.abc import Iterator

from omcore.common.text import clean, mib
from omcore.preflight.findings import examine
from omcore.preflight.inventory import DEPUTY, GHOST_LIMIT_BYTES, count, fate_of_connections, inventory, named
from omcore.preflight.job_facts import Findings, Holding
from omcore.preflight.needs import NeededFile, Needs, check_needs, needs_of
from omcore.preflight.table import ROWS, Fate, Row, row_of
from omcore.types import Check, Movable

__all__ = [
    "DEPUTY", "Findings", "NeededFile", "Needs", "check_needs", "examine", "fate_of_connections", "judge", "needs_of"
]  # fmt: skip

_SHOWN = 4  # of one kind; the rest is counted
_PLACES = {key: place for place, row in enumerate(ROWS) for key in row.keys}


def judge(
    findings: Findings,
    tcp: str = "refuse",
    ghost_limit_bytes: int = GHOST_LIMIT_BYTES,
) -> tuple[Movable, tuple[Check, ...]]:
    """Return YES, LOSS, FIX (the checks say what to change) or NO (the job can never move), and the reasons.

    `tcp` is what the move would do with connections to the outside: "refuse" (they forbid it), "close" or "keep" them.
    """
    if not findings.alive:
        return Movable.NO, (Check.refusal("gone", f"{named(findings) if findings.name else 'it'} has ended"),)
    held = inventory(findings, tcp, ghost_limit_bytes)
    rows: dict[tuple[str, ...], tuple[Row, list[Holding]]] = {}
    for key in sorted(held, key=lambda key: _PLACES.get(key, len(ROWS))):
        row = row_of(key)
        rows.setdefault(row.keys, (row, []))[1].extend(held[key])
    checks = [*_locks(findings), *(check for row, holders in rows.values() for check in _checks(row, holders))]
    checks.sort(key=lambda check: (not check.fatal, not check.loss))
    if any(check.fatal for check in checks):
        return Movable.NO if any(row.never for row, _ in rows.values()) else Movable.FIX, tuple(checks)
    return Movable.LOSS if any(check.loss for check in checks) else Movable.YES, (_summary(findings), *checks)


def _summary(findings: Findings) -> Check:
    processes, threads = count(len(findings.tasks), "process", "processes"), count(findings.threads, "thread")
    return Check.passed("tree", f"{named(findings)}: {processes}, {threads}, {mib(findings.rss_bytes)}")


def _locks(findings: Findings) -> Iterator[Check]:
    for held in findings.locks[:_SHOWN]:
        text = f"{clean(held.owner, 40)} holds a lock on {clean(held.thing, 200)}, which it takes along"
        yield Check.passed("locks", text)


def _checks(row: Row, holders: list[Holding]) -> Iterator[Check]:
    """Yield a check for each of the first few holders of a resource, and one that counts the rest."""
    if not row.text:
        return
    fatal, loss = row.fate in (Fate.REFUSED, Fate.UNKNOWN), row.fate is Fate.LOST
    hint = row.hints.get(holders[0].owner.rpartition(" ")[0], row.hint)
    said = (row.text.format(owner=clean(held.owner, 40), thing=clean(held.thing, 200)) for held in holders)
    texts = list(dict.fromkeys(said))
    for text in texts[:_SHOWN]:
        yield Check(ok=False, fatal=fatal, code=row.code, text=text, hint=hint, loss=loss, transient=row.transient)
    if len(texts) > _SHOWN:
        yield Check(
            ok=False,
            fatal=fatal,
            code=row.code,
            text=f"… and {len(texts) - _SHOWN} more of the same",
            hint=hint,
            loss=loss,
            transient=row.transient,
        )
