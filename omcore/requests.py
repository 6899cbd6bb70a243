"""Re-exports the control socket's requests and replies for programs that import them from here."""

from omcore.protocol.requests import *  # noqa: F403
