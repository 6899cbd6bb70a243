"""Each task maps a common file of results, fills in its own slot, and closes it, as with numpy.memmap(mode="r+").

The working directory must be on NFS, or in the directory of `omview lab up --cached`.
"""

import mmap
import multiprocessing
import os
import time


def task(n):
    while not os.path.exists("go"):
        sum(range(500_000))
        os.listdir(".")
    with open("results", "r+b") as file, mmap.mmap(file.fileno(), 0) as results:
        results[n] = 1
        time.sleep(3)
        results.flush()


with open("results", "wb") as file:
    file.write(bytes(3))
with multiprocessing.Pool(3) as pool:
    work = pool.map_async(task, range(3), 1)
    print("ready", multiprocessing.active_children()[0].pid, flush=True)
    work.get()
slots = list(open("results", "rb").read())
print("GOOD" if slots == [1, 1, 1] else f"BAD: the slots are {slots}, and nobody saw an error")
