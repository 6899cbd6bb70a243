"""An input without an end is refused at its limit."""

from pathlib import Path

import pytest

from omcore.config import load_config
from omcore.errors import ConfigError, UsageError
from omview.cli.list_file import read_commands
from omview.cli.root import run_cli


def test_settings():
    with pytest.raises(ConfigError, match="larger than 1 MiB"):
        load_config(Path("/dev/zero"))


@pytest.mark.parametrize("value", ["[" * 5000, "9" * 5000], ids=["brackets", "digits"])
def test_a_value_in_the_settings(tmp_path, value):
    (tmp_path / "config.toml").write_text(f"peers = {value}")
    with pytest.raises(ConfigError, match="too long or too deeply nested"):
        load_config(tmp_path / "config.toml")


def test_a_list_of_commands(monkeypatch):
    monkeypatch.setattr("omview.cli.list_file.MOST_BYTES", 2 << 20)
    with pytest.raises(UsageError, match="larger than 2 MiB"):
        read_commands("/dev/zero")


def test_the_number_of_checkpoints(capsys):
    assert run_cli(["run", "--checkpoint", "1h", "--keep", "9" * 23, "true"]) == 2
    assert "20" in capsys.readouterr().err
