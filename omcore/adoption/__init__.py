"""Saves a process tree that has a living parent, and leaves a deputy in its place.  Parts use this too.

The deputy is the old process after one execve(), so the parent keeps its child, and that call is the commit.  The tree
is held by ptrace, which needs no root.  A cgroup's freezer was rejected, since only root has it and it carried fewer
programs correctly.  So was moving the program into a user namespace first: that fails with threads, and cannot be
undone.
"""
