"""litmus.py TEST: what one machine never shows, counted between a parent and a child on another node."""

import multiprocessing
import os
import random
import select
import sys
import time

ROUNDS = 400
context = multiprocessing.get_context("fork")
flags, turns = ([context.Semaphore(0) for _ in range(2)] for _ in range(2))
lock, pipes, report = context.Semaphore(1), [os.pipe() for _ in range(2)], os.pipe()


def meet(side):
    turns[side].release()
    turns[1 - side].acquire()


def store_buffering(side):
    """Each side sets its flag and looks at the other's.  Both may see it, which is an overlap; never may neither."""
    for _ in range(ROUNDS):
        meet(side)
        time.sleep(random.random() * (0.001 if side else 0.004))  # the child's calls take time
        flags[side].release()
        time.sleep(random.random() * 0.0005)
        yield flags[1 - side].get_value()
        meet(side)
        flags[side].acquire()


def message_passing(side):
    """The child writes and then releases; the parent must find the bytes without waiting."""
    for _ in range(ROUNDS):
        if side:
            os.write(pipes[1][1], b"x")
            flags[1].release()
            yield 0
        else:
            flags[1].acquire()
            yield len(select.select([pipes[1][0]], [], [], 0)[0])
            os.read(pipes[1][0], 1)
        meet(side)


def exclusion(side):
    """Whoever has the lock finds nobody else inside.  A try that fails is an overlap."""
    for _ in range(ROUNDS):
        if not (free := lock.acquire(False)):
            lock.acquire()
        flags[side].release()
        time.sleep(0.0005)
        alone = not flags[1 - side].get_value()
        flags[side].acquire()
        lock.release()
        yield (1 if free else 2) if alone else 0
        time.sleep(random.random() * 0.001)


test = globals()[sys.argv[1]]
if not os.fork():
    os.write(1, b"worker %d\n" % os.getpid())
    while not os.path.exists("/run/omview/shared"):
        pass
    meet(1)
    os.write(report[1], bytes(test(1)))
    os._exit(0)
meet(0)
ours = list(test(0))
theirs = os.read(report[0], ROUNDS)
results = [*ours, *theirs] if test is exclusion else [one + other for one, other in zip(ours, theirs, strict=True)]
print(results.count(0), results.count(2))
