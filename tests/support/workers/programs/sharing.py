"""sharing.py KIND: a pool whose workers must stay, because of what they share with it."""

import multiprocessing
import multiprocessing.shared_memory
import os
import resource
import sys

from pools import drive, task

context = multiprocessing.get_context("fork")
shared = {
    "value": lambda: context.Value("i"),
    "memory": lambda: multiprocessing.shared_memory.SharedMemory(create=True, size=4096),
    "manager": multiprocessing.get_context("forkserver").Manager,
    "limit": lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256)),
    "socket": context.Pipe,
    "directory": lambda: os.open("/tmp", os.O_RDONLY),
}
if __name__ == "__main__":
    late = sys.argv[1] in ("memory", "manager")  # only the parent has it, and a later task may name it
    thing = None if late else shared[sys.argv[1]]()
    with context.Pool(2) as workers:
        thing = shared[sys.argv[1]]() if late else thing
        drive(lambda tasks: workers.map(task, tasks, 1))
    if sys.argv[1] == "memory":
        thing.unlink()
    print("exact")
