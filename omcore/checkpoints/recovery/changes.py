"""Computes the blocks in which a checkpoint differs from its base, the last full one, and reassembles the images.

Blocks are compared by digest, regardless of position.  The kernel's soft-dirty bits are not used: they cover only
memory, and another program that cleared them would silently corrupt the checkpoint.

Blocks are numbered consecutively across all images, first those of the base and then the new ones.
"""

from __future__ import annotations

import secrets
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import accumulate, groupby
from pathlib import Path

import msgspec

from omcore.common.writing import write_all
from omcore.errors import NotTrusted
from omcore.keys.vault import Sizes, keyed_digest, new_image

BLOCK = 4096
_DIGEST, _KEY = 16, 32


class BlockMap(msgspec.Struct, frozen=True):
    """The mapping from stored blocks to a checkpoint's images."""

    sizes: Sizes
    old: int  # blocks of the base
    new: int
    sources: list[int]  # for each block of the images, the number of the one that has its content


def blocks(chunks: Iterable[bytes]) -> Iterator[memoryview]:
    """Cut chunks into blocks; the last block of a file is filled with zeros."""
    for chunk in chunks:
        view = memoryview(chunk + bytes(-len(chunk) % BLOCK))
        for start in range(0, len(view), BLOCK):
            yield view[start : start + BLOCK]


def digests(chunks: Iterable[bytes], base: bytes = b"") -> bytes:
    """Return a hash key followed by each block's keyed digest.  Reuse the key of `base`, an earlier result, if any."""
    key = base[:_KEY] if len(base) >= _KEY else secrets.token_bytes(_KEY)
    digest = keyed_digest(key)
    return key + b"".join(b"".join(map(digest, blocks([chunk]))) for chunk in chunks)


def compare(sizes: Sizes, now: bytes, base: bytes) -> BlockMap:
    """Return the plan for building images with the digests `now` from the base's blocks and new ones."""
    now, base = now[_KEY:], base[_KEY:]
    known = {base[at : at + _DIGEST]: at // _DIGEST for at in range(0, len(base), _DIGEST)}
    old, new, sources = len(base) // _DIGEST, 0, []
    for at in range(0, len(now), _DIGEST):
        sources.append(known.get(now[at : at + _DIGEST], old + new))
        new += sources[-1] >= old
    return BlockMap(sizes, old, new, sources)


def changed(plan: BlockMap, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield, for each chunk of the images, the blocks that the last full checkpoint lacks."""
    sources = iter(plan.sources)
    for chunk in chunks:
        if new := [block for block in blocks([chunk]) if next(sources) >= plan.old]:
            yield b"".join(new)


def assemble(plan: BlockMap, chunks: Iterable[bytes], images: Path, most_bytes: int) -> None:
    """Rebuild the images from the last full checkpoint and the blocks added since.  Raises OSError or NotTrusted."""
    starts = [0, *accumulate(-(-size // BLOCK) for _, size in plan.sizes)]
    if starts[-1] != len(plan.sources) or sum(size for _, size in plan.sizes) > most_bytes:
        raise NotTrusted("the archive holds more than it announces")
    for name, _ in plan.sizes:
        new_image(images, name).close()
    for index, placed in groupby(_placed(plan, chunks), lambda one: bisect_right(starts, one[0]) - 1):
        name, size = plan.sizes[index]
        with open(images / name, "r+b", buffering=0) as image:
            for place, block in placed:
                offset = (place - starts[index]) * BLOCK
                write_all(image.fileno(), block[: size - offset], offset)


def _placed(plan: BlockMap, chunks: Iterable[bytes]) -> Iterator[tuple[int, memoryview]]:
    """Yield each block with each of its places in the images."""
    waiting = sorted(range(len(plan.sources)), key=plan.sources.__getitem__, reverse=True)
    for number, block in enumerate(blocks(chunks)):
        while waiting and plan.sources[waiting[-1]] == number:
            yield waiting.pop(), block
    if waiting:
        raise NotTrusted("the archive lacks blocks")
