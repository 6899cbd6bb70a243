"""JSON as omview writes it: ASCII only, so that no byte of it can control a terminal."""

from __future__ import annotations

import json

Json = None | bool | int | float | str | list["Json"] | dict[str, "Json"]


def json_text(value: Json, indent: int | None = None) -> str:
    """Encode one JSON value, on one line unless `indent` is given."""
    return json.dumps(value, indent=indent, allow_nan=False).replace("\x7f", "\\u007f") + "\n"
