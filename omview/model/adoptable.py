"""Tracks whether ordinary processes can be adopted as jobs.  Pure.

Obvious cases are decided here. The engine checks the others one by one, so they briefly show `?`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence

import msgspec

from omcore.types import Check, ClusterView, ProcKey, ProcView
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import since
from omview.model.system_processes import is_kernel, is_ours

CURSOR_S, OTHERS_S = 30.0, 600.0  # how long a verdict is cached: for the selected row, and for other rows
_OF_THE_ENGINE = frozenset(("no_root", "arch", "no_criu"))  # these hold for every process


class Adoptability(msgspec.Struct, frozen=True):
    """Whether a process can be adopted: the text and colour token for the `move?` column, and the reason."""

    word: str
    token: str
    why: str = ""
    own: bool = False  # the reason is specific to this process, so its row shows it

    @property
    def able(self) -> bool:
        return self.word in ("yes", "loss")


UNKNOWN = Adoptability("?", "faint")


class Adoptable:
    """A cache of the engine's verdicts on whether processes can be adopted."""

    def __init__(self) -> None:
        self._known: dict[ProcKey, tuple[float, Adoptability]] = {}
        self._for_all: dict[int, Adoptability | None] = {}  # by node

    def of(self, proc: ProcView, view: ClusterView) -> Adoptability:
        """Return the current verdict for a process, or `UNKNOWN`."""
        if why := _plainly_not(proc, view):
            return Adoptability("no", "faint", why)
        return self._for_all.get(proc.key.node) or self._known.get(proc.key, (0.0, UNKNOWN))[1]

    def due(self, procs: Iterable[ProcView], view: ClusterView, now: float, *, cursor: bool) -> ProcKey | None:
        """Return the key of the first process whose verdict is missing or outdated."""
        for proc in (one for one in procs if cursor or not self._for_all.get(one.key.node)):
            old = since(self._known.get(proc.key, (0.0, UNKNOWN))[0], now) > (CURSOR_S if cursor else OTHERS_S)
            if old and proc.job is None and proc.key.pid > 0 and not _plainly_not(proc, view):
                return proc.key
        return None

    def take(self, key: ProcKey, checks: Sequence[Check] | None, now: float, alive: Container[ProcKey]) -> None:
        """Cache a verdict, and drop those of ended processes. `checks` is None if the request failed."""
        fatal = next((check for check in checks or () if check.fatal), None)
        loss = next((check for check in checks or () if check.loss), None)
        if fatal is not None:
            verdict = Adoptability(
                "no", "muted", fmt.with_hint(fatal.text, fatal.hint), fatal.code not in _OF_THE_ENGINE
            )
        elif loss is not None:
            verdict = Adoptability("loss", "busy", loss.text, True)
        else:
            verdict = UNKNOWN if checks is None else Adoptability("yes", "accent")
        if fatal is None or fatal.code != "unreadable":
            self._for_all[key.node] = verdict if fatal is not None and not verdict.own else None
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
    return ""
