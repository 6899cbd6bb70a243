"""Whether an outcome is what the table promises."""

from __future__ import annotations

from tests.kinds.drive import Outcome
from tests.kinds.pair import Who
from tests.kinds.table import IMPOSSIBLE, Kind

HOPS = 2


def promised(kind: Kind, who: Who, weak_root: bool) -> str:
    """The code that refuses this kind, "" where it moves, or IMPOSSIBLE."""
    if who == "root" and weak_root and kind.weak_root:
        return kind.weak_root
    return kind.root if who == "root" else kind.user


def faults(kind: Kind, who: Who, outcome: Outcome, weak_root: bool) -> list[str]:
    """The ways in which an outcome deviates from the table; empty if it does not."""
    refusal = promised(kind, who, weak_root)
    assert refusal != IMPOSSIBLE
    found = [f"it never came so far: {outcome.trouble}"] if outcome.trouble else []
    hops = 0 if refusal else 1 if kind.once else HOPS
    if outcome.refused != (refusal or kind.once):
        found.append(f"refused for {outcome.refused!r}, not {refusal or kind.once!r}: {outcome.reason}")
    if outcome.hops != hops:
        found.append(f"moved {outcome.hops} times, not {hops}")
    if kind.loss and not refusal and kind.loss not in outcome.losses:
        found.append(f"the loss {kind.loss} was not said: {outcome.losses}")
    if outcome.refused and not outcome.reason:
        found.append("refused without a word")
    if outcome.out != kind.out:
        found.append(f"it said {outcome.out!r}, not {kind.out!r}; {outcome.err}")
    if outcome.status != kind.status:
        found.append(f"it ended with {outcome.status}, not {kind.status}; {outcome.err}")
    return found


def root_is_weak() -> bool:
    """Whether this machine's root lacks CAP_SYS_RESOURCE, as in some containers."""
    with open("/proc/self/status", encoding="ascii", errors="replace") as file:
        capabilities = next(int(line.split()[1], 16) for line in file if line.startswith("CapEff:"))
    return not capabilities >> 24 & 1
