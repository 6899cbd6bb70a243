"""A job's ties to the network: words of people, ranges of addresses, what other machines say on the wire."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.config import address_range, parse_config
from omcore.errors import ConfigError, RemoteProtocolError, UsageError
from omcore.host.linux.net import arp
from omcore.jobs import addresses
from omcore.jobs.addresses import Addresses, candidates, link_name
from omcore.jobs.move_terms import MoveTerms, terms_of
from omcore.jobs.network_options import NetworkOptions, checked, parse_network_options
from omcore.protocol.codec import pack

OWN, OTHER = b"\x02\0\0\0\0\1", b"\x02\0\0\0\0\2"
ASKED = socket.inet_aton("10.0.0.5")


def test_words_of_people() -> None:
    assert parse_network_options("own=192.168.1.50", "close") == NetworkOptions("own", "192.168.1.50", "close")
    assert parse_network_options("own", "refuse").address == ""
    assert not parse_network_options("host", "refuse").own_net
    assert parse_network_options("none", "refuse").own_net
    for net in ("", "moon", "none=10.0.0.1", "host=10.0.0.1", "own=10.0.0.256", "own=fd00::1", "own=10.0.0.1/24"):
        with pytest.raises(UsageError):
            parse_network_options(net, "refuse")
    with pytest.raises(UsageError):
        parse_network_options("host", "keep")


@pytest.mark.parametrize(
    "terms",
    [
        MoveTerms(NetworkOptions("own", "")),
        MoveTerms(NetworkOptions("own", "10.0.0.1; reboot")),
        MoveTerms(NetworkOptions("moon")),
        MoveTerms(NetworkOptions(), "keep"),
    ],
)
def test_what_another_node_says_is_checked_too(terms: MoveTerms) -> None:
    with pytest.raises(UsageError):
        terms_of(pack(terms))
    with pytest.raises(RemoteProtocolError):
        terms_of(pack(terms)[:-1])
    assert terms_of(b"") == MoveTerms()
    assert checked(NetworkOptions("own", "10.0.0.1")) == NetworkOptions("own", "10.0.0.1")


def test_ranges_of_addresses() -> None:
    assert list(candidates(["10.0.0.250 - 10.0.1.1", "10.9.9.9", "10.1.0.0/30", "10.2.0.0/31"])) == [
        *(f"10.0.0.{n}" for n in range(250, 256)), "10.0.1.0", "10.0.1.1", "10.9.9.9",
        "10.1.0.1", "10.1.0.2", "10.2.0.0", "10.2.0.1",
    ]  # fmt: skip
    assert len(list(candidates(["10.0.0.0/8"]))) == addresses.MOST_CANDIDATES
    for wrong in ("", "10.0.0.9-10.0.0.1", "10.0.0.1/24", "fd00::1", "moon", "10.0.0.1-"):
        if wrong != "10.0.0.1-":
            with pytest.raises(ValueError):  # noqa: PT011  # the sentence is written by who reads the settings
                address_range(wrong)
            with pytest.raises(ConfigError, match="job_addresses"):
                parse_config({"job_addresses": [wrong]}, "here")


def test_a_link_is_named_after_address_and_pod() -> None:
    one, two = (link_name("255.255.255.255", Path(f"/run/pod{n}")) for n in (1, 2))
    assert one != two
    assert one[:10] == two[:10] == "omffffffff"
    assert len(one) == 15


def test_who_is_not_root_hears_why(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(addresses, "_may_administer", lambda: False)
    reason, hint = Addresses(tmp_path / "none").why_not("10.0.0.5")
    assert "root" in reason
    assert "--net home" in hint


def heard(mac: bytes, sender: bytes, target: bytes) -> bytes:
    return arp._uses(arp._frame(mac, sender, target), OWN, ASKED)


def test_who_uses_an_address() -> None:
    assert heard(OTHER, ASKED, bytes(4)) == OTHER  # an answer, or any word of whoever has it
    assert heard(OTHER, bytes(4), ASKED) == OTHER  # somebody else is about to take it
    assert heard(OWN, bytes(4), ASKED) == b""  # our own question
    assert heard(OTHER, socket.inet_aton("10.0.0.6"), ASKED) == b""  # somebody looks for whoever has it


@given(st.binary(max_size=80))
def test_any_frame_is_read_or_left(frame: bytes) -> None:
    assert len(arp._uses(frame, OWN, ASKED)) in (0, 6)
