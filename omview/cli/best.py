"""`omview best`: where to start a program.  docs/reference/json.md describes --json."""

from __future__ import annotations

import click

from omcore.types import Place
from omview.cli.connect import with_client
from omview.cli.output import as_json, print_json
from omview.cli.sizes import size
from omview.json_text import Json


@click.command()
@click.option("--mem", callback=size, metavar="SIZE", help="Only nodes with this much free memory: 512M, 2G.")
@click.option(
    "-n",
    "count",
    type=click.IntRange(1, 1000),
    default=1,
    metavar="N",
    show_default=True,
    help="Number of nodes to print.",
)
@as_json
def best(mem: int, count: int, as_json: bool) -> int:
    """Print the best nodes to start a job on, one per line, best first.

    The best node is the one on which one more CPU-bound job would run fastest. Ties go to this node, or else to a
    random one. The exit status is 1 if no node accepts a job.
    """
    found = with_client(lambda client: client.best(mem, count))
    if as_json:
        print_json([_fields(place) for place in found])
    else:
        for place in found:
            click.echo(place.name)
        if not found:
            click.echo("omview: no node accepts a job now" + (" and has that much memory" if mem else ""), err=True)
    return 0 if found else 1


def _fields(place: Place) -> Json:
    return {
        "name": place.name,
        "number": place.node,
        "load": round(place.load, 3),
        "age_s": round(place.age_s, 3),
        "cores": round(place.cores, 3),
        "speed": round(place.speed, 3),
        "mem_free_bytes": place.mem_free_bytes,
        "pace": round(place.pace, 3),
    }
