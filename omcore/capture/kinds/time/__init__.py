"""Timers that send signals.

CRIU saves the time that a timer has left, and saves it some milliseconds after the pending signals.  So a timer would
be late, and one that expires in between would be lost, although its program waits for it.  These kinds therefore keep
the moments and the overruns themselves, and leave to CRIU only the timers that they cannot reach.
"""
