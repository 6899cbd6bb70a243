"""Which losses a user has accepted.  A move, an adoption or a suspension is refused for any other.  Pure."""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable

from omcore.types.moves import Check, MovePlan

Accepted = tuple[str, ...]
"""Each word accepts one loss (`word_for`), all losses with that `Check.code`, or any loss (`ANY_LOSS`)."""
ANY_LOSS: Accepted = ("*",)

_BY_AN_OPTION = ("tcp_closes",)  # only `--tcp close` brings it about
_RESTLESS = ("file_numbers", "datagrams", "inotify_unread")  # these name another file or port from moment to moment
_PROCESS = re.compile(r"^\S+ \d+(?= )| \d+(?= |$)")  # a script's children come and go, and adoption changes PIDs


def word_for(loss: Check) -> str:
    """Return the word that accepts this loss, but not a further one of its kind, such as of a second file."""
    if loss.code in _RESTLESS:
        return loss.code
    return f"{loss.code}:{zlib.crc32(_PROCESS.sub('', loss.text).encode(errors='replace')):08x}"


def words_for(losses: Iterable[Check]) -> Accepted:
    """Return the words that accept just these losses."""
    return tuple(dict.fromkeys(map(word_for, losses)))


def unaccepted(checks: Iterable[Check], accept: Accepted = ()) -> tuple[Check, ...]:
    """Return the losses among `checks` that neither `accept` nor an option of the move covers."""
    words = {*accept, *_BY_AN_OPTION}
    losses = {one.text: one for one in checks if one.loss and words.isdisjoint((*ANY_LOSS, one.code, word_for(one)))}
    return tuple(losses.values())


def accepts_kind(accept: Accepted, code: str) -> bool:
    """Return whether all losses with this code are accepted."""
    return not {*ANY_LOSS, code}.isdisjoint(accept)


def checks_on(plan: MovePlan, node: int | None) -> tuple[Check, ...]:
    """Return the checks of the job, and those of its move to the node with that number."""
    return (*plan.checks, *(check for target in plan.targets if target.node == node for check in target.checks))


def of_job(job: str, accept: Accepted) -> Accepted:
    """Return the words by which a drain accepts these losses of one job."""
    return tuple(f"{job} {word}" for word in accept)


def for_job(job: str, accept: Accepted) -> Accepted:
    """Return those words of a drain that apply to one job: its own, and those that name no job."""
    return tuple(word for whose, _, word in (one.rpartition(" ") for one in accept) if whose in ("", job))
