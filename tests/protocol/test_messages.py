"""Every kind of message between nodes, and between face and engine: there and back, and nothing else gets in."""

from __future__ import annotations

import contextlib
import functools
import math
import os
import struct
from typing import Any

import msgspec
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from msgspec import inspect

from omcore.errors import LocalProtocolError, RemoteProtocolError
from omcore.protocol import messages, requests
from omcore.protocol.codec import MAX_PEER_BYTES, Codec, from_json, pack, to_json, unpack
from omcore.protocol.messages import PEER
from omcore.protocol.requests import CONTROL
from omcore.types import (
    ClusterView,
    JobId,
    LoadSample,
    NodeId,
    NodeInfo,
    NodeState,
    NodeView,
    RunSpec,
    Series,
)

CODECS = {"peer": PEER, "control": CONTROL}
KINDS = [(name, kind) for name, codec in CODECS.items() for kind in codec.kinds.values()]
LETTERS = st.characters(codec="utf-8")


def bounded(kind: Any) -> st.SearchStrategy[Any]:
    """Values within what `msgspec.Meta` allows, of which Hypothesis knows nothing."""
    match kind:
        case inspect.StructType():
            return st.deferred(lambda: samples(kind.cls))
        case inspect.NamedTupleType():
            return st.builds(kind.cls, *(bounded(field.type) for field in kind.fields))
        case inspect.UnionType():
            return st.one_of(*map(bounded, kind.types))
        case inspect.TupleType():
            return st.tuples(*map(bounded, kind.item_types))
        case inspect.VarTupleType():
            return st.lists(bounded(kind.item_type), **sizes(kind, 2)).map(tuple)
        case inspect.ListType():
            return st.lists(bounded(kind.item_type), **sizes(kind, 2))
        case inspect.FrozenSetType():
            return st.frozensets(bounded(kind.item_type), **sizes(kind, 2))
        case inspect.DictType():
            return st.dictionaries(bounded(kind.key_type), bounded(kind.value_type), **sizes(kind, 2))
        case inspect.IntType():
            least = kind.ge if kind.gt is None else kind.gt + 1
            most = kind.le if kind.lt is None else kind.lt - 1
            return st.integers(-(2**63) if least is None else least, 2**63 - 1 if most is None else most)
        case inspect.FloatType():
            has_gt, has_lt = kind.gt is not None, kind.lt is not None
            least, most = kind.gt if has_gt else kind.ge, kind.lt if has_lt else kind.le
            return st.floats(least, most, exclude_min=has_gt, exclude_max=has_lt, allow_nan=False, allow_infinity=False)
        case inspect.LiteralType():
            return st.sampled_from(kind.values)
        case inspect.EnumType():
            return st.sampled_from(kind.cls)
        case inspect.BytesType():
            return st.binary(**sizes(kind, 20))
        case inspect.StrType() if kind.pattern:
            return st.from_regex(kind.pattern, alphabet=LETTERS).filter(lambda text: fits(kind, text))
        case inspect.StrType():
            return st.text(LETTERS, **sizes(kind, 20))
        case inspect.BoolType():
            return st.booleans()
        case inspect.NoneType():
            return st.none()
    raise TypeError(f"no samples of {kind}")


def sizes(kind: Any, usual: int) -> dict[str, int]:
    least = kind.min_length or 0
    return {"min_size": least, "max_size": min(max(least, usual), kind.max_length or math.inf)}


def fits(kind: Any, text: str) -> bool:
    return (kind.min_length or 0) <= len(text) <= (kind.max_length or math.inf)


@functools.cache
def samples(kind: type) -> st.SearchStrategy[Any]:
    return st.builds(kind, **{field.name: bounded(field.type) for field in inspect.type_info(kind).fields})


@pytest.mark.parametrize(("name", "kind"), KINDS, ids=lambda part: getattr(part, "__name__", part))
def test_every_kind_comes_back_as_it_was(name: str, kind: type) -> None:
    @settings(max_examples=3, deadline=None, database=None, phases=[Phase.generate])  # shrinking takes minutes
    @given(samples(kind))
    def there_and_back(message: object) -> None:
        assert CODECS[name].decode(CODECS[name].encode(message)) == message

    there_and_back()


@given(st.sampled_from(list(CODECS.values())), st.binary(max_size=200))
@settings(deadline=None)
def test_any_bytes_are_a_message_or_refused(codec: Codec, data: bytes) -> None:  # attack case 42
    try:
        message = codec.decode(data)
    except RemoteProtocolError:
        return
    assert type(message) in codec.kinds.values()


@given(st.data())
@settings(max_examples=100, deadline=None)
def test_a_spoilt_message_is_a_message_or_refused(data: st.DataObject) -> None:  # attack case 42
    view = ClusterView(NodeId("a" * 64), 1, "", "user", (node_view(0.5),), (), (), ())
    good = CONTROL.encode(view)
    at = data.draw(st.integers(0, len(good) - 1))
    bad = data.draw(st.sampled_from([good[:at], good[:at] + data.draw(st.binary(max_size=9)) + good[at + 1 :]]))
    with contextlib.suppress(RemoteProtocolError):
        CONTROL.decode(bad)


def node_view(load: float) -> NodeView:
    me = NodeId("a" * 64)
    return NodeView(me, 1, "ash", NodeState.UP, True, 0.0, LoadSample(load=load), NodeInfo(me, 1, "ash"))


@pytest.mark.parametrize("number", [math.nan, math.inf, -math.inf])
def test_what_is_not_finite_is_refused_however_deep(number: float) -> None:
    flat = messages.Progressed("0" * 32, 0, 0, "ship", frozen_s=number)  # type: ignore[arg-type]
    with pytest.raises(RemoteProtocolError, match="not finite"):
        PEER.decode(PEER.encode(flat))
    deep = ClusterView(NodeId("a" * 64), 1, "", "user", (node_view(number),), (), (), ())
    with pytest.raises(RemoteProtocolError, match="not finite"):
        CONTROL.decode(CONTROL.encode(deep))
    listed = requests.Histories((Series(1, 1.0, (0.5, None, number)),))
    with pytest.raises(RemoteProtocolError, match="not finite"):
        CONTROL.decode(bytes((5,)) + msgspec.msgpack.encode(listed))
    with pytest.raises(RemoteProtocolError, match="not finite"):
        unpack(pack({"a": [1.0, number]}), dict[str, list[float]])


@pytest.mark.parametrize("raw", [0x7F800000, 0xFF800000, 0x7FC00000, 0x7F800001])
def test_short_floats_are_looked_at_too(raw: int) -> None:
    with pytest.raises(RemoteProtocolError, match="not finite"):
        unpack(b"\x91\xca" + struct.pack(">I", raw), tuple[float])


def test_raw_bytes_that_look_like_nan_are_data() -> None:
    looks = struct.pack(">Bd", 0xCB, math.nan)
    assert PEER.decode(PEER.encode(messages.StreamIn("0" * 32, 0, looks))).data == looks  # type: ignore[arg-type]


def test_limits_hold_both_ways() -> None:
    with pytest.raises(LocalProtocolError, match="over the limit"):
        PEER.encode(messages.RosterPage(bytes(MAX_PEER_BYTES), 1))
    for data in (b"", bytes(MAX_PEER_BYTES + 1), b"\xff", b"\x01"):
        with pytest.raises(RemoteProtocolError):
            PEER.decode(data)
    with pytest.raises(LocalProtocolError, match="not in this table"):
        PEER.encode("text")


def test_text_that_is_no_text_is_refused_where_it_is_made() -> None:
    with pytest.raises(LocalProtocolError, match="cannot be sent"):
        CONTROL.encode(requests.SetJob(JobId("a" * 32), ("\udcff",)))


def test_a_buffer_decodes_like_bytes() -> None:
    data = PEER.encode(messages.AskRoster(7))
    assert PEER.decode(memoryview(data)) == PEER.decode(data) == messages.AskRoster(7)


@pytest.mark.parametrize("data", [b"", b"{", b"\xff", b"[1]", b'{"a": "x"}'])
def test_json_of_another_shape_is_refused(data: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        from_json(data, dict[str, int])
    assert from_json(to_json({"a": 1}), dict[str, int]) == {"a": 1}


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\xa1\xff", b"\x91" * 3000])
def test_packed_values_of_another_shape_are_refused(data: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        unpack(data, list[Any])


def test_every_message_is_frozen() -> None:
    for _, kind in KINDS:
        assert issubclass(kind, msgspec.Struct)
        assert kind.__struct_config__.frozen, kind


@given(st.binary(max_size=12), st.text(st.sampled_from("a\U0010ff80\U0010ffe9\U0010ffff"), max_size=4))
@settings(deadline=None)
def test_names_of_files_travel_in_any_encoding(raw: bytes, private: str) -> None:
    name = os.fsdecode(raw + private.encode())
    run = requests.Run(RunSpec((name, "größe"), f"/{name}", (f"A={name}",), term=b"\xff"))
    assert CONTROL.decode(CONTROL.encode(run)) == run
    asked = messages.SumFiles(JobId("a" * 32), (name,))
    assert PEER.decode(PEER.encode(asked)) == asked
    assert unpack(pack((name, b"\xf4\x8f\xbf")), tuple[str, bytes]) == (name, b"\xf4\x8f\xbf")
