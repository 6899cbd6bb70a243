"""Records how to undo what a job does to its files after a checkpoint.  x86-64 only.

The calls of `trapped/file_calls.py` stop for the pod's tracer.  `recorder.py` hands each to `changes.py`, which decides
what must be recorded before the call may run.  `segment_writer.py` puts that on the disk, in the format of
`records.py`.  `other_writers.py` and `open_logs.py` notice when another program writes to the same files.  `remains.py`
uses the same calls to judge the second run of a task, which needs no log.

`bursts.py` decides when a call may run before its record is on the disk.

A restart reads the log backwards: see `omcore/checkpoints/recovery/files/undo/`.

Writes themselves are not trapped.  A filter sees only a descriptor's number, so it would stop all output, and a record
would have to reach the disk before each write.  Only the first change of a file after a checkpoint needs a record,
since a restart goes back to before all of them.
"""
