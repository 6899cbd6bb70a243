"""`omview shell`: a user's consent to adoption where Yama lets only ancestors trace a process (scope 1).

    start_up.py     what the line in the user's start-up file evaluates
    ancestor.py     stays above the shell
    grants.py       there, makes a program allow its tracing for a moment
    permission.py   how the engine asks for that

All use the standard library only.  An ancestor outlives updates, so what is said on its socket must not change.

An ancestor opens only the tree that is asked for, and only for that moment.  A shell in a user namespace would be
traceable too, but sudo fails there.  A preloaded library would leave every program open all the time, would miss the
children of static programs, and would be needed on each node.
"""

from omcore.host.linux.kernel.yama import ANCESTOR

VARIABLE = "OMVIEW_SHELL"
"""In the shell: the PID of its parent, so that the start-up file does not start another."""
YES = b"y"


def address(ancestor: int) -> str:
    """Return an ancestor's socket.  It is abstract, because a logout removes the runtime directory."""
    return f"\0{ANCESTOR}-{ancestor}"
