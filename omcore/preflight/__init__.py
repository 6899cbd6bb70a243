"""Preflight checks, which determine whether a process can move before anything is changed.

A failed dump costs a freeze, and state that CRIU loses without an error costs the result.  So a job is examined first,
rather than simply tried.  Examining is kept apart from judging, which is pure.  The frozen job is checked once more,
because it has run since.
"""
