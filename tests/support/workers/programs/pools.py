"""pools.py KIND START_METHOD [small]: hands tasks to two workers until the file `stop` appears, and checks them."""

import concurrent.futures
import hashlib
import multiprocessing
import os
import sys
import time


def task(data):
    until = time.process_time() + 0.02
    while time.process_time() < until:
        pass
    return os.getpid(), os.path.exists("/run/omview/shared"), hashlib.sha256(data).digest(), data[::-1]


def drive(mapper):
    known, size = set(), 1
    while not os.path.exists("stop"):
        size = size * 7 % (1009 if "small" in sys.argv else 400_009)  # up to several times what a pipe holds
        tasks = [os.urandom(size >> shift) for shift in range(8)]
        for data, (pid, away, digest, back) in zip(tasks, mapper(tasks), strict=True):
            assert (digest, back) == (hashlib.sha256(data).digest(), data[::-1])
            os.write(1, b"worker %d\n" % pid * (pid not in known) + b"%s %d\n" % (b"away" if away else b"here", pid))
            known.add(pid)


def pool(context):
    with context.Pool(2) as workers:
        drive(lambda tasks: workers.map(task, tasks, 1))


def executor(context):
    with concurrent.futures.ProcessPoolExecutor(2, context) as workers:
        drive(lambda tasks: list(workers.map(task, tasks)))


def serve(tasks, results):
    for index, data in iter(tasks.get, None):
        results.put((index, task(data)))
        tasks.task_done()


def queue(context):
    tasks, results = context.JoinableQueue(4), context.Queue()
    workers = [context.Process(target=serve, args=(tasks, results)) for _ in range(2)]

    def mapper(items):
        for item in enumerate(items):
            tasks.put(item)
        tasks.join()
        return [result for _, result in sorted(results.get(timeout=100) for _ in items)]

    for worker in workers:
        worker.start()
    drive(mapper)
    for _ in workers:
        tasks.put(None)
    for worker in workers:
        worker.join()
        assert worker.exitcode == 0


if __name__ == "__main__":
    globals()[sys.argv[1]](multiprocessing.get_context(sys.argv[2]))
    print("exact")
