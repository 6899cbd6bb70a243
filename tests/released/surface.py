"""The public surface of this checkout, as lines that two versions can be compared by.

For a release: python -m tests.released.surface >tests/released/surface-COMMIT.txt
"""

import inspect
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import click

from omcore.common.paths import find_paths

Lines = Iterator[str]
ROOT = Path(__file__).parents[2]


def verbs() -> Lines:
    """Every verb, also those that only other machines call, with its options."""
    module = import_module("omview.cli.root")
    yield from _command("omview", module.root, set(getattr(module, "VERBS", ())))


def _command(path: str, command: Any, more: Iterable[str] = ()) -> Lines:
    yield f"cli {path}"
    for parameter in command.params:
        kind = parameter.type
        if parameter.param_type_name == "argument":
            count = "..." if parameter.nargs == -1 else ""
            yield f"cli {path} <{(parameter.metavar or parameter.name).lower().strip('[]<>')}>{count}"
            continue
        for name in (*parameter.opts, *parameter.secondary_opts):
            yield f"cli {path} {name}" + ("" if parameter.is_flag else " VALUE")
            for choice in getattr(kind, "choices", ()):
                yield f"cli {path} {name} {getattr(choice, 'value', choice)}"
    if hasattr(command, "list_commands"):
        context = click.Context(command)
        for name in sorted({*command.list_commands(context), *more}):
            yield from _command(f"{path} {name}", command.get_command(context, name))


def documented() -> Lines:
    """The tables of docs/reference/json.md: a heading names the verb, the first column its fields."""
    listing = ""
    for line in (ROOT / "docs/reference/json.md").read_text("utf-8").splitlines():
        if line.startswith("## "):
            listing = ", ".join(re.findall(r"`([^`]+)`", line))
        elif listing and line.startswith("| `"):
            cells = [cell.strip() for cell in line.strip("|").split("|")]
            kind = cells[1] if len(cells) > 2 else ""
            for field in re.findall(r"`(\w[^`]*)`", cells[0]):
                yield f"json {listing}: {field}" + (f" ({kind})" if "," not in cells[0] and kind else "")
            for inner in set(re.findall(r"`(\w+)`", " ".join(cells[1:]))) - {"null", "true", "false"}:
                yield f"json {listing}: {cells[0].replace('`', '')}: {inner}"
        elif listing and re.match(r"^(`\w+`|A \w+): ", line):
            for inner in re.findall(r"`(\w+)`", line):
                yield f"json {listing}: told of: {inner}"


def settings() -> Lines:
    """Keys of config.toml, and the variables that the manual names."""
    config = import_module("omcore.config").Config()
    for name in config.__struct_fields__:
        yield f"config {name}"
        for inner in getattr(getattr(config, name), "__struct_fields__", ()):
            yield f"config {name}.{inner}"
    page = (ROOT / "docs/reference/settings.md").read_text("utf-8")
    yield from (f"variable {name}" for name in set(re.findall(r"\b(OMVIEW_[A-Z_]+|NO_COLOR)\b", page)))


def client() -> Lines:
    """What faces and scripts may import."""
    module = import_module("omcore.client")
    for name in module.__all__:
        thing = getattr(module, name)
        if inspect.isclass(thing):
            yield f"client class {name}"
            for member, value in inspect.getmembers(thing):
                if member.startswith("_") or not callable(value):
                    continue
                yield from _signature(f"{name}.{member}", value)
        else:
            yield from _signature(name, thing)


def _signature(name: str, thing: Any) -> Lines:
    """A line for each parameter, so that a new one with a default takes no line away."""
    try:
        signature = inspect.signature(thing)
    except TypeError, ValueError:
        yield f"client {name}(...)"
        return
    yield f"client {name}() -> {signature.return_annotation}"
    for place, parameter in enumerate(signature.parameters.values()):
        if parameter.name != "self":
            where = "by name" if parameter.kind is parameter.KEYWORD_ONLY else f"at {place}"
            yield f"client {name}({re.sub(r' at 0x[0-9a-f]+', '', str(parameter))}) {where}"


def app_keys() -> Lines:
    """What each key does on each screen, and the ids under which keys are changed in config.toml."""
    module = import_module("omview.commands")
    for command in module.COMMANDS:
        yield f"key-id {command.id}"
        yield from (f"key {screen} {key} {command.id}" for screen in command.screens for key in command.keys)
    yield from (f"key everywhere {key} {what}" for key, what in module.MOVES)
    for id_, keys in import_module("omview.keymap").MOSMON.items():
        yield from (f"key --keys=mosmon {key} {id_}" for key in keys)


def filters() -> Lines:
    """The words of the language of filters and of alert rules."""
    places = {
        "omcore.language.fields": ("PROCESSES", "NODES"),
        "omview.model.filters": ("MOVES", "SESSIONS", "ENTRIES"),
    }
    for module, names in places.items():
        for name in names:
            words = getattr(import_module(module), name)
            for kind in ("numbers", "texts", "flags"):
                yield from (f"filter {name.lower()} {word} ({kind[:-1]})" for word in getattr(words, kind))
    yield from (f"alert deed {deed}" for deed in import_module("omcore.language.alert_rules").DEEDS)


def targets() -> Lines:
    """The targets of the Makefile."""
    for line in (ROOT / "Makefile").read_text("utf-8").splitlines():
        if found := re.match(r"([a-z][a-z0-9-]*):", line):
            yield f"make {found[1]}"


# -- what is really printed

LISTINGS = (
    "nodes", "node node1", "best", "jobs --all", "ps", "ps --stopped", "sessions", "board", "board --all", "net",
    "can-move surface", "matrix", "doctor", "doctor --security", "key show", "audit", "decisions",
    "alerts load>0.1->notify",
    "alerts", "version",
    "rebalance --dry-run", "drain node2 --dry-run", "why surface", "migrate surface node2",
    "sim gossip -n 16 --rounds 2", "sim balance --nodes 2 --jobs 2 --length 5",
)  # fmt: skip
OPEN = {"dropped", "version"}  # objects whose names are what happened, not fields


def printed() -> Lines:
    """Names of the fields in what each listing prints in a lab."""
    with tempfile.TemporaryDirectory(prefix=".omv", dir=Path.home()) as folder:
        environ = {
            "HOME": folder,
            "PATH": os.environ["PATH"],
            "XDG_RUNTIME_DIR": f"{folder}/run",
            "PYTHONPATH": str(ROOT),
            "PYTHONSAFEPATH": "1",
            "LANG": "C.UTF-8",
        }
        environ["OMVIEW_CRIU"] = os.environ.get("OMVIEW_CRIU") or str(find_paths().criu)
        os.mkdir(f"{folder}/run", 0o700)
        lab = f"surface{os.getpid()}"

        def omview(*words: str, inside: bool = True) -> str:
            program = [sys.executable, "-c", "from omview.__main__ import main; main()"]
            enter = [*program, "lab", "exec", "--name", lab, "node1", "--"] if inside else []
            done = subprocess.run(
                [*enter, *program, *words], env=environ, capture_output=True, text=True, timeout=300, cwd=folder
            )
            return done.stdout

        omview("lab", "up", "-n", "2", "--name", lab, inside=False)
        try:
            omview("run", "--detach", "--name", "surface", "--", "sleep", "1000")
            omview("run", "--name", "ended", "--", "true")
            status = omview("lab", "status", "--name", lab, "--json", inside=False)
            for listing, text in [("lab status", status), *((each, "") for each in LISTINGS)]:
                text = text or omview(*listing.split(), "--json")
                try:
                    value = json.loads(text.strip().splitlines()[0] if text.startswith("{") and "\n{" in text else text)
                except ValueError:
                    print(f"surface: omview {listing} --json printed no JSON", file=sys.stderr)
                    continue
                yield from {f"printed omview {listing}: {field}" for field in _fields(value)}
        finally:
            omview("lab", "down", "--name", lab, inside=False)


def _fields(value: object, path: str = "") -> Lines:
    if isinstance(value, list):
        for each in value:
            yield from _fields(each, path + "[]")
    elif isinstance(value, dict):
        for name, inner in value.items():
            yield f"{path}.{name}"
            if name not in OPEN:
                yield from _fields(inner, f"{path}.{name}")


WRITTEN = (verbs, documented, settings, client, app_keys, filters, targets)

if __name__ == "__main__":
    print("\n".join(sorted({line for part in (*WRITTEN, printed) for line in part()})))
