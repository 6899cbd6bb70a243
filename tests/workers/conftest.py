"""Three engines on this machine."""

from tests.io.enginekit import ash, birch, cedar, root

__all__ = ["ash", "birch", "cedar", "root"]
