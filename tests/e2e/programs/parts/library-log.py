"""Each task sets up logging to a common file when it has something to say. The append is in Python's library.

The working directory must be on NFS, or in the directory of `omview lab up --cached`.
"""

import logging
import multiprocessing
import os
import time


def task(n):
    while not os.path.exists("go"):
        sum(range(500_000))
        os.listdir(".")
    logging.basicConfig(filename="run.log")
    for step in range(40):
        logging.warning("task %d, step %02d", n, step)
        time.sleep(0.1)


with multiprocessing.Pool(3) as pool:
    work = pool.map_async(task, range(3), 1)
    print("ready", multiprocessing.active_children()[0].pid, flush=True)
    work.get()
lines = len(open("run.log").readlines())
print("GOOD" if lines == 120 else f"BAD: {lines} of 120 lines")
