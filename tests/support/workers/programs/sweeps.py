"""A worker sweeps over shared memory when `go` appears, and again at `stop`.  Its parent has changed some blocks."""

import mmap
import os
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from random import Random

BLOCK, COUNT = 64 << 10, 200
SIZE = COUNT * BLOCK - 5000
PARENTS = 70, 71, 150
memory = mmap.mmap(-1, SIZE)


def view(block):
    return memoryview(memory)[block * BLOCK :][:BLOCK]


def pattern(block, turn):
    """Zeros, data or both.  Every other run of ten blocks never changes."""
    chance, size = Random(f"{block} {turn * (block // 10 % 2)}"), len(view(block))
    return chance.randbytes(chance.choice((0, 0, 100, size))).ljust(size, b"\0")


def advance(block, turn):
    assert zlib.crc32(view(block)) == zlib.crc32(pattern(block, turn)), block  # other threads fault meanwhile
    if (new := pattern(block, turn + 1)) != pattern(block, turn):
        view(block)[:] = new


def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.02)


for block in range(COUNT):
    view(block)[:] = pattern(block, 0)
if not os.fork():
    os.write(1, b"worker %d\n" % os.getpid())
    for turn, (name, threads) in enumerate((("taken", 1), ("stop", 3))):
        wait_for(name)
        with ThreadPoolExecutor(threads) as pool:
            list(pool.map(advance, range(COUNT), [turn + (block in PARENTS) for block in range(COUNT)]))
        os.write(1, b"swept\n")
    os._exit(0)
wait_for("go")
for block in PARENTS:
    advance(block, 0)
os.mkdir("taken")
assert os.wait()[1] == 0
assert all(bytes(view(block)) == pattern(block, 2 + (block in PARENTS)) for block in range(COUNT))
print("exact")
