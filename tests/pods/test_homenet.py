"""What `--net home` decides without a network: ports as people write them, where a job may connect, its names."""

from __future__ import annotations

import struct
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis.strategies import binary, sampled_from

from omcore.config import parse_config
from omcore.errors import ConfigError, RemoteProtocolError, UsageError
from omcore.host.linux.net.tap import JOB4, JOB6
from omcore.jobs.network_options import network_options_for
from omcore.language.ports import changed_ports, parse_port, parse_ports
from omcore.pods.home_network import packets, resolver_files
from omcore.pods.home_network.allowed_traffic import Rules
from omcore.pods.home_network.callers import Callers
from omcore.pods.home_network.requirements import tun_checks
from omcore.types import Account, RunSpec


@pytest.mark.parametrize("word", ["8080", "8080:80", "127.0.0.1:8080", "[::]:8080:80"])
def test_a_port_is_shown_as_it_was_written(word: str) -> None:
    assert parse_port(word).word == word


@pytest.mark.parametrize("word", ["", "0", "65536", "80:0", "1:2:3", "http", "1.2.3:80", "80-90", "80/udp", "８０"])
def test_what_is_no_port_is_refused(word: str) -> None:
    with pytest.raises(UsageError, match="is not a port"):
        parse_port(word)


def test_ports_are_added_and_taken_back() -> None:
    ports = parse_ports(["80", "[::]:80", "81"])
    assert changed_ports(ports, ["no-port", "80", "port", "82:1"]) == parse_ports(["81", "82:1"])
    for words in (["port", "127.0.0.1:80:1"], ["no-port", "99"], ["port"], ["port", "1", "hint", "io"]):
        with pytest.raises(UsageError):
            changed_ports(ports, words)


def test_ports_need_the_network_of_home() -> None:
    spec = RunSpec(("true",), "/", (), ports=("80",))
    assert network_options_for(spec, "home").ports == parse_ports(["80"])
    with pytest.raises(UsageError, match="with --net host"):
        network_options_for(spec)


def passes(rules: Rules, host: str, port: int) -> bool:
    target = ip_address(host).packed
    source = JOB4 if len(target) == 4 else JOB6
    tcp, udp = (rules.passes(packets.Packet(kind, source, target, 1, port, kind == 6)) for kind in (6, 17))
    assert tcp == udp
    return tcp


@pytest.mark.parametrize(
    "host",
    [
        "127.0.0.1",
        "127.0.0.2",
        "0.0.0.0",
        "169.254.213.2",
        "192.0.0.3",
        "::1",
        "::ffff:127.0.0.1",
        "fd6f:6d76:6965:7700::4",
    ],
)
def test_no_name_of_homes_loopback_leads_to_a_port_that_was_not_named(host: str) -> None:
    assert not passes(Rules(["*"], [5432], ["127.0.0.53"]), host, 22)


def test_net_allow_leaves_only_what_it_names_and_the_name_servers() -> None:
    rules = Rules(["10.1.0.0/16", "10.2.0.5:22", "[fd00::/64]:8000-8099", "*:443"], [5432], ["10.9.9.9"])
    allowed = {"10.1.2.3": 1, "10.2.0.5": 22, "fd00::7": 8099, "fd01::7": 443, "10.9.9.9": 53, "127.0.0.1": 5432}
    others = {"10.2.0.5": 23, "10.2.0.6": 22, "fd00::7": 8100, "10.9.9.8": 53, "10.9.9.9": 22, "127.0.0.1": 443}
    assert all(passes(rules, *end) for end in allowed.items())
    assert not any(passes(rules, *end) for end in others.items())


@pytest.mark.parametrize("word", ["db.example", "10.0.0.1/8", "10.0.0.1:70000", "*:9-1", ""])
def test_a_bad_rule_is_named(word: str) -> None:
    with pytest.raises(ConfigError, match="net_allow"):
        parse_config({"net_allow": [word]}, "config.toml")


@given(sampled_from([b"", b"\x08\x00\x45" + bytes(8) + b"\x06", b"\x86\xdd" + bytes(6) + b"\x06"]), binary(max_size=80))
def test_any_bytes_are_frames_or_a_protocol_error(start: bytes, rest: bytes) -> None:
    frame = bytes(12) + start + rest
    with suppress(RemoteProtocolError):
        for one in packets.split(memoryview(struct.pack(">I", len(frame)) + frame + rest)):
            if packet := packets.parse(one):
                packets.refusal(one, packet)


def test_a_cut_frame_is_not_passed_on() -> None:
    with pytest.raises(RemoteProtocolError):
        list(packets.split(memoryview(packets.greeting()[:-1])))


def test_name_servers_on_the_loopback_get_an_address_that_leads_home(tmp_path: Path) -> None:
    assert resolver_files.resolv_conf(tmp_path) == b"nameserver 192.0.0.3\n"
    (tmp_path / "resolv.conf").write_text("# x\nnameserver\nnameserver 127.0.0.53\nnameserver 10.0.0.1\nsearch a b")
    assert resolver_files.resolv_conf(tmp_path) == b"nameserver 192.0.0.3\nnameserver 10.0.0.1\nsearch a b\n"


def test_a_missing_or_closed_tun_has_its_remedy(tmp_path: Path) -> None:
    tun, user = tmp_path / "tun", Account(61235, 61235, ())
    assert "modprobe" in tun_checks(user, str(tun))[0].hint
    tun.touch(0o600)
    assert "chmod" in tun_checks(user, str(tun))[0].hint
    tun.chmod(0o666)
    assert tun_checks(user, str(tun)) == ()


def test_after_a_long_freeze_a_caller_arrives_once_by_his_newest_syn() -> None:
    callers, (ana, ben) = Callers(), ((80, JOB4, port) for port in (1, 2))
    callers.close(0.0)
    assert not callers.passes(memoryview(b"ana"), ana)
    assert callers.open(0.2, 0) == [b"ana"]
    callers.close(1.0)
    assert not callers.passes(memoryview(b"ana"), ana)
    assert callers.open(3.0, unread=3) == []
    assert not callers.passes(memoryview(b"ben"), ben)
    assert callers.passes(memoryview(b"ana again"), ana)
    assert callers.rest() == [b"ben"]
    assert not callers.sifting
