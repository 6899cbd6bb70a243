"""`omview doctor`: checks this machine and suggests fixes."""

from __future__ import annotations

import click

from omcore.errors import UsageError
from omview.cli.output import as_json, paint, print_json, wants_colour
lazy from omcore.client import Elsewhere
lazy from omcore.setup.local.doctor import examine, mend
lazy from omcore.setup.local.doctor_security import security_lines

STYLES = {"ok": "good", "warn": "busy", "bad": "bad"}


@click.command()
@click.option(
    "--fix", is_flag=True, help="Fetch CRIU and passt, match a newer CRIU of other nodes, and make directories private."
)
@click.option("--security", is_flag=True, help="Check the security of keys, ports and files instead.")
@as_json
def doctor(fix: bool, security: bool, as_json: bool) -> int:
    """Check whether this machine can run and move jobs, and suggest a fix for each problem.

    The exit status is 1 if a check is marked bad. Warnings do not affect it.
    """
    if fix and Elsewhere.looking:
        raise UsageError("This session is read-only.", "--fix changes something: leave --look out.")
    if fix:
        mend(lambda line: click.echo(line, err=True))
    lines = security_lines() if security else examine()
    if as_json:
        print_json(
            [{"level": line.level, "subject": line.subject, "text": line.text, "fix": line.fix} for line in lines]
        )
    else:
        colour = wants_colour()
        for line in lines:
            click.echo(f"{paint(f'{line.level:4}', STYLES[line.level], colour)}  {line.subject:16}  {line.text}")
            if line.fix and line.level != "ok":
                click.echo(f"      fix: {line.fix}")
    return 1 if any(line.level == "bad" for line in lines) else 0
