"""The program under test: an interpreter of operations.  Standard library only.

Every operation is valid in every state, never blocks for good, and answers the same in each plain run.  So any part of
a list of operations is a list again, which is what shrinking needs.
"""

from tests.generated.program import changes, descriptors, memory, paths, processes, signals

__all__ = ["changes", "descriptors", "memory", "paths", "processes", "signals"]
