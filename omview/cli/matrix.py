"""`omview matrix`: between which nodes jobs can move, as far as CRIU, CPU, kernel and system decide that."""

from __future__ import annotations

import textwrap

import click

from omcore.client import Client
from omcore.host.processor.allowed_processors import difference
from omcore.host.processor.kind import ProcessorKind, kind_of
from omcore.types import Check, MatrixNode, MatrixView, Verdict, verdict
from omview import format as fmt
from omview.cli.can_move import check_fields
from omview.cli.connect import first_view, with_client
from omview.cli.find import find_node
from omview.cli.output import Cell, Column, as_json, paint, print_json, print_table, wants_colour
from omview.json_text import Json

WORDS = {
    "arch": ("a", "another architecture"),
    "criu_missing": ("v", "no CRIU there"),
    "criu_old": ("v", "older CRIU there"),
    "cpu": ("c", "its CPU lacks instructions"),
    "criu_one_way": ("n", "newer CRIU there: there is no way back"),
    "cpu_one_way": ("w", "a much newer processor: there is no way back"),
    "cpu_lacks": ("f", "fewer instructions there: the balancer needs run --processor any"),
    "cpu_differs": ("p", "another processor"),
    "kernel_older": ("k", "older kernel there"),
    "system": ("s", "another distribution or C library"),
}
"""The one-letter abbreviation and the meaning of each check code. A cell shows the first that applies."""
MOST_WORDS = 5  # with more nodes than this, cells show letters instead of words
NAME = 12


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@as_json
def matrix(nodes: tuple[str, ...], as_json: bool) -> None:
    """Show which nodes are compatible for moves. Rows are sources, and columns are destinations.

    The default is all nodes, up to 60. `omview can-move JOB` also checks a job's user and files.
    """

    async def ask(client: Client) -> MatrixView:
        view = await first_view(client)
        return await client.matrix(tuple(find_node(view, word).number for word in nodes))

    view = with_client(ask)
    if as_json:
        print_json(matrix_fields(view))
        return
    _print_machines(view)
    click.echo()
    if len(nodes) == 1:
        click.echo("Name at least two nodes, or none to compare all.")
        return
    for line in matrix_lines(view, wants_colour()):
        click.echo(line)
    if view.left_out:
        click.echo(f"{view.left_out} more nodes are left out. Name those you mean: omview matrix NODE...")


def matrix_fields(view: MatrixView) -> Json:
    """Return the node compatibility matrix for --json. Only (source, destination) pairs with problems are listed."""
    names = {node.number: node.name for node in view.nodes}
    return {
        "nodes": [_node_fields(node) for node in view.nodes],
        "pairs": [
            {
                "from": names[cell.source],
                "to": names[cell.dest],
                "verdict": verdict(cell.checks).value,
                "checks": [check_fields(check) for check in cell.checks],
            }
            for cell in view.cells
        ],
        "left_out": view.left_out,
    }


def _node_fields(node: MatrixNode) -> Json:
    machine = node.machine
    fields: dict[str, Json] = {"name": node.name, "number": node.number, "error": node.error or None}
    if machine is not None:
        fields |= {
            "arch": machine.arch,
            "kernel": machine.kernel,
            "distribution": machine.distro,
            "libc": machine.libc,
            "criu": ".".join(map(str, machine.criu)) or None,
            "cpu": machine.cpu,
            "features": list(machine.features),
        }
    return fields


def _print_machines(view: MatrixView) -> None:
    columns = (
        Column("NODE"),
        Column("NR", "right"),
        Column("CRIU"),
        Column("KERNEL", cut=True),
        Column("SYSTEM", cut=True),
        Column("LIBC", keep=2),
        Column("CPU", cut=True),
    )
    rows: list[list[Cell | str]] = []
    for node in view.nodes:
        start: list[Cell | str] = [Cell(fmt.cut_middle(node.name, 20), "bold"), str(node.number)]
        machine = node.machine
        if machine is None:
            rows.append([*start, "?", Cell(node.error, "bad"), "", "", ""])
            continue
        criu = ".".join(map(str, machine.criu))
        rows.append(
            [
                *start,
                Cell(criu or "none", "" if criu else "bad"),
                machine.kernel,
                machine.distro,
                machine.libc,
                machine.cpu,
            ]
        )
    print_table(columns, rows)


def matrix_lines(view: MatrixView, colour: bool) -> list[str]:
    """Return the lines of the compatibility table and its legend. Large tables use one letter per pair of nodes."""
    nodes, letters = view.nodes, len(view.nodes) > MOST_WORDS
    cells = {(cell.source, cell.dest): cell.checks for cell in view.cells}
    head = max(4, *(fmt.cells(_heading(node)) for node in nodes)) if nodes else 4
    width = 2 if letters else max(6, *(fmt.cells(_heading(node)) for node in nodes), 0) + 1
    digits = max((len(str(node.number)) for node in nodes), default=1)
    lines = []
    if letters:
        pad = " " * (head + 1 + digits)
        for digit in range(digits):
            lines.append(pad + "".join(f"{str(node.number).rjust(digits)[digit]:>{width}}" for node in nodes))
    else:
        lines.append(" " * (head + 1) + "".join(f" {_heading(node, width)}" for node in nodes))
    seen: set[str] = set()
    for row in nodes:
        start = _heading(row, head) + (f" {row.number:>{digits}}" if letters else " ")
        parts = []
        for column in nodes:
            text, style, codes = _cell(row, column, cells.get((row.number, column.number), ()), letters)
            seen |= codes
            parts.append(paint(f"{text:>{width}}" if letters else f" {text:{width}}", style, colour))
        lines.append((start + "".join(parts)).rstrip())
    lines.append("")
    lines += _legend(seen, letters, any(node.machine is None for node in nodes))
    return lines + _processors(nodes)


def _processors(nodes: tuple[MatrixNode, ...]) -> list[str]:
    """Return lines that compare each kind of processor with that of the first node."""
    kinds: dict[ProcessorKind, list[str]] = {}
    for node in nodes:
        if node.machine and (kind := kind_of(node.machine.processor)):
            kinds.setdefault(kind, []).append(node.name)
    if len(kinds) < 2:
        return []
    (first, names), *others = kinds.items()
    lines = ["", f"Compared with the processor of {names[0]}:"]
    for kind, (name, *alike) in others:
        sentence = difference(first, kind, name + (f" (like {len(alike)} more)" if alike else ""))
        lines += textwrap.wrap(f"{sentence}.", 79, initial_indent="  ", subsequent_indent="    ")
    return lines


def _heading(node: MatrixNode, width: int = 0) -> str:
    name = fmt.cut_middle(node.name, NAME)
    return name + " " * (width - fmt.cells(name))


def _cell(row: MatrixNode, column: MatrixNode, checks: tuple[Check, ...], letters: bool) -> tuple[str, str, set[str]]:
    if row.number == column.number:
        return ("·" if letters else "-"), "faint", set()
    if row.machine is None or column.machine is None:
        return "?", "busy", set()
    if not checks:
        return ("+" if letters else "yes"), "good", set()
    known = [check for check in checks if check.code in WORDS]
    worst = sorted(known, key=lambda check: not check.fatal)[0] if known else checks[0]
    letter = WORDS.get(worst.code, ("!", ""))[0]
    bad = verdict(checks) is Verdict.NO
    text = (letter.upper() if bad else letter) if letters else f"{'no' if bad else 'yes'} {letter}"
    return text, "bad" if bad else "busy", {check.code for check in known}


def _legend(seen: set[str], letters: bool, silent: bool) -> list[str]:
    lines = ["rows are sources, columns are destinations" + ("; + yes, capital letters: no" if letters else "")]
    lines += [f"  {letter}  {meaning}" for code, (letter, meaning) in WORDS.items() if code in seen]
    if silent:
        lines.append("  ?  it did not answer")
    return lines
