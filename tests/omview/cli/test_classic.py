"""The old commands: what their words become, what they say to nonsense, and their links."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.cluster.discovery import map_file
from omcore.common.paths import find_paths
from omcore.config import Config
from omcore.decisions.balancing_rules import gain
from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Candidate, Here, Seen
from omcore.errors import UsageError
from omcore.language.node_settings import changed
from omcore.setup.local.node_map import map_lines
from omcore.types import JobId, NodeSettings
from omview.cli.can_move_name import tried
from omview.cli.classic.names import COMMANDS
from tests.omview.cli.fake import Omview


@pytest.fixture(autouse=True)
def no_engine(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    place = tmp_path_factory.mktemp("x")
    for kind in ("RUNTIME_DIR", "STATE_HOME", "CONFIG_HOME"):
        monkeypatch.setenv(f"XDG_{kind}", str(place))
    monkeypatch.setattr("omcore.common.paths.system_socket", lambda: place / "none")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("mosrun ls -l", "-- ls -l"),
        ("runhome ls", "--max-moves=0 -- ls"),
        ("mosrun -hlc ls", "--hint=cpu -- ls"),
        ("iojob -L -- -x", "--max-moves=0 --hint=io -- -x"),
        ("mosrun -b -m 100 ls", "--on=best --mem=100M -- ls"),
        ("mosrun -A10 -N 3 ls", "--checkpoint=10m --keep=3 -- ls"),
        ("mosrun -12 -F ls", "--on=best -- ls"),
        ("mosrun -t 5 -d900 ls", "-- ls"),
    ],
)
def test_mosrun_becomes_run(omview: Omview, monkeypatch: pytest.MonkeyPatch, old: str, new: str) -> None:
    monkeypatch.setattr("omview.cli.classic.mosrun.omview", print)
    said = omview("classic", *old.split())
    assert (said.out, "decay has no meaning" in said.err) == (f"run {new}\n", "-t" in old)


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - {"mps"}))  # its options are for ps to judge
def test_nonsense_gets_the_usage_and_todays_command(omview: Omview, name: str) -> None:
    said = omview("classic", name, "-Z")
    assert (said.code, said.out, len(said.err.splitlines())) == (1, "", 2)
    assert f"today: {COMMANDS[name].new}" in said.err


@pytest.mark.parametrize("words", ["mosctl nomfs", "mosctl setdecay 20 975 926", "migrate 1 freeze"])
def test_what_is_gone_is_not_pretended(omview: Omview, words: str) -> None:
    said = omview("classic", *words.split())
    assert said.code == 1
    assert "Instead: omview" in said.err


def test_links_hide_no_program_and_only_they_are_removed(
    omview: Omview, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    links = tmp_path / "old"
    (tmp_path / "migrate").touch(0o755)
    monkeypatch.setenv("PATH", f"{links}:{tmp_path}")
    assert "--without migrate" in omview("classic", "install", str(links)).err
    assert not links.exists()
    for _ in range(2):
        assert omview("classic", "install", str(links), "--without", "migrate").code == 0
    assert subprocess.check_output(["mosctl", "getyard"]) == b"10000\n"
    (links / "migrate").symlink_to(sys.executable)
    assert omview("classic", "remove", str(links)).code == 0
    assert os.listdir(links) == ["migrate"]


def test_a_map_is_found_unasked_and_each_line_is_accounted_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "hpc.map"
    monkeypatch.setattr(map_file, "USUAL", (tmp_path / "openmosix.map", path))
    path.write_bytes(b"# H\xf6rsaal\n1 127.0.0.1 2\n2 127.0.0.7 1\n3 127.0.0.7 1\n")
    assert map_file.find_map(Config(), tmp_path).source == str(path)
    lines = list(map_lines(find_paths()))
    assert [line.level for line in lines] == ["ok", "warn", "ok"]
    assert lines[1].text.endswith("line 3: node 2 is in line 2 already; it is skipped")


def test_the_balancer_avoids_a_way_whose_price_is_too_high() -> None:
    (price,) = changed(changed(NodeSettings(), ["price", "2:1:100"]), ["price", "2:0.5:0.1"]).prices
    nodes = [Seen(2, 0.0, 1.0, price=price), Seen(3, 0.0, 1.0)]
    job = Candidate(JobId("a"), cpu_s=100.0, rss_bytes=100 << 20)
    assert gain(Here(1), 3.0, job, nodes, BalanceConfig())[0] == nodes[1:]
    for word in ("2:1", "2:nan:1", "2:1:0", "x:1:1"):
        with pytest.raises(UsageError):
            changed(NodeSettings(), ["price", word])


@pytest.mark.parametrize(
    ("name", "verdict"), [("povray", "yes"), ("/usr/bin/gs", "yes"), ("Octave", "yes"), ("gdb", "no"), ("a", "unknown")]
)
def test_a_program_is_looked_up_by_name(omview: Omview, name: str, verdict: str) -> None:
    assert len(tried()) > 90
    said = omview("can-move", "--name", name, "--json")
    assert (json.loads(said.out)["verdict"], said.code) == (verdict, int(verdict != "yes"))
