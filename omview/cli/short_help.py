"""A command whose --help shows only the options that most people need."""

from __future__ import annotations

from typing import ClassVar

import click

FULL = "omview.full_help"  # context key: show all options


class ShortHelp(click.Command):
    """`omview help COMMAND` and the reference have all options."""

    MAIN: ClassVar[tuple[str, ...]] = ()

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the main options, and say where the others are."""
        if ctx.meta.get(FULL):
            super().format_options(ctx, formatter)
            return
        records = {name: param.get_help_record(ctx) for param in self.params for name in param.opts}
        with formatter.section("Options"):
            formatter.write_dl([record for name in self.MAIN if (record := records[name])])
        formatter.write_paragraph()
        formatter.write_text(f"For the options on networks, files, balancing and more: omview help {self.name}")
