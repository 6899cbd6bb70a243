"""The table [gossip] of config.toml, as the gossip takes it."""

from __future__ import annotations

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from omcore.config import GossipSettings
from omcore.engine.node.gossip_settings import gossip_config
from omcore.gossip.config import GossipConfig
from omcore.gossip.gossip import Gossip


def test_without_settings_it_is_the_projects_choice() -> None:
    assert gossip_config(GossipSettings()) == GossipConfig()


def test_a_setting_reaches_the_machine() -> None:
    settings = GossipSettings(interval_s=5.0, window=7, stale_s=20.0, probe_s=4.0, suspicion=3.0)
    made = Gossip(1, gossip_config(settings), Random(1))
    made.set_members(range(1, 101))
    assert made.board.window == 7
    assert made.board.stale_after_s == 20.0  # alone so far
    config = gossip_config(settings)
    assert (config.interval_s, config.probe_s, config.ack_s, config.suspicion_mult) == (5.0, 4.0, 2.0, 3.0)


@given(
    st.builds(
        GossipSettings,
        interval_s=st.floats(0.2, 60.0),
        window=st.integers(0, 4096),
        stale_s=st.floats(0.5, 3600.0),
        probe_s=st.floats(0.2, 60.0),
        suspicion=st.floats(2.0, 60.0),
    )
)
def test_whatever_the_file_may_say_the_gossip_takes(settings: GossipSettings) -> None:
    gossip_config(settings)
