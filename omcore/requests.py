"""Kept for programs that import it: what a front end and the engine say to each other."""

from omcore.cluster.protocol.requests import *  # noqa: F403
