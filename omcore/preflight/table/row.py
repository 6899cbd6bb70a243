"""The row type of the preflight table, and its constructors."""

from __future__ import annotations

from enum import StrEnum

import msgspec

UNKNOWN = "unknown"
"""The code of the one refusal that a person may override."""
WITHOUT = "It can move when it runs without that."
AS_ROOT = "It can move if root starts the job."
CLOSED = "It can move when it has closed that."
ENDED = "It can move when that process has ended."

Keys = str | tuple[str, ...]


class Fate(StrEnum):
    """What a move does with a resource that a process holds."""

    CARRIED = "carried"  # the copy has it, and a test shows that
    CHANGED = "changed"  # the copy differs, but not so that a program goes wrong; the balancer moves it
    LOST = "lost"  # a program may notice; only a person moves it
    REFUSED = "refused"
    UNKNOWN = "unknown"  # no test shows what happens; refused unless a person overrides that
    UNSEEN = "unseen"  # lost, and the kernel does not show it, so nobody can warn


class Row(msgspec.Struct, frozen=True):
    """An entry of the preflight table: a resource that a process can hold, and what a move does with it."""

    keys: tuple[str, ...]
    fate: Fate
    about: str  # its name in the manual
    test: str = ""  # as pytest names it
    text: str = ""  # what the user is told, with {owner} and {thing}; "": nothing
    hint: str = ""  # the next step
    code: str = ""  # of the check
    effect: str = ""  # for the manual, where there is no text
    never: bool = False  # neither waiting nor an option helps
    hints: dict[str, str] = {}  # better next steps, by the name of the program
    transient: bool = False  # it may be gone in a moment, so a move is retried


def words(kind: str, names: str) -> tuple[str, ...]:
    """Return a table key for each of these space-separated kernel names."""
    return tuple(f"{kind} {name}" for name in names.split())


def carried(keys: Keys, about: str, test: str) -> Row:
    """Build a row for a resource that survives a move; `test` verifies that."""
    return Row(_all(keys), Fate.CARRIED, about, test)


def changed(keys: Keys, about: str, effect: str, test: str, note: str = "", hint: str = "") -> Row:
    """Build a row for a resource that a move changes harmlessly; the user is told only if there is a `note`."""
    return Row(
        keys=_all(keys),
        fate=Fate.CHANGED,
        about=about,
        test=test,
        text=note,
        hint=hint,
        code=_all(keys)[0] if note else "",
        effect=effect,
    )


def lost(keys: Keys, about: str, text: str, hint: str, test: str, code: str = "") -> Row:
    """Build a row for a resource that is lost in a move."""
    return Row(
        keys=_all(keys), fate=Fate.LOST, about=about, test=test, text=text, hint=hint, code=code or _all(keys)[0]
    )


def refused(
    keys: Keys,
    about: str,
    text: str,
    hint: str,
    test: str,
    code: str = "",
    never: bool = False,
    hints: dict[str, str] | None = None,
    transient: bool = False,
) -> Row:
    """Build a row for a resource that prevents a move."""
    return Row(
        keys=_all(keys),
        fate=Fate.REFUSED,
        about=about,
        test=test,
        text=text,
        hint=hint,
        code=code or _all(keys)[0],
        effect="",
        never=never,
        hints=hints or {},
        transient=transient,
    )


def unknown(keys: Keys, about: str) -> Row:
    """Build a row for a resource whose behaviour in a move is untested."""
    name = about.replace("{", "{{").replace("}", "}}")
    text = f"{{owner}} has {name}, and omview does not know whether that survives a move"
    hint = f"{WITHOUT} To try one move at your own risk: omview migrate --allow-unknown"
    return Row(keys=_all(keys), fate=Fate.UNKNOWN, about=about, test="", text=text, hint=hint, code=UNKNOWN)


def unseen(about: str, effect: str) -> Row:
    """Build a row for a resource that is lost without warning, so that the manual lists it."""
    return Row((), Fate.UNSEEN, about, effect=effect)


def _all(keys: Keys) -> tuple[str, ...]:
    return (keys,) if isinstance(keys, str) else keys
