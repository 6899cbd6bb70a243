"""What a job reads in /proc where the kernel would tell it something else than before a move.

Programs know a process by what /proc says, such as its PID and start time, and take it for another one if that changes.
The kernel has no call that sets a start time, and the one offset of a time namespace cannot fit processes of different
ages.  So the pod serves these files itself.
"""
