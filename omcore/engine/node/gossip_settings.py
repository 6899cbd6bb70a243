"""What the table [gossip] of config.toml means to the gossip."""

from __future__ import annotations

from omcore.cluster.gossip.config import GossipConfig
from omcore.config import GossipSettings

ACK_PART = 0.5  # of probe_s: the time to answer before others are asked to try


def gossip_config(settings: GossipSettings) -> GossipConfig:
    """The person's choice where there is one, this project's for everything else."""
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
