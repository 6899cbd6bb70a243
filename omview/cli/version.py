"""`omview version`: the versions to name in a report."""

from __future__ import annotations

import platform
import sys
lazy from importlib.metadata import PackageNotFoundError
lazy from importlib.metadata import version as installed

import click

from omcore import FULL_VERSION
from omcore.protocol.codec import PROTO
from omview.cli.output import as_json, print_json
lazy from omcore.setup.remote.wheels import imprint

DEPENDENCIES = ("textual", "plotext", "pyzmq", "psutil", "msgspec", "cryptography", "zeroconf", "pysequoia")


@click.command()
@as_json
def version(as_json: bool) -> None:
    """Print the versions of omview and of its dependencies."""
    found: dict[str, str | int] = {}
    for package in ("omview", *DEPENDENCIES):
        try:
            found[package] = installed(package)
        except PackageNotFoundError:
            found[package] = "missing"
    found["build"] = FULL_VERSION
    found["imprint"] = imprint()
    found["protocol"] = PROTO
    found["python"] = platform.python_version()
    found["kernel"] = platform.release()
    if as_json:
        print_json(dict(found))
        return
    click.echo(f"omview {found.pop('omview')}")
    for subject, number in found.items():
        click.echo(f"  {subject:13}{number}")
    click.echo(f"  {'path':13}{sys.executable}")
