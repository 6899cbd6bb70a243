"""A job at its home: the journal, the terminal, and the decision which node runs it.

One node has the authority over a job, and its journal is the only record that must survive a reboot.  The runner was
rejected for that role, since it changes with each move, and may be the node that is being shut down.  Streams are
counted by offset, so that a restart of an engine neither loses nor doubles a byte.
"""
