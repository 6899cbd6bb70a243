"""Ranges in filters mean what their written-out names would, and cost far less."""

import fnmatch
import itertools
import random
import tracemalloc

from omcore.language.hostlist import expand
from omcore.language.name_pattern import NamePattern

RANGES = ("[1-12]", "[01-11]", "[0,2,100-101]")
OTHERS = ("*", "*", "?", "a", "1", "[a*]", "[!a]")


def test_it_matches_what_the_names_would():
    chance, matched = random.Random(1), 0
    for _ in range(300):
        pieces = chance.choices(RANGES, k=chance.randrange(3)) + chance.choices(OTHERS, k=chance.randrange(5))
        chance.shuffle(pieces)
        names = list(map("".join, itertools.product(*(expand(one) if one in RANGES else [one] for one in pieces))))
        pattern = NamePattern("".join(pieces))
        for text in ("".join(chance.choices("a0112", k=chance.randrange(7))) for _ in range(30)):
            assert pattern.matches(text) == any(fnmatch.fnmatchcase(text, name) for name in names), (pieces, text)
            matched += pattern.matches(text)
    assert matched > 500


def test_a_long_range_before_many_wildcards_is_not_written_out():
    tracemalloc.start()
    try:
        pattern = NamePattern("[1-4096]" + "*a" * 190)
        assert [pattern.matches("4096" + "a" * count) for count in (189, 190)] == [False, True]
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()
