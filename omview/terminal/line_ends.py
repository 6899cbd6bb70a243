"""Converts between a program's line ends and a terminal's, which puts a carriage return before each.  Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol


class LineEnds(Protocol):
    """Converts one stream, piece by piece."""

    def convert(self, data: bytes, is_last: bool) -> bytes:
        """Return what to write for the next piece."""
        ...


class WithoutReturns:
    """Removes the carriage returns that a terminal has added, and keeps the program's own."""

    def __init__(self) -> None:
        self._held = b""

    def convert(self, data: bytes, is_last: bool) -> bytes:
        data = self._held + data
        self._held = b"\r" if data.endswith(b"\r") and not is_last else b""
        return data.removesuffix(self._held).replace(b"\r\n", b"\n")


class WithReturns:
    """Adds carriage returns for a terminal, as long as that `is_raw` and adds none itself."""

    def __init__(self, is_raw: Callable[[], bool]) -> None:
        self._is_raw = is_raw

    def convert(self, data: bytes, is_last: bool) -> bytes:
        return data.replace(b"\n", b"\r\n") if self._is_raw() else data
