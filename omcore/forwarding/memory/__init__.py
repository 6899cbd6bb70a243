"""Memory that a job shares with workers on other nodes: `omview run --share-memory`.

A *region* is one file of shared memory (`regions.py`).  While it is *paged*, each pod maps a FUSE file in its place
(`remap.py`), and each block of it is in one pod at most.  So every access is made by one kernel, and the program sees
the memory order of one machine.

    worker -> `pager.py` -> `guest.py` -> its deputy -> `keeper.py` -> `pager.py` <- the rest of the job

The keeper has the real files, and knows who has each block (`directory.py`).  A pager takes a block out of its kernel
before it gives it up (`helper.py`).

If paging cannot support an operation, or is too slow, the workers are *gathered* on the job's node.  Once all are
there, every process switches back to the real files at the same moment (`job_memory.py`, `worker_memory.py`).
"""
