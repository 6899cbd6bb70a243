"""The workers of a pool use a module that ends them when their parent is gone. The main script does not name the call."""

import concurrent.futures
import multiprocessing
import os
import sys
import time

with open("watchdog.py", "w") as module:
    module.write(
        """
import os, threading, time
def start():
    parent = os.get%s()
    def watch():
        while os.get%s() == parent: time.sleep(0.5)
        os._exit(1)
    threading.Thread(target=watch, daemon=True).start()
"""
        % ("ppid", "ppid")
    )
sys.path.insert(0, ".")
import watchdog


def task(n):
    while not os.path.exists("go"):
        sum(range(500_000))
    time.sleep(2)
    return n


with concurrent.futures.ProcessPoolExecutor(3, initializer=watchdog.start) as pool:
    results = pool.map(task, range(3))
    print("ready", multiprocessing.active_children()[0].pid, flush=True)
    try:
        print("GOOD" if list(results) == [0, 1, 2] else "BAD: wrong results")
    except concurrent.futures.BrokenExecutor as error:
        print("BAD:", type(error).__name__)
