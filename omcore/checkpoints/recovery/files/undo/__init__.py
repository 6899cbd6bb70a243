"""Undoes what a job has done to its files since a checkpoint, by the log that `omcore/shim/undo_log/` has written.

`log.py` reads and deletes logs.  `plan.py` chooses the records to undo, and finds what only the user can decide.
`steps.py` undoes them, last first, in such a way that it can be repeated after a crash.
"""
