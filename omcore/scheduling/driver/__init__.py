"""Carries out the results of `omcore.decisions`: balancing, placement, draining and node settings."""
