"""Runs a job on another kind of processor than the one on which it started; x86-64 only.

Before the commit, `arrival.py` checks the restored copy and fits it to this processor.  After it, `tracer.py` catches
the instructions that this processor lacks.  Between identical processors neither does anything.

The job is checked and traced rather than changed.  A preloaded library comes after glibc has chosen its instructions,
and misses static programs.  seccomp cannot see CPUID, and a variable for each library would never be complete.
"""
