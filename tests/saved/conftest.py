from tests.io.enginekit import ash, birch, root
from tests.recovery.kit import work

__all__ = ["ash", "birch", "root", "work"]
