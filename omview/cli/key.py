"""`omview key`: this node's key, the nodes that may change the membership, and copies of the cluster key."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from omcore.client import Client
from omcore.errors import UsageError
from omcore.types import KeysView, NodeView
from omview import format as fmt
from omview.cli.connect import with_client
from omview.cli.find import find_node
from omview.cli.membership import confirmed
from omview.cli.output import as_json, paint, print_json, wants_colour
from omview.json_text import Json

MAX_FILE_BYTES = 4096


@click.group()
def key() -> None:
    """Show, back up and replace the keys of this node and the cluster.

    The cluster key signs the member list. Only the nodes that hold it, the keyholders, can add and remove nodes. If all
    copies are lost, everything else keeps working.
    """


@key.command()
@as_json
def show(as_json: bool) -> None:
    """Print the key fingerprints, the keyholders and the age of the member list. No secret is printed."""
    view = with_client(lambda client: client.keys())
    if as_json:
        print_json(key_fields(view))
        return
    colour = wants_colour()
    click.echo(f"{'this node':14}{view.node}")
    click.echo(f"{'cluster key':14}{view.cluster}  (epoch {view.epoch})")
    for holder in view.keyholders:
        where = "this node" if holder.me else "up" if holder.up else paint("down", "busy", colour)
        click.echo(f"{'keyholder':14}{holder.fingerprint}  {holder.name}, {where}")
    click.echo(f"{'roster':14}{view.members} members, {view.removals} removed, {roster_age(view)}")
    if view.pass_left_s is not None:
        left = f"expires in {fmt.age(view.pass_left_s)}, unless renewed" if view.pass_left_s > 0 else "has expired"
        click.echo(f"{'pass':14}{left}")
    if view.invitations:
        click.echo(f"{'invitations':14}{view.invitations} open")
    for turn in view.turns:
        click.echo(paint(f"{'new key?':14}{turn}", "bad", colour))


def roster_age(view: KeysView) -> str:
    """Return in words how recently a keyholder confirmed the list of members."""
    if view.members < 2:
        return "nobody else"
    if any(holder.me for holder in view.keyholders):
        return "kept here"
    if view.roster_age_s is None:
        return "not confirmed by a keyholder since the start"
    return f"confirmed by a keyholder {fmt.age(view.roster_age_s)} ago"


def key_fields(view: KeysView) -> dict[str, Json]:
    """Return the object that `omview key show --json` prints: fingerprints and keyholders, but no secrets."""
    return {
        "node": view.node,
        "cluster": view.cluster,
        "epoch": view.epoch,
        "keyholders": [
            {"name": holder.name, "fingerprint": holder.fingerprint, "up": holder.up, "me": holder.me}
            for holder in view.keyholders
        ],
        "members": view.members,
        "removals": view.removals,
        "invitations": view.invitations,
        "backup": view.backup,
        "roster_age_s": view.roster_age_s,
        "turns": list(view.turns),
        "pass_days": view.pass_days,
        "pass_left_s": view.pass_left_s,
    }


@key.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
def export(file: Path) -> None:
    """Back up the cluster key to FILE, encrypted with a passphrase. Keep the file on another machine."""
    if os.path.lexists(file):
        raise UsageError(f"{file} already exists.", "Name another file.")
    if not os.access(file.parent, os.W_OK | os.X_OK):
        text = "cannot be written to" if file.parent.is_dir() else "does not exist"
        raise UsageError(f"The directory {file.parent} {text}.", "Name a file in another one.")
    if sys.stdin.isatty():
        cluster = with_client(lambda client: client.keys()).cluster
        click.echo(f"Anyone with the file and its passphrase has the cluster key {cluster}", err=True)
    passphrase = _passphrase(confirm=True)
    data = with_client(lambda client: client.export_key(passphrase))
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
    except OSError as error:
        raise UsageError(f"{file} cannot be written: {error.strerror}.") from error
    with open(descriptor, "wb") as out:
        out.write(data)
        out.flush()
        os.fsync(descriptor)
    click.echo(f"The cluster key is in {file}. It cannot be recovered without the passphrase.")


@key.command("import")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
def import_(file: Path) -> None:
    """Make this node a keyholder from the backup in FILE."""
    with open(file, "rb") as backup:
        data = backup.read(MAX_FILE_BYTES)
    passphrase = _passphrase(confirm=False)
    click.echo(with_client(lambda client: client.import_key(data, passphrase)))


@key.command()
@click.argument("node")
@click.option("--yes", is_flag=True, help="Do not ask.")
def share(node: str, yes: bool) -> None:
    """Make NODE a keyholder as well, so that the cluster key survives the loss of one machine.

    At a terminal it asks first: compare the fingerprint with what `omview key show` prints on NODE.
    """
    found, fingerprint = with_client(lambda client: _receiver(client, node))
    click.echo(f"{found.name} is node {found.number}, with the key {fingerprint or found.id}", err=True)
    if not yes and sys.stdin.isatty() and not confirmed("With the cluster key it can admit and remove nodes. Send it?"):
        raise UsageError(
            "The key was not shared: not confirmed.", f"to skip the question: omview key share --yes {found.number}"
        )
    click.echo(with_client(lambda client: client.share_key(found.id)))  # by id: another node may have its name by now


async def _receiver(client: Client, word: str) -> tuple[NodeView, str]:
    view = await client.snapshot()
    by_key = [node for node in view.nodes if len(word) >= 6 and node.id.startswith(word)]
    await client.fingerprint(word)  # the engine refuses a word that fits two nodes
    found = by_key[0] if len(by_key) == 1 else find_node(view, word)
    return found, await client.fingerprint(found.id)


@key.command()
@click.option("--node", is_flag=True, help="Replace this node's key instead; jobs keep running.")
def rotate(node: bool) -> None:
    """Replace the cluster key. The old one expires when all live nodes know the new one, or after 24 hours."""
    click.echo(with_client(lambda client: client.rotate_key(node)))


@key.command()
@click.argument("fingerprint")
def accept(fingerprint: str) -> None:
    """Choose the key with FINGERPRINT when two new cluster keys conflict. Run this on every node."""
    click.echo(with_client(lambda client: client.accept_key(fingerprint)))


def _passphrase(confirm: bool) -> str:
    """Read a passphrase from the terminal or a pipe. It is not an argument, because ps would show it."""
    if not sys.stdin.isatty():
        return sys.stdin.readline(1024).rstrip("\n")
    answer: str = click.prompt("Passphrase", hide_input=True, confirmation_prompt=confirm)
    return answer
