"""`replace(value, field=...)`: the same value with some fields changed."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    # Of Structs, too, mypy knows the fields by it, and checks what is given for them.
    from dataclasses import replace  # noqa: TID251
else:
    from msgspec.structs import replace

__all__ = ["replace"]
