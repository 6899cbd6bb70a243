"""A pool times its tasks by the CPU clock, as comparisons of algorithms and solvers with a budget do."""

import multiprocessing
import os
import time


def task(_):
    last, least = time.process_time(), 0.0
    while not os.path.exists("go"):
        sum(range(500_000))
        now = time.process_time()
        last, least = now, min(least, now - last)
    return least


with multiprocessing.Pool(3) as pool:
    work = pool.map_async(task, range(3), 1)
    print("ready", multiprocessing.active_children()[0].pid, flush=True)
    least = min(work.get())
print("GOOD" if least >= 0 else f"BAD: a step took {least:.2f} s of CPU time")
