"""Jobs that wait for room.  There is no master: each home keeps its own queue, and each node decides for itself.

A home asks nodes for room (`dispatch.py`).  A node grants it, or remembers the request and calls the home when it fits
(`jobs/reservations.py`, by the rules of `decisions/admission.py`).  With a grant the home starts an ordinary job.

A task runs once, because these steps reach the disk in this order (`entry.py`):

1. the task's row names the job that it will be;
2. that job's journal, before any node hears of the job;
3. the job's end, in its journal;
4. the task's result and output, before the job may be forgotten.

A starting engine follows the job of each such row.  If there is none, the task has not started, and waits again.
"""
