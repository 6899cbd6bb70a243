"""Kinds of x86-64 processors, and which of them a job can use.  The shim imports this: standard library only."""
