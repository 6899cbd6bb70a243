"""How a node asks another one: a numbered question, repeated until its answer comes."""

from __future__ import annotations

import msgspec


class Call(msgspec.Struct, frozen=True):
    """A request to another node, repeated until its `Answer` arrives; repeats are carried out only once."""

    number: int
    body: bytes  # a message of this table


class Answer(msgspec.Struct, frozen=True):
    """The answer to a `Call`; an empty `error` means `body` holds a message of this table."""

    number: int
    body: bytes = b""
    error: str = ""  # class of omcore.errors
    text: str = ""
    hint: str = ""
    code: str | None = None  # `OmError.code`
    missing: str = ""  # as in `OmError`


class Nothing(msgspec.Struct, frozen=True):
    """An answer without content."""
