"""`omview metrics`: the metrics of the cluster as OpenMetrics."""

from __future__ import annotations

import click

from omcore.client.metrics import render
from omview.cli.connect import first_view, with_client
from omview.cli.find import find_node
from omview.model.cluster import live_jobs


@click.command()
@click.option("--node", "-N", "only", multiple=True, metavar="NODE", help="Only this node (name or number).")
@click.option("--jobs", is_flag=True, help="Include the CPU time, memory and moves of each job.")
def metrics(only: tuple[str, ...], jobs: bool) -> None:
    """Print the metrics of all nodes in OpenMetrics format.

    To serve them to Prometheus, set metrics = "127.0.0.1:9633" in config.toml.
    """
    view = with_client(first_view)
    wanted = {find_node(view, word).number for word in only}
    nodes = [node for node in view.nodes if not wanted or node.number in wanted]
    click.echo(render(nodes, live_jobs(view) if jobs else ())[0], nl=False)
