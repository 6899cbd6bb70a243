"""Whether `m` would take a process that is no job.  Pure.

Plain cases are decided here.  The engine looks at the others one by one, so they are `?` for a moment.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence

import msgspec

from omcore.types import Check, ClusterView, ProcKey, ProcView
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import node_name, since
from omview.model.machinery import is_kernel, is_ours

CURSOR_S, OTHERS_S = 30.0, 600.0  # how long an answer holds for the row under the cursor, and for the rest
_OF_THE_ENGINE = frozenset(("no_root", "arch", "no_criu", "no_freezer"))  # these hold for every process


class Verdict(msgspec.Struct, frozen=True):
    """The word in the column `move?` with its token, and why."""

    word: str
    token: str
    why: str = ""
    own: bool = False  # the reason is this process's own, and worth a place in its row

    @property
    def able(self) -> bool:
        return self.word in ("yes", "loss")


UNKNOWN = Verdict("?", "faint")


class Adoptable:
    """The engine's answers."""

    def __init__(self) -> None:
        self._known: dict[ProcKey, tuple[float, Verdict]] = {}
        self._for_all: Verdict | None = None

    def of(self, proc: ProcView, view: ClusterView) -> Verdict:
        """Return what is known now."""
        if why := _plainly_not(proc, view):
            return Verdict("no", "faint", why)
        return self._for_all or self._known.get(proc.key, (0.0, UNKNOWN))[1]

    def due(self, procs: Iterable[ProcView], view: ClusterView, now: float, *, cursor: bool) -> ProcKey | None:
        """Return the first of these processes that the engine should look at."""
        for proc in procs if cursor or self._for_all is None else ():
            old = since(self._known.get(proc.key, (0.0, UNKNOWN))[0], now) > (CURSOR_S if cursor else OTHERS_S)
            if old and proc.job is None and proc.key.pid > 0 and not _plainly_not(proc, view):
                return proc.key
        return None

    def take(self, key: ProcKey, checks: Sequence[Check] | None, now: float, alive: Container[ProcKey]) -> None:
        """Keep an answer, None for one that failed, and forget those about processes that have ended."""
        fatal = next((check for check in checks or () if check.fatal), None)
        loss = next((check for check in checks or () if check.loss), None)
        if fatal is not None:
            verdict = Verdict("no", "muted", fmt.with_hint(fatal.text, fatal.hint), fatal.code not in _OF_THE_ENGINE)
        elif loss is not None:
            verdict = Verdict("loss", "busy", loss.text, True)
        else:
            verdict = UNKNOWN if checks is None else Verdict("yes", "accent")
        if fatal is None or fatal.code != "unreadable":
            self._for_all = verdict if fatal is not None and not verdict.own else None
        self._known = {other: known for other, known in self._known.items() if other in alive}
        self._known[key] = now, verdict


def _plainly_not(proc: ProcView, view: ClusterView) -> str:
    if view.nodes and view.nodes[0].view_only:
        add = key_for("node.add", "cluster")
        return f"Its machine has no engine and is read-only. Press {add} on Cluster to add it."
    if is_kernel(proc):
        return "It is part of the kernel."
    if proc.key.pid == 1:
        return "It is the first process of its machine."
    if is_ours(proc):
        return "It belongs to omview."
    if proc.key.node != view.number:
        where = node_name(view, proc.key.node)
        return f"Only omview on {where} can adopt it. {key_for('node.shell')} opens a shell there."
    return ""
