"""Jobs that wait for cores, memory or GPUs.  Each home keeps its own queue, and each node grants its own resources.

A home asks nodes for resources (`dispatch.py`).  A node grants them, or notifies the home once they are free
(`jobs/reservations.py`, by the rules of `decisions/admission.py`).  With a grant the home starts an ordinary job.

A task runs once, because these steps reach the disk in this order (`entry.py`, `task_states.py`):

1. the task's database row, with the id of the job that will run it;
2. that job's journal, before any node hears of the job;
3. the job's end, in its journal;
4. the task's result and output, before the job may be forgotten.

At startup the engine looks up the job of each running task.  If that job is unknown, the task is queued again.
Short tasks share a job (`series.py`).  A list in the foreground has a reader (`foreground_list.py`).
"""
