"""Traps the system calls of a worker whose result depends on where it runs.  x86-64 only.

`table.py` has a row for each call.  `call_filter.py` makes a seccomp filter of it, which stops the caller for the pod's
tracer.  `worker_calls.py` then has the deputy make the call (`relatives.py`, `outputs.py`), or holds it until the
worker is on its job's node (`distant.py`).  CRIU never sees the filter, so each move drops it, and the next pod
installs a new one.

A job with checkpoints gets such a filter too, for the calls of `file_calls.py`: see `undo_log/`.

Without a tracer a trapped call fails with ENOSYS.  So a worker is stopped whenever it is not traced, except for the
processes of `debugged.py`.

Calls are trapped rather than foreseen, because a guess from a program's text about what it will call is never complete.
ptrace on every call would slow a compiler by up to a quarter, and syscall user dispatch ends at fork and exec.  A
filter is inherited, and stops so rarely that the tracer can be written in Python.
"""
