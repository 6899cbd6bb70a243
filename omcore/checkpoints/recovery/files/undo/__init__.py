"""Undoes what a job has done to its files since a checkpoint, by the log that `omcore/shim/undo_log/` has written.

`log.py` reads and deletes logs.  `plan.py` chooses the records to undo, and finds what only the user can decide,
such as the names that `unrecorded.py` finds.  `steps.py` has them undone, last first, in a way that can be repeated.

The list of files that were open at a checkpoint is not enough, because programs also create, rename and reopen files
afterwards.  Cutting such a file back to its old size can damage it.  The log says what the job really did, so a restart
with a complete log is exact and asks nothing.
"""
