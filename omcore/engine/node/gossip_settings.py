"""Converts the [gossip] table of config.toml to the gossip's configuration."""

from __future__ import annotations

from omcore.config import GossipSettings
from omcore.gossip.config import GossipConfig

ACK_PART = 0.5  # of probe_s: the time to answer before others are asked to try


def gossip_config(settings: GossipSettings) -> GossipConfig:
    """Return the gossip configuration: the user's settings, with defaults for the rest."""
    usual = GossipConfig()
    return GossipConfig(
        interval_s=settings.interval_s,
        window_min=settings.window or usual.window_min,
        window_max=settings.window or usual.window_max,
        stale_least_s=settings.stale_s,
        probe_s=settings.probe_s,
        ack_s=ACK_PART * settings.probe_s,
        suspicion_mult=settings.suspicion,
    )
