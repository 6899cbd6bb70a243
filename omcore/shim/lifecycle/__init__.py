"""The copy of a job in a pod: start it, stop it, dump it, restore it, see its end.  Runs in the pod's PID 1.

`pod.py` creates the objects of this package, lowest first, and has the table of calls that an engine may make.

Phases: empty -> running (start) -> frozen (dump) -> running (undo); empty -> restored (restore) -> running (resume);
running -> ended.  While criu runs the phase is "dumping" or "restoring".  A stopped copy resumes only when an engine
asks for it.

A dump and a restore are transactions (`transaction.py`): any exception rolls them back, and `failures.py` turns it into
the answer to the call.

Any of these may die without causing a second running copy or leaving the only one stopped: CRIU during a dump
(`dump.py`) or a restore (`restore.py`); one process of a stopped copy (`hold.py`); the shim, since the whole pod dies
with its PID 1.  The engine, its helper, fork servers and transfer workers hold no process of a job.  Their work is
either recorded and repeated, or leaves only an empty pod or a partial image, which is never run.
"""
