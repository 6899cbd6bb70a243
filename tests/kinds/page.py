"""docs/what-moves.md, from the results."""

from __future__ import annotations

import platform
import re
from collections import Counter
from pathlib import Path

from omcore.host.criu import find_criu
from tests.kinds import distribution, programs
from tests.kinds.judge import promised, root_is_weak
from tests.kinds.programs import Program
from tests.kinds.results import Result, Results, Seen
from tests.kinds.table import GROUPS, IMPOSSIBLE, KINDS, Kind

DOCUMENT = Path(__file__).parents[2] / "docs/what-moves.md"
CELLS = {
    "exact": "yes",
    "refused": "no",
    "wrong": "**wrongly no**",
    "damaged": "**damaged**",
    "barred": "**does not start**",
    "untried": "not tried",
}
LENGTH = 70
WORDS = 170
"""So much is shown of a command line, and of what came."""

HEAD = """# What moves

Written by `make test-kinds`. `omview can-move JOB` says it of your programs, and
[What is carried](what-is-carried.md) lists all that a process can hold.

## Programs

Each ran plainly, then as a job that moved to another host and back, twice, while it worked. Where `can-move` said
"Try again in a moment", it was asked again. For the column *saved*, an ordinary user saved the job in a file
and resumed it from there, four times on one host. That was tried where it moves.

- *yes*: its output, its files and its exit status were the same, byte for byte.
- *no*: refused beforehand, with a reason that is true; it went on unharmed.
- **wrongly no**: it should move, and does not; it went on unharmed.
- **does not start**: it needs file capabilities or new namespaces, which an ordinary user's job does not get.
- **damaged**: a fault of omview's. Keep such programs where they are.
"""


def write(results: Results) -> None:
    """Write the page anew."""
    weak = root_is_weak()
    criu = find_criu()
    lines = [*HEAD.splitlines(), "", *_counts(results), ""]
    lines += _programs(results)
    lines += ["", "## What programs are made of", ""]
    lines += ["Small programs, each with one thing that may stand in the way, moved there and back."]
    for group, kinds in GROUPS.items():
        lines += ["", f"### {group}", "", "| program | root | user |", "|---|---|---|"]
        lines += [_kind(kind, results.kinds.get(kind.name, {}), weak) for kind in kinds]
    lines += _far(results)
    lines += _why(results)
    version = ".".join(map(str, criu.version)) if criu else "none"
    lines += ["", f"Seen with CRIU {version}, kernel {platform.release().split('-')[0]}, Python "]
    lines[-1] += platform.python_version() + (", root without CAP_SYS_RESOURCE." if weak else ".")
    DOCUMENT.write_text("\n".join(lines) + "\n")


def _counts(results: Results) -> list[str]:
    """The summary lines: how many programs moved, for root and for the ordinary user."""
    lines = []
    for who, words in (("root", "Jobs of root"), ("user", "Jobs of an ordinary user")):
        found = [results.programs[name][who] for name in programs.PROGRAMS if who in results.programs.get(name, {})]
        count = Counter(one.came for one in found if one.came != "untried")
        lines.append(
            f"- {words}: {count.total()} programs, {count['exact']} moved exactly, {count['refused']} refused with the"
            f" truth, {count['wrong']} refused wrongly, {count['barred']} did not start, {count['damaged']} damaged."
        )
    count = Counter(one.came for one in results.saved.values() if one.came != "untried")
    return [*lines, f"- Saved and resumed: {count.total()} programs, {count['exact']} exactly."]


def _programs(results: Results) -> list[str]:
    tried = [one for group in programs.GROUPS.values() for one in group if one.name in results.programs]
    if not tried:
        return []
    usual = Counter(one.version for it in tried for one in results.programs[it.name].values()).most_common(1)[0][0]
    lines = [f"Measured at commit {usual}, where no other is named.", ""]
    lines += ["| program | started with | root | user | saved | what came |", "|---|---|---|---|---|---|"]
    return lines + [_program(one, results.programs[one.name], results.saved.get(one.name), usual) for one in tried]


def _program(program: Program, found: dict[str, Result], saved: Result | None, usual: str) -> str:
    cells = []
    for who in ("root", "user"):
        forbidden = program.only not in ("", who)
        cells.append("refuses itself" if forbidden else CELLS[found[who].came] if who in found else "not tried")
    says = {who: _cut(_once(safe(one.says)), WORDS) for who, one in found.items() if one.says}
    if len(says) == 2 and says["root"] == says["user"]:
        words = says["root"]
    else:
        words = "; ".join(f"{who}: {text}" for who, text in says.items())
    cells.append(CELLS[saved.came] if saved else "not tried")
    if saved and saved.says:
        words = "; ".join(filter(None, (words, f"saved: {_cut(safe(saved.says), WORDS)}")))
    others = sorted({one.version for one in found.values()} - {usual})
    words += f" (at {', '.join(others)})" if others else ""
    options = f"omview run {program.options} -- " if program.options else ""
    return f"| {program.about} | `{options}{_short(program.command)}` | {' | '.join(cells)} | {words.strip()} |"


def _once(says: str) -> str:
    """Drop the repetitions of a loss that each of the moves named."""
    lead = "but: " if says.startswith("but: ") else ""
    return lead + "; ".join(dict.fromkeys(says.removeprefix(lead).split("; ")))


def _short(command: str) -> str:
    """Shorten a command for the table, dropping the part that only feeds it input."""
    line = " ".join(command.strip().split())
    line = f"… |{line.partition('} |')[2]}" if line.startswith("{") and "} |" in line else line
    line = line.replace("|", "\\|").replace("`", "'")
    return _cut(line, LENGTH)


def _cut(text: str, length: int) -> str:
    return text if len(text) <= length else text[: length - 1].rstrip("\\ ") + "…"


def _kind(kind: Kind, found: dict[str, Seen], weak: bool) -> str:
    cells = [found[who].word if who in found else "not tried" for who in ("root", "user")]
    if promised(kind, "user", weak) == IMPOSSIBLE:
        cells[1] = "cannot be made"
    return f"| {kind.about} | {cells[0]} | {cells[1]} |"


def _far(results: Results) -> list[str]:
    if not results.far:
        return []
    here = distribution.release(Path("/"))
    words = f"From {here} to {results.there} and back, jobs of root; what the job needs and the other node lacks:"
    lines = ["", "## To another distribution", "", words, ""]
    lines += ["| program | `--files check` | `--files ship` | `--files home` |", "|---|---|---|---|"]
    for name, found in results.far.items():
        cells = [found[way].word if way in found else "not tried" for way in ("check", "ship", "home")]
        lines.append(f"| {KINDS[name].about} | {' | '.join(cells)} |")
    return lines


def _why(results: Results) -> list[str]:
    all_seen = [one for table in (results.kinds, results.far) for found in table.values() for one in found.values()]
    reasons = {one.code: one for one in all_seen if one.code}
    lines = ["", "## Why not, and what helps", "", "| code | said for example | fix |", "|---|---|---|"]
    return lines + [f"| `{code}` | {safe(one.reason)} | {safe(one.fix)} |" for code, one in sorted(reasons.items())]


def safe(text: str) -> str:
    """Make text fit for the table, with placeholders for paths, PIDs and ports, which differ between runs."""
    words = ["PLACE" if "omview-kinds" in word else word for word in text.replace("|", "/").split()]
    return re.sub(r"(?<=:)\d{4,5}\b|(?<![\w.,/-])\d{2,}(?![\w.,/-])", "4711", " ".join(words))
