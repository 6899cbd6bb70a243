"""The user's own keys: the table `[keys]` of config.toml applied to the table of commands.  Pure."""

from __future__ import annotations

import difflib
import unicodedata
from collections.abc import Mapping, Sequence

from omcore.errors import UsageError
from omcore.types import replace
from omview.commands import ALL, COMMANDS, MOVES, NAMES, NO_KEY, Command, key_name

Keys = Mapping[str, str | Mapping[str, str]]
_WORDS = {name.lower(): key for key, name in NAMES.items()} | {"f1": "f1", "pgup": "pageup", "pgdn": "pagedown"}
_CALLED = {"solidus": "slash", "reverse_solidus": "backslash", "commercial_at": "at", "hyphen_minus": "minus",
           "plus_sign": "plus", "low_line": "underscore"}  # fmt: skip
_BASES = frozenset(
    ("enter", "space", "tab", "escape", "backspace", "delete", "insert", "home", "end", "pageup", "pagedown")
    + ("up", "down", "left", "right", *(f"f{number}" for number in range(1, 25)))
)
HINT = 'the palette\'s "Keys" lists every id'


def remapped(commands: Sequence[Command], wanted: Keys) -> tuple[Command, ...]:
    """Return the commands with the user's keys, given by command id; blanks separate several keys.

    Raises `UsageError` for an unknown id or key, and for a key with two meanings on one screen.
    """
    table = {command.id: command for command in commands}
    for id_, keys in _flat(wanted).items():
        if id_ not in table:
            near = difflib.get_close_matches(id_, table, n=1)
            raise UsageError(f"keys: there is no command {id_}", f"did you mean {near[0]}?" if near else HINT)
        table[id_] = replace(table[id_], keys=tuple(_key(word, id_) for word in keys.split()) or _none(id_))
    own = [table[id_] for id_ in _flat(wanted)]
    made = tuple(_yielded(command, own) for command in table.values())
    for screen in ALL:
        taken = {key: "moving the cursor" for key, _ in MOVES}
        for command in made:
            for key in command.keys if screen in command.screens else ():
                if key in taken and key != NO_KEY:
                    text = f"keys: {key_name(key)} would be both {taken[key]} and {command.id} on the screen {screen}"
                    raise UsageError(text, "give one of them another key")
                taken[key] = command.id
    return made


def _yielded(command: Command, own: Sequence[Command]) -> Command:
    """Remove from a command with `yields` the keys that the user has assigned to others on its screens."""
    if not command.yields or command in own:
        return command
    taken = {key for other in own if set(other.screens) & set(command.screens) for key in other.keys}
    return replace(command, keys=tuple(key for key in command.keys if key not in taken) or (NO_KEY,))


MOSMON: Mapping[str, tuple[str, ...]] = {
    "cursor.last": ("ctrl+end",),
    "bars.memory": ("M", "m"),
    "show.yardstick": ("Y", "y"),
    "app.help": ("question_mark", "f1", "h", "H"),
    "app.redraw": ("ctrl+l", "n", "enter"),
    "node.open": ("O",),
    "node.move": ("g",),
    "node.chart": ("G",),
    "node.settings": ("z",),
    "node.home": ("J",),
}
"""mosmon's keys that mean something else in omview, and new keys for the commands that they displace."""


def mosmon(commands: Sequence[Command]) -> tuple[Command, ...]:
    """Return the commands with mosmon's keys on screen 1; the other screens keep theirs."""
    made = []
    for command in commands:
        if command.id in MOSMON:
            made.append(replace(command, keys=MOSMON[command.id], screens=("cluster",)))
            command = replace(command, screens=tuple(screen for screen in command.screens if screen != "cluster"))
        if command.screens:
            made.append(command)
    return tuple(made)


def changes(before: Sequence[Command], after: Sequence[Command]) -> dict[str, str]:
    """Return Textual's keymap (binding id to keys) for the commands whose keys differ between two tables."""
    usual = {(screen, command.id): command.keys for command in before for screen in command.screens}
    return {
        f"{screen}.{command.id}": ",".join(command.keys)
        for command in after
        for screen in command.screens
        if usual[screen, command.id] != command.keys
    }


def _flat(wanted: Keys) -> dict[str, str]:
    """Flatten nested tables: TOML reads `job.lock = "L"` as a table in a table, but not `"job.lock" = "L"`."""
    found: dict[str, str] = {}
    for name, value in wanted.items():
        if isinstance(value, str):
            found[name] = value
        else:
            found.update((f"{name}.{rest}", keys) for rest, keys in value.items())
    return found


def _key(word: str, id_: str) -> str:
    """Translate a key as people write it (`/`, `F5`, `ctrl+k`, `M`) into Textual's name."""
    *held, last = word.split("+") if len(word) > 1 and not word.endswith("+") else [word]
    if len(last) == 1:
        called = unicodedata.name(last, "").lower().replace("-", "_").replace(" ", "_")
        base = last if last.isalnum() else _CALLED.get(called, called)
    else:
        base = _WORDS.get(last.lower(), last.lower())
        if base not in _BASES and base not in NAMES:
            base = ""
    if not base or not set(held) <= {"ctrl", "shift", "alt"}:
        raise UsageError(f"keys: {id_}: there is no key {word}", "such as M, /, F5, ctrl+k, space")
    return "+".join((*held, base))


def _none(id_: str) -> tuple[str, ...]:
    raise UsageError(f"keys: {id_} needs a key", "remove the line to use the default")


def in_force(keys: Keys, mosmon_keys: bool) -> tuple[Sequence[Command], str]:
    """Return the command table with the user's keys (and mosmon's) and "", or the default table and an error text."""
    try:
        wanted = remapped(COMMANDS, keys) if keys else COMMANDS
    except UsageError as error:
        return COMMANDS, f"{error.text}: {error.hint}. Using the default keys."
    return mosmon(wanted) if mosmon_keys else wanted, ""
