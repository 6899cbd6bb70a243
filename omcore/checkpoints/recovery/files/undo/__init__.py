"""Undoes what a job has done to its files since a checkpoint, by the log that `omcore/shim/undo_log/` has written.

`log.py` reads and deletes logs.  `plan.py` chooses the records to undo, and finds what only the user can decide,
such as the names that `unrecorded.py` finds.  `steps.py` has them undone, last first, in a way that can be repeated.
"""
