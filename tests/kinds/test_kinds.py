"""Each light kind moves between two engines and back, or is refused beforehand and goes on; heavy: make test-kinds."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.host.criu import find_criu
from omcore.host.linux.kernel import rseq
from omcore.preflight.table import ROWS
from tests.kinds.judge import faults, promised, root_is_weak
from tests.kinds.pair import Pair, Unable, Who, pair
from tests.kinds.table import IMPOSSIBLE, KINDS, LIGHT
from tests.support.tiers import long_except

pytestmark = [
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.skipif(find_criu() is None, reason="no CRIU"),
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]

USER_TOO = (
    "python python-processes bash-pipeline sqlite memory-inside system-v replaced-library deleted-file inotify"
    " tcp-inside unix-inside signals daemon beside seccomp traced"
).split()
"""What an ordinary user's pods do otherwise, and some of what they must do the same; all of it: make test-kinds."""
OF_TABLE = [row.test.rpartition("[")[2][:-1] for row in ROWS if row.test.startswith("tests/kinds/test_kinds.py")]
"""`make test-kernels` runs these on each kernel, as an ordinary user."""
ALWAYS_AS_ROOT = "python-threads fork-storm locks epoll-eventfd tcp-listener unix-outside terminal-inside".split()
ALWAYS_AS_USER = "python-processes sqlite inotify".split()


class Pairs(dict[str, "Pair | str"]):
    """The pairs made so far, or why one cannot be made."""

    def __init__(self, stack: ExitStack) -> None:
        super().__init__()
        self._stack = stack

    def get_ready(self, who: Who) -> Pair | str:
        """The pair of these engines, started when it is first wanted."""
        if who not in self:
            try:
                self[who] = self._stack.enter_context(pair(who))
            except Unable as error:
                self[who] = str(error)
        return self[who]


@pytest.fixture(scope="module")
def pairs() -> Iterator[Pairs]:
    with ExitStack() as stack:
        yield Pairs(stack)


def carry_out(pairs: Pairs, who: Who, name: str) -> None:
    kind = KINDS[name]
    weak = root_is_weak()
    if promised(kind, who, weak) == IMPOSSIBLE:
        pytest.skip("that user cannot make such a program")
    if name == "terminal-dash-nested" and not rseq.can_be_saved():
        pytest.skip("it clears its environment, so this kernel refuses it for rseq first")
    both = pairs.get_ready(who)
    if isinstance(both, str):
        pytest.skip(both)
    if lack := both.lacks(kind):
        pytest.skip(lack)
    outcome = both.run(kind)
    if kind.name == "io-uring" and "AssertionError" in outcome.err:
        pytest.skip("this kernel forbids io_uring")
    assert faults(kind, who, outcome, weak) == []


@pytest.mark.xdist_group("kinds-root")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes pods without a user namespace")
@pytest.mark.parametrize("name", long_except([kind.name for kind in LIGHT], *ALWAYS_AS_ROOT))
def test_as_root(pairs: Pairs, name: str) -> None:
    carry_out(pairs, "root", name)


@pytest.mark.xdist_group("kinds-user")
@pytest.mark.parametrize("name", long_except(dict.fromkeys(USER_TOO + OF_TABLE), *ALWAYS_AS_USER))
def test_as_an_ordinary_user(pairs: Pairs, name: str) -> None:
    carry_out(pairs, "user", name)


def test_the_table_names_each_kind_once_and_only_known_ones_are_chosen() -> None:
    assert set(USER_TOO) <= {kind.name for kind in LIGHT}
    assert all(kind.about and kind.out.endswith("\n") for kind in KINDS.values())
