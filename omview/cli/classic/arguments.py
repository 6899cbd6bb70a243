"""Helpers for the openMosix commands: parsing arguments and delegating to omview commands."""

from __future__ import annotations

import getopt
import sys

from omcore.errors import UsageError
from omcore.protocol.requests import Local
from omcore.types import ClusterView, NodeView
from omview.cli.connect import with_client
lazy from omview.cli.root import run_cli

Misuse = getopt.GetoptError
"""Raised for invalid arguments. The command's usage line is then shown."""


def omview(*words: str) -> int:
    """Run an omview command in this process and return its exit code."""
    return run_cli(words)


def local(jobs: bool = False) -> Local:
    """Return the local engine's current view of the cluster."""
    return with_client(lambda client: client.local(jobs))


def note(text: str) -> None:
    """Print a note to standard error, where it does not disturb scripts."""
    print(f"omview: {text}", file=sys.stderr)


def options(words: list[str], letters: str, *long: str) -> dict[str, str]:
    """Parse the arguments of a command that takes only options, written as for getopt."""
    found, rest = getopt.getopt(words, letters, long)
    if rest:
        raise Misuse(f"{rest[0]!a} is no option")
    return dict(found)


def is_number(word: str) -> bool:
    """Return True if `word` is one to nine ASCII digits, as PIDs and node numbers are."""
    return word.isascii() and word.isdecimal() and len(word) < 10


def number(word: str, what: str, least: int = 0, most: int = 10**9) -> int:
    """Parse a whole number within limits."""
    if not is_number(word) or not least <= int(word) <= most:
        raise Misuse(f"{what} is a whole number from {least} to {most}, not {word[:40]!a}")
    return int(word)


def hosts(node: NodeView) -> list[str]:
    """Return a node's IP addresses. A standalone local node does not listen, so it gets the loopback address."""
    found = dict.fromkeys(address.rpartition(":")[0].strip("[]") for address in node.info.addresses)
    return list(found) or (["127.0.0.1"] if node.me else [])


def node_of(view: ClusterView, word: str = "0") -> NodeView:
    """Return the node with this number, name or address; 0 is this one.  Raises UsageError."""
    wanted = (int(word) or view.number) if is_number(word) else None
    for node in view.nodes:
        if node.number == wanted or node.name == word or word in (*hosts(node), *node.info.settings.aliases):
            return node
    raise UsageError(f"There is no node {word[:64]!a}.", "omview nodes lists them")
