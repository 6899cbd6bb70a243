"""What a part and a program that an ordinary user adopts have in common: a process tree leaves its parent.

Both need the same steps, so they share them here rather than having a copy each.  The tree is held by ptrace rather
than left stopped, because any SIGCONT would resume it, and a shell would report the stop.  Until the deputy's execve(),
every failure lets the tree run on.
"""
