"""The terminal or pipes of `omview run` and `omview attach`: passes bytes, signals and the window size.

Each stream is counted by its absolute offset, rather than simply copied from a connection, so that a move or a restart
of the engine neither loses nor doubles a byte.  Seeks are repeated here on the caller's real files, because a file that
the job opened by name would not share its position with the caller's other programs.
"""
