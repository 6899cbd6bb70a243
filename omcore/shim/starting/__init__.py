"""What a new process does before it executes a job.

The steps are data and not code, because two kinds of child take them: a fork of the shim, which can run Python, and a
vfork, which cannot but is much cheaper.  So a task cannot come to differ from any other job.
"""
