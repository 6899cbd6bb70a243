"""Parts: processes of a job that continue on other nodes, and the deputies that keep their PIDs in the job.

The deputy is a program without a C library (`deputy.c`; the C files are in `host/injected`).  It connects to a
socket in its pod (`deputy_listeners.py`), and the runner relays that to the home (`tunnel.py`).  The runner disconnects
before each dump, so a deputy moves like any process.  Its child (`witness.c`) tells signals for the group from those
for the process.  A worker's deputy makes its calls (`calls.c`), and caches the last replies to survive a disconnect.

A part is a job of its own, so it moves by the same protocol as any other.  Its deputy stays even when it returns to its
job's node.  It could take the deputy's place as the real child, but every job would then have to keep a capability, and
a failed restore could not be undone.
"""
