"""Lets the CPU clocks of a process continue after a restore, without root, a filter or a tracer.  x86-64 with glibc.

Linux has no call that sets them.  So the restored process gets a page of code and a table of its earlier times, and its
C library is patched to read the clocks through that code.  Both are memory of the process: they move and fork with it,
and end at an exec.

    cpu_clocks.py   the kind of state: what the source saves, and what the destination writes into the table
    counted.py      what the kernel of one node has counted
    earlier_times.py  the table, and how the times of two nodes add up
    in_process.py   reads and writes the table in a process
    ancestors.py    gives the processes above a deputy the time of its part
    sites.py        recognises the instructions of glibc that may be patched
    patch.py        puts the code, `host/injected/clocks.c`, into a process; `compare/clock_patch.py` checks that
    readers.py      tells preflight which programs would lose their clocks
"""
