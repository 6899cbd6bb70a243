"""config.toml: good defaults, and one line for every mistake."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.config import ALLOWED, Config, GossipSettings, load_config, parse_config
from omcore.errors import ConfigError


def write(folder: Path, text: str) -> Path:
    path = folder / "config.toml"
    path.write_text(text)
    return path


def test_a_missing_file_is_a_good_one(tmp_path: Path) -> None:
    assert load_config(tmp_path / "none.toml", {}) == Config()


def test_all_keys_are_read_and_documented(tmp_path: Path) -> None:
    text = """
        name = "birch"
        listen = ["192.168.1.5", "fe80::1%eth0"]
        port = 4821
        peers = ["ash:4820", "[fd00::5]:4820"]
        discover = false
        share = "look"
        invites = "keyholders"
        max_guests = 0
        log_level = "debug"
        keep_log_bytes = 65536

        [gossip]
        interval_s = 5
        window = 64
        stale_s = 12.5
        probe_s = 5.0
        suspicion = 6
    """
    config = load_config(write(tmp_path, text), {})
    assert (config.name, config.port, config.max_guests) == ("birch", 4821, 0)
    assert config.peers == ("ash:4820", "[fd00::5]:4820")
    assert config.gossip == GossipSettings(5.0, 64, 12.5, 5.0, 6.0)
    keys = {f"gossip.{key}" for key in GossipSettings.__struct_fields__}
    assert set(ALLOWED) == keys | set(Config.__struct_fields__)


@pytest.mark.parametrize(
    ("text", "sentence", "hint"),
    [
        ('port = "x"', "port = 'x' is not allowed", "from 0 to 65535"),
        ("port = 70000", "port = 70000 is not allowed", "from 0 to 65535"),
        ("prot = 1", "there is no key 'prot'", "did you mean port?"),
        ('name = "a b"', "name = 'a b' is not allowed", "letters"),
        ('listen = ["all"]', "listen = 'all' is not an address", "list of addresses"),
        ('peers = ["ash"]', "peers: peer 'ash' is not host:port", "birch"),
        ("listen = [1]", "listen = [1] is not allowed", "list of addresses"),
        ("max_guests = -1", "max_guests = -1 is not allowed", "from 0 to"),
        ('log_level = "loud"', "log_level = 'loud' is not allowed", '"debug"'),
        ("port = ", "is not valid TOML", "fix that line"),
        ("[gossip]\ninterval_s = 0", "gossip.interval_s = 0 is not allowed", "from 0.2 to 60"),
        ("[gossip]\nprobe_s = -1.0", "gossip.probe_s = -1.0 is not allowed", "from 0.2 to 60"),
        ("[gossip]\ninterval_s = nan", "gossip.interval_s = nan is not allowed", "from 0.2 to 60"),
        ("[gossip]\nsuspicion = inf", "gossip.suspicion = inf is not allowed", "from 2 to 60"),
        ("[gossip]\nsuspicion = 1", "gossip.suspicion = 1 is not allowed", "from 2 to 60"),
        ("[gossip]\nwindow = 5000", "gossip.window = 5000 is not allowed", "from 1 to 4096"),
        ("[gossip]\nstale_s = 1.9", "gossip.stale_s = 1.9 is not allowed with gossip.interval_s = 1", "twice"),
        ("[gossip]\ninterval_s = 2", "every figure would be stale", "twice interval_s"),
        ("[gossip]\nintervall_s = 2", "there is no key 'gossip.intervall_s'", "did you mean gossip.interval_s?"),
        ("[gossip]\nx = 2", "there is no key 'gossip.x'", "known keys: gossip.interval_s"),
        ("gossip = 3", "gossip = 3 is not allowed", "a table with some of the keys interval_s"),
    ],
)
def test_a_mistake_names_key_value_and_what_is_allowed(tmp_path: Path, text: str, sentence: str, hint: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_config(write(tmp_path, text), {})
    assert sentence in caught.value.text
    assert hint in caught.value.hint
    assert "\n" not in caught.value.text


def test_a_file_of_other_bytes_is_one_line_too(tmp_path: Path) -> None:
    path = tmp_path / "config.toml"
    path.write_bytes(b"\xff\xfe\x00port")
    with pytest.raises(ConfigError, match="not UTF-8"):
        load_config(path, {})
    path.unlink()
    path.mkdir()
    with pytest.raises(ConfigError, match="cannot be read"):
        load_config(path, {})


def test_the_environment_overrides_the_file_and_is_checked_too(tmp_path: Path) -> None:
    path = write(tmp_path, 'name = "birch"')
    assert load_config(path, {"OMVIEW_NAME": "cedar"}).name == "cedar"
    with pytest.raises(ConfigError, match="environment: name"):
        load_config(path, {"OMVIEW_NAME": "no good"})


@given(
    st.dictionaries(
        st.sampled_from([*ALLOWED, "other"]),
        st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.lists(st.text()),
    )
)
def test_any_table_gives_a_config_or_one_line(raw: dict[str, object]) -> None:
    complaints = []
    try:
        parse_config(raw, "file")
    except ConfigError as error:
        complaints.append(error)
    assert all(error.hint and error.text.isprintable() for error in complaints)


def test_peers_need_host_and_port() -> None:
    good = ("ash:4820", "[fd00::5]:1")
    assert parse_config({"peers": good}, "file").peers == good
    for bad in ("ash", "ash:0", "ash:99999", "-oProxy=x:1 2", "[fd00::5]", "a:b:1"):
        with pytest.raises(ConfigError):
            parse_config({"peers": [bad]}, "file")


def test_numbers_of_nodes_and_users_need_no_quotes(tmp_path: Path) -> None:
    config = load_config(write(tmp_path, 'homes = [2, "3"]\nroot_peers = [4]\nmay_host = [5]\nusers = [998]'), {})
    assert (config.homes, config.root_peers, config.may_host, config.users) == (("2", "3"), ("4",), ("5",), ("998",))
    with pytest.raises(ConfigError, match="homes"):
        load_config(write(tmp_path, "homes = [true]"), {})


def test_the_examples_of_the_manual_are_accepted(tmp_path: Path) -> None:
    pages = Path(__file__).parents[3].glob("docs/**/*.md")
    examples = [text for page in pages for text in re.findall(r"```toml\n(.*?)```", page.read_text(), re.DOTALL)]
    assert examples
    for text in examples:
        assert load_config(write(tmp_path, text), {}) != Config()
