"""Drives an adoption: holds the process, checks it, and restores it as a job.

The process is first restored into a pod on its own node, and only then moved, rather than sent to the destination at
once.  So the commit is one local execve(), before which everything can be rolled back, and the rest is an ordinary move
that needs no protocol of its own.
"""
