"""`omview serve` with a wrong config.toml or map: one sentence that names the key or the line, nothing begun."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

SERVE = (sys.executable, "-c", "from omview.__main__ import main; main()", "serve")
PLACES = {"XDG_CONFIG_HOME": "c", "XDG_STATE_HOME": "s", "XDG_RUNTIME_DIR": "r", "XDG_DATA_HOME": "d"}


def serve(home: Path, config: str, *words: str) -> subprocess.CompletedProcess[str]:
    env = {key: value for key, value in os.environ.items() if not key.startswith(("XDG_", "OMVIEW_"))}
    for variable, name in PLACES.items():
        (home / name).mkdir(mode=0o700)
        env[variable] = str(home / name)
    folder = home / "c" / "omview"
    folder.mkdir()
    (folder / "config.toml").write_text(config)
    return subprocess.run([*SERVE, *words], env=env, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.parametrize(
    ("config", "sentence"),
    [
        ("[gossip]\ninterval_s = 0", "gossip.interval_s = 0 is not allowed"),
        ("[gossip]\ninterval_s = 5\nstale_s = 6", "gossip.stale_s = 6 is not allowed with gossip.interval_s = 5"),
        ("[gossip]\nwindow = -1", "gossip.window = -1 is not allowed"),
        ("[gossip]\nsuspicion = 0", "gossip.suspicion = 0 is not allowed"),
        ("port = 4632\npeers = [\n", "config.toml is not valid TOML"),
    ],
)
@pytest.mark.parametrize("words", [(), ("--daemon",)])
def test_a_wrong_setting_is_named(tmp_path: Path, config: str, sentence: str, words: tuple[str, ...]) -> None:
    refused(serve(tmp_path, config, *words), sentence, tmp_path)


def test_a_wrong_line_of_a_map_is_named(tmp_path: Path) -> None:
    (tmp_path / "my.map").write_text("1 ash 1\n2 birch 1\n3 cedar\n")
    refused(serve(tmp_path, f'map = "{tmp_path}/my.map"'), "my.map, line 3", tmp_path)


def refused(done: subprocess.CompletedProcess[str], sentence: str, home: Path) -> None:
    assert done.returncode == 1, done
    assert done.stdout == ""
    assert sentence in done.stderr
    assert "Traceback" not in done.stderr
    assert len(done.stderr.strip().splitlines()) <= 2  # the sentence, and a hint
    assert not list((home / "s").rglob("*.key"))  # nothing was begun
