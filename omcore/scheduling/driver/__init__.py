"""Carries out the results of `omcore.scheduling.decisions`: balancing, placement, draining and node settings."""
