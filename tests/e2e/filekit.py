"""A program that reads files which only one node has."""

from __future__ import annotations

PLACE = "/opt/omview-test"


READER = """
import mmap, os, sys, time, zlib
file = open(sys.argv[2], "rb")
data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
whole, number = zlib.crc32(data[:]), 0
while not os.path.exists(sys.argv[1]):
    assert zlib.crc32(data[:]) == whole and len(file.read()) == (len(data) if number == 0 else 0)
    print(number, flush=True)
    number += 1
    time.sleep(0.02)
file.seek(0)
assert zlib.crc32(file.read()) == whole
sys.exit(5)
"""
"""Holds a file open and mapped, and reads it again and again."""
