"""A job with so many MiB that never change, and one MiB that it rewrites and remaps.  It echoes each word of input."""

import ctypes
import os
import sys

SIZE = 1 << 20
libc = ctypes.CDLL(None)
libc.mmap.restype = libc.mremap.restype = ctypes.c_long


def call(function, *arguments):
    result = function(*map(ctypes.c_long, arguments))
    assert result != -1
    return result


unchanged = os.urandom(int(sys.argv[-1]) * SIZE)
room = call(libc.mmap, 0, 8 * SIZE, 0, 0x22, -1, 0)
data, untouched = (call(libc.mmap, room + place * SIZE, SIZE, 3, 0x32, -1, 0) for place in (1, 4))
ctypes.memset(data, value := 1, SIZE)
os.write(1, b"exec\n")
for line in sys.stdin:
    assert ctypes.string_at(data, SIZE).count(value) == SIZE
    if line == "write\n":
        ctypes.memset(data, value := value + 1, SIZE)
    elif line == "move\n":
        data = call(libc.mremap, data, SIZE, SIZE, 3, room + 6 * SIZE)
    elif line == "join\n":  # the kernel merges the two mappings, and stops watching both
        call(libc.mremap, untouched, SIZE, SIZE, 3, data + SIZE)
    os.write(1, line.encode())
