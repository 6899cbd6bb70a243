"""All that a program can depend on in a processor: its instructions, and how it stores its registers.  Pure."""

from __future__ import annotations

LEGACY_BYTES, HEADER_BYTES = 512, 64  # of an xsave area: x87 and SSE, then the list of components in use
PKRU, TILES = 9, 18  # components
MOST_CHARS = 400
_MOST_BYTES = 1 << 16


class ProcessorKind:
    """A processor's `features` (see `features.py`) and xsave `layout`: offset and size by component, from AVX on."""

    def __init__(self, features: int, layout: dict[int, tuple[int, int]]) -> None:
        self.features = features
        self.layout = layout

    @classmethod
    def parse(cls, text: str) -> ProcessorKind:
        """Parse a processor description from its `str` form; raises ValueError."""
        features, *parts = text[: MOST_CHARS + 1].split(",")
        rows = [[int(word) for word in part.split(":")] for part in parts]
        kind = cls(int(features, 16), {component: (offset, size) for component, offset, size in rows})
        sound = all(1 < number < 64 and LEGACY_BYTES < at < at + size < _MOST_BYTES for number, at, size in rows)
        if not sound or len(text) > MOST_CHARS or kind.features < 0 or str(kind) != text:
            raise ValueError("the description of a processor is damaged")
        return kind

    def __str__(self) -> str:
        parts = (f",{component}:{offset}:{size}" for component, (offset, size) in sorted(self.layout.items()))
        return f"{self.features:x}{''.join(parts)}"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ProcessorKind) and (self.features, self.layout) == (other.features, other.layout)

    def __hash__(self) -> int:
        return hash(self.features)

    def covers(self, other: ProcessorKind) -> bool:
        """Return whether this processor supports every instruction that `other` does."""
        return not other.features & ~self.features

    def bytes_for(self, components: int) -> int:
        """Return the size of an xsave area that holds this set of components."""
        ends = (offset + size for component, (offset, size) in self.layout.items() if components >> component & 1)
        return max(ends, default=LEGACY_BYTES + HEADER_BYTES)

    @property
    def in_frames(self) -> int:
        """The xsave components in a signal frame; the kernel adds the AMX tiles only for a thread that uses them."""
        return 0b11 | sum(1 << component for component in self.layout if component != TILES)

    @property
    def frame_bytes(self) -> int:
        """The size of the xsave area in a signal frame."""
        return self.bytes_for(self.in_frames)


def kind_of(text: str) -> ProcessorKind | None:
    """Parse a node's processor description; return None if it is empty, as on another architecture, or invalid."""
    try:
        return ProcessorKind.parse(text)
    except ValueError:
        return None
