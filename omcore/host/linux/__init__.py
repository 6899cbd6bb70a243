"""Linux system calls and kernel files that Python does not wrap, and helpers for firewalls and systemd.

The calls are made through ctypes rather than a compiled extension, because users install from a clone and may have no
compiler.  Each low-level mechanism has one module, and a test keeps it there, so that a kernel's peculiarity is handled
once.
"""
