"""Holds and stops threads by ptrace, makes system calls in them, and resumes the calls that this interrupted.

ptrace is used rather than SIGSTOP alone, because a stop by a signal hides part of a thread's state and is reported to
its parent.  Any stop makes some calls return early, and real programs then end, sleep again or drop data.  So those
calls are restarted with what they have left, or finished in a detour, instead of being left to the program.
"""
