"""The pure parts of copy ahead: sets of addresses, places in the store, and when rounds end."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.capture.kinds.memory import spans
from omcore.decisions.config import BalanceConfig
from omcore.shim.ahead import protocol
from omcore.transfer import rounds
from omcore.transfer.frames import PLACE, TransferError
from omcore.transfer.receive import _patch

MIB = 1 << 20
SETS = st.sets(st.integers(0, 40))


def of(addresses: set[int]) -> spans.Spans:
    return spans.joined([(one, one + 1) for one in addresses])


@given(SETS, SETS)
def test_spans_behave_as_sets(one: set[int], other: set[int]) -> None:
    assert spans.without(of(one), of(other)) == of(one - other)
    assert spans.common(of(one), of(other)) == of(one & other)


@given(st.lists(SETS, max_size=5), st.integers(1, 9))
def test_each_address_has_one_place_of_its_own_in_all_rounds(asked: list[set[int]], most: int) -> None:
    layout, top = spans.Layout(), 0
    known: dict[int, int] = {}
    for addresses in asked:
        top = layout.extend(of(addresses), top)
        batches = protocol.batches([(1, *place) for place in layout.places(of(addresses))], most)
        now = {at + n: offset + n for batch in batches for _, at, length, offset in batch for n in range(length)}
        assert now.keys() == addresses
        assert all(known.setdefault(address, offset) == offset for address, offset in now.items())
    assert sorted(known.values()) == list(range(top))


def test_rounds_end_when_the_rest_fits_or_stops_shrinking() -> None:
    assert rounds.foresee(1000 * MIB, 0, 10 * MIB, 100 * MIB) == (1111 * MIB, MIB // 10)
    assert rounds.foresee(1000 * MIB, 100 * MIB, 0, 100 * MIB) == (1100 * MIB, 100 * MIB)
    assert rounds.foresee(1000 * MIB, 0, 100 * MIB, 100 * MIB) is None


def test_the_balancer_counts_the_freeze() -> None:
    config = BalanceConfig(bandwidth=100e6)
    assert config.cost_s(1000 * MIB, None, 990 * MIB) < config.cost_s(100 * MIB)


@pytest.mark.parametrize("places", [PLACE.pack(97, 4), PLACE.pack(2**64 - 1, 4), PLACE.pack(0, 5), b"", b"odd"])
def test_memory_without_a_place_in_the_store_is_refused(places: bytes, tmp_path: Path) -> None:
    with (tmp_path / "store").open("wb") as store, pytest.raises(TransferError):
        _patch(store.fileno(), places, memoryview(b"data"), 100)
    assert not (tmp_path / "store").read_bytes()
