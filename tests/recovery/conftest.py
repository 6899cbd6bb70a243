from tests.io.enginekit import ash, birch, cedar, root
from tests.recovery.kit import only_when_asked, work

__all__ = ["ash", "birch", "cedar", "only_when_asked", "root", "work"]
