"""The least that a Textual app can be: the reference for omview's start.  It shows READY, and ANSWER after a key."""

from __future__ import annotations

from textual.app import App, ComposeResult
from textual.widgets import Static


class Empty(App[None]):
    """One line of text."""

    def compose(self) -> ComposeResult:
        """Show the line."""
        yield Static("READY")

    def on_key(self) -> None:
        """Change the line."""
        self.query_one(Static).update("ANSWER")


if __name__ == "__main__":
    Empty().run()
