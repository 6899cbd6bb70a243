"""Lists the numbers and fields of all messages, between nodes and with front ends.

`python -m tests.released.messages` prints the list for a release.
"""

from msgspec import inspect, structs

from omcore.protocol.messages import PEER
from omcore.protocol.requests import CONTROL

_LIMITS = ("ge", "le", "min_length", "max_length")


def _name(cls):
    return f"{'front end ' * ('.requests.' in cls.__module__)}{cls.__name__}"


def _described(kind, found):
    """Return a type in words, and add the lines of the records and choices in it to `found`."""
    match kind:
        case inspect.StructType() | inspect.NamedTupleType():
            name = _name(kind.cls)
            for place, field in enumerate(kind.fields):
                where = f" at {place}" if getattr(kind, "array_like", True) else ""
                need = "required" if field.required else "optional"
                found.add(f"{name}.{field.encode_name}{where}: {_described(field.type, found)}, {need}")
            return name
        case inspect.EnumType():
            return " | ".join(sorted(repr(one.value) for one in kind.cls))
        case inspect.LiteralType():
            return " | ".join(sorted(map(repr, kind.values)))
        case inspect.Metadata():
            return _described(kind.type, found)
    words = []
    for field, value in structs.asdict(kind).items():
        if field in _LIMITS and value is not None:
            words.append(f"{field}={int(value)}")
        for one in value if isinstance(value, tuple) else [value]:
            words += [_described(one, found)] if isinstance(one, inspect.Type) else []
    return type(kind).__name__.removesuffix("Type").lower() + (f"({', '.join(words)})" if words else "")


def lines():
    found = set()
    for table, codec in (("nodes", PEER), ("front ends", CONTROL)):
        for number, kind in zip(codec.kinds, inspect.multi_type_info(list(codec.kinds.values())), strict=True):
            found.add(f"{table} {number}: {_described(kind, found)}")
    return found


if __name__ == "__main__":
    print(*sorted(lines()), sep="\n")
