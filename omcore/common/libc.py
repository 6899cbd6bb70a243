"""The C library, loaded once.

All callers share its functions, so their types are declared here and nowhere else.
"""

import ctypes
import os
from ctypes import c_char_p, c_long, c_ulong, c_void_p

libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = libc.mmap.restype = libc.ptrace.restype = libc.process_vm_writev.restype = c_long
libc.shmat.restype = c_void_p
libc.mmap.argtypes = (c_long,) * 6
libc.madvise.argtypes = (c_long,) * 3
libc.munmap.argtypes = (c_long,) * 2
libc.ptrace.argtypes = (c_long, c_long, c_void_p, c_void_p)
libc.process_vm_writev.argtypes = (c_long, c_char_p, c_ulong, c_char_p, c_ulong, c_ulong)


def checked(result: int, what: str = "") -> int:
    """Return the result of a call, or raise its OSError if it is negative.  `what` becomes the error's file name."""
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), what or None)
    return result
