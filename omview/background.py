"""Starts background work for a screen or the app."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from textual.dom import DOMNode


def start_worker(
    owner: DOMNode,
    work: Callable[[], Awaitable[object]],
    group: str = "default",
    exclusive: bool = False,
    name: str = "",
) -> None:
    """Run an async function until it returns or its owner is removed.

    Textual would also take a coroutine, but Python prints a warning if that is cancelled before it has started.
    """
    owner.run_worker(work, name=name, group=group, exclusive=exclusive)
