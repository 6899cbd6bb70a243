import logging
import logging.handlers
import multiprocessing as mp

from common import *


def init(queue):
    logging.getLogger().handlers = [logging.handlers.QueueHandler(queue)]
    logging.getLogger().setLevel(logging.INFO)


def task(n):
    logging.info("start %d", n)
    result = crunch(n)
    logging.info("end %d", n)
    return result


if __name__ == "__main__":
    queue = mp.Queue()
    listener = logging.handlers.QueueListener(queue, logging.FileHandler("run.log", "w"))
    listener.start()
    pool = mp.Pool(6, init, [queue])
    results = pool.map(task, range(200))
    pool.close()
    pool.join()
    listener.stop()
    judge(results == [expected(n) for n in range(200)] and len(open("run.log").readlines()) == 400)
