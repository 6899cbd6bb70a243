"""Which ports a firewall must let in, and the command that makes it do so."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from omcore.common.listen import listen_first
from omcore.config import Config, move_ports, open_ports, parse_config
from omcore.errors import ConfigError
from omcore.host.linux.net.firewall import PORTS, firewall_here, numbers, opening


@pytest.mark.parametrize(
    ("settings", "first", "count", "opened"),
    [
        ({}, 4646, 19, "4632-4664"),
        ({"port": 7000}, 7014, 19, "7000-7032"),
        ({"port": 65530}, 0, 0, "65530"),
        ({"port": 65520}, 65534, 2, "65520-65535"),
        ({"port": 0}, 0, 0, ""),
        ({"move_ports": "5000"}, 5000, 1, "4632,5000"),
        ({"move_ports": "5000-5020"}, 5000, 21, "4632,5000-5020"),
        ({"move_ports": "4646-4650"}, 4646, 5, "4632-4650"),
        ({"port": 0, "move_ports": "5000-5020"}, 5000, 21, ""),
    ],
)
def test_images_come_in_beside_the_engine_s_port(
    settings: dict[str, object], first: int, count: int, opened: str
) -> None:
    config = parse_config(settings, "test")
    ports = move_ports(config)
    assert len(ports) == count
    assert not count or ports[0] == first
    assert open_ports(config) == opened
    assert not opened or PORTS.fullmatch(opened)
    assert not opened or numbers(opened) >= {config.port, *ports}


def test_where_another_engine_has_the_port_the_one_that_serves_is_named() -> None:
    assert open_ports(Config(), ["10.0.0.1:4633"]) == "4632-4664"
    assert open_ports(Config(move_ports="5000"), ["10.0.0.1:4633"]) == "4633,5000"


@pytest.mark.parametrize("wrong", ["0", "9-5", "70000", "4646-70000", "a", "5-", "1,2", 4646])
def test_what_is_no_range_is_refused(wrong: object) -> None:
    with pytest.raises(ConfigError, match="move_ports") as caught:
        parse_config({"move_ports": wrong}, "config.toml")
    assert "5000-5020" in caught.value.hint


def test_the_command_is_that_of_the_firewall_which_runs() -> None:
    assert opening("firewalld", "4632-4664") == (
        "sudo firewall-cmd --permanent --add-port=4632-4664/tcp && sudo firewall-cmd --reload"
    )
    assert "--add-port=4632/tcp --add-port=5000-5020/tcp" in opening("firewalld", "4632,5000-5020")
    assert opening("ufw", "4632-4664", "birch") == "On birch: sudo ufw allow 4632:4664/tcp"
    assert opening("ufw", "4632,5000-5020") == "sudo ufw allow 4632,5000:5020/tcp"
    assert "tcp dport 4632-4664 accept" in opening("", "4632-4664", "birch")
    assert "tcp dport { 4632, 5000 } accept" in opening("", "4632,5000")
    assert "port = 4632" in opening("ufw", "")
    assert opening("", "", "birch").startswith("On birch: omview doctor")


def test_the_firewall_is_found_without_root(tmp_path: Path) -> None:
    etc, cgroups = tmp_path / "etc", tmp_path / "cgroup"
    assert firewall_here(etc, cgroups) == ""
    (etc / "ufw").mkdir(parents=True)
    (etc / "ufw/ufw.conf").write_text("# ENABLED=yes\nENABLED=no\n")
    assert firewall_here(etc, cgroups) == ""
    (etc / "systemd/system/sysinit.target.wants").mkdir(parents=True)
    (etc / "systemd/system/sysinit.target.wants/nftables.service").touch()
    for policy, found in (("accept # not drop", ""), ("drop", "nftables")):
        (etc / "nftables.conf").write_text(f"chain input {{\n type filter hook input priority 0; policy {policy}\n}}\n")
        assert firewall_here(etc, cgroups) == found
    (etc / "ufw/ufw.conf").write_text("ENABLED=yes\nLOGLEVEL=low\n")
    assert firewall_here(etc, cgroups) == "ufw"
    (cgroups / "unified/system.slice/firewalld.service").mkdir(parents=True)
    assert firewall_here(etc, cgroups) == "firewalld"


def test_a_listener_takes_the_first_port_that_is_free_and_else_any() -> None:
    with listen_first("127.0.0.1", (), 1) as first:
        taken = first.getsockname()[1]
        with socket.create_connection(first.getsockname()), listen_first("127.0.0.1", (taken,), 1) as second:
            assert second.getsockname()[1] not in (0, taken)
            caller, _ = first.accept()
            first.close()
            with caller, listen_first("127.0.0.1", (taken,), 1) as third:  # its last caller is still there
                assert third.getsockname()[1] == taken
