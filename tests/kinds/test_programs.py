"""Programs that need no packages, moved four times and compared with a plain run; the others: make test-kinds."""

from __future__ import annotations

import asyncio
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.host.criu import find_criu
from tests.kinds.programs import PROGRAMS, Program
from tests.kinds.results import judge
from tests.kinds.trial import End, Hosts, Trial, difference, try_out

pytestmark = pytest.mark.slow

LIGHT = [name for name, program in PROGRAMS.items() if program.light]


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    where = Hosts(f"programs-{os.getpid()}")
    try:
        yield where
    finally:
        where.down()


@pytest.fixture
def place() -> Iterator[Path]:
    """A directory that both hosts see, unlike /tmp."""
    cache = Path.home() / ".cache"
    cache.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="omview-kinds-", dir=cache) as name:
        yield Path(name)


@pytest.mark.long
@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.skipif(find_criu() is None, reason="no CRIU")
@pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs")
@pytest.mark.parametrize("name", LIGHT)
def test_four_moves_leave_no_trace(hosts: Hosts, place: Path, name: str) -> None:
    program = PROGRAMS[name]
    if missing := [word for word in program.alive if not shutil.which(word)]:
        pytest.skip(f"no {missing[0]}")
    result = judge(program, asyncio.run(try_out(hosts, program, place)), "")
    assert (result.came, result.says) == ("exact", "")


@pytest.mark.parametrize(
    ("found", "came"),
    [
        (Trial("gzip", moves=4), "exact"),
        (Trial("gzip", harm="ended with 126: not permitted"), "barred"),
        (Trial("gzip", moves=1, harm="ended with 126: not permitted"), "damaged"),
        (Trial("gzip", moves=3), "untried"),
        (Trial("gzip", refused="io_uring", says="it uses io_uring"), "refused"),
        (Trial("gzip", refused="file_missing", says="/tmp/a is not here"), "wrong"),
        (Trial("gzip", moves=1, failed="CRIU said no"), "wrong"),
        (Trial("gzip", moves=4, harm="its output differs"), "damaged"),
        (Trial("gzip", refused="io_uring", harm="its output differs"), "damaged"),
    ],
)
def test_a_refusal_is_never_a_success(found: Trial, came: str) -> None:
    program = Program(name="gzip", about="", command="", alive=("gzip",), truth="io_uring", barred="not permitted")
    assert judge(program, found, "").came == came


@pytest.mark.parametrize(
    ("moved", "words"),
    [
        (End(0, b"1\n2\n", {"a": "x"}, ""), ""),
        (End(1, b"1\n2\n", {"a": "x"}, "no"), "ended with 1, not 0: no"),
        (End(0, b"1\n3\n", {"a": "x"}, ""), "its output differs in line 2: b'3', not b'2'"),
        (End(0, b"1\n", {"a": "x"}, ""), "its output has 1 lines, not 2"),
        (End(0, b"1\n2\n", {"a": "y"}, ""), "other files than without moves: a"),
        (End(0, b"1\n2\n", {}, ""), "other files than without moves: a"),
    ],
)
def test_any_difference_is_told(moved: End, words: str) -> None:
    assert difference(End(0, b"1\n2\n", {"a": "x"}, ""), moved) == words
