"""`setpe`, `showmap` and `omdiscd`: which node is at which address."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from omcore.common.text import clean
from omcore.engine.launch import connect_or_start
from omcore.errors import EngineUnreachable, OmError
from omcore.setup.local import node_map
from omcore.types import ClusterView
from omview.cli.classic.arguments import Misuse, hosts, local, node_of, note, number, omview, options
from omview.cli.connect import with_client


def setpe(words: list[str]) -> int:
    """Check or load a node map, print the cluster as a map, or isolate this node."""
    if words == ["-off"]:
        return omview("node", str(local().view.number), "isolate")
    given = options(words, "wWrcf:p:g:n:")
    file = given.get("-f", "-")
    if "-r" in given:
        if given.keys() - {"-r", "-f"}:
            raise Misuse("-r goes with -f only")
        _write(_as_map(local().view), file)
        return 0
    if not given.keys() & {"-w", "-W", "-c", "-f"}:
        raise Misuse("one of -w, -c, -r and -off is needed")
    if "-g" in given:
        note("-g has no meaning any more. Instead: tune measures the way to each node")
    own = number(given["-p"], "-p", 1) if "-p" in given else 0
    source, text = node_map.checked(Path("/dev/stdin" if file == "-" else file), own)
    if "-c" in given:
        return 0
    view = asyncio.run(_load(source, text))
    if own not in (0, view.number):
        note(f"this node stays number {view.number}: a node gets its number when it is admitted")
    for line in node_map.fates(source, text, view.nodes):
        if line.level != "ok":
            note(clean(f"{line.text}. Next: {line.fix}", 1000))
    return omview("node", str(view.number), "rejoin") if node_of(view).info.settings.isolated else 0


async def _load(source: str, text: str) -> ClusterView:
    async with await connect_or_start() as client:
        await client.set_map(source, text)
        return (await client.local()).view


def _as_map(view: ClusterView) -> str:
    return "".join(
        f"{node.number}\t{clean(host, 64)}\t{'ALIAS' if further else 1}\n"
        for node in view.nodes
        for further, host in enumerate(hosts(node))
    )


def _write(text: str, file: str) -> None:
    if file == "-":
        sys.stdout.write(text)
        return
    try:
        Path(file).write_text(text)
    except OSError as error:
        raise OmError(f"{file} cannot be written: {error.strerror}.", "setpe -r prints the map") from error


def showmap(words: list[str]) -> None:
    """Print the members with their numbers in hexadecimal."""
    options(words, "")
    view = local().view
    print(f"My Node-Id: 0x{view.number:04x}\n\nBase Node-Id Address          Count\n{'-' * 12} {'-' * 16} -----")
    for node, host, count in (line.split("\t") for line in _as_map(view).splitlines()):
        print(f"0x{int(node):04x}       {host:<16} {count}")


def omdiscd(words: list[str]) -> int:
    """Start the engine, which discovers members automatically, or report the running engine's discovery mode."""
    given = options(words, "ni:m:")
    names = given["-i"].split(",") if "-i" in given else []
    listen = [f"--listen={address}" for name in names for address in node_map.addresses_of(name)]
    if "-m" in given:
        number(given["-m"], "-m", 0, 255)
        note("-m has no meaning any more: multicast DNS is not routed. Instead: a map, or peers in config.toml")
    print("The engine finds members by multicast DNS. It admits nobody; that does: omview add HOST", flush=True)
    try:
        net = with_client(lambda client: client.net())
    except EngineUnreachable:
        return omview("serve", *listen, *([] if "-n" in given else ["--daemon"]))
    print(f"It runs already. Discovery: {net.discovery}")
    if listen:
        note(f"-i holds for a new engine only: omview serve --stop; omdiscd -i {given['-i']}")
    return 0
