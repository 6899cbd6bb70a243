"""Saves and restores a process tree, with the state that CRIU loses.

CRIU is used unchanged, as Debian builds it.  So what it loses is collected beside it, and what it gets wrong is
corrected in its images.  Jobs, parts and adopted programs go through one list of kinds (`state.py`) rather than one
each, so that a correction reaches all three.  Each step registers its undo before it changes the job, because any step
may fail.
"""
