import multiprocessing as mp

from common import *


def task(shared, n):
    shared[n] = crunch(n)


if __name__ == "__main__":
    with mp.Manager() as manager, mp.Pool(6) as pool:
        shared = manager.dict()
        pool.starmap(task, [(shared, n) for n in range(120)])
        judge(dict(shared) == {n: expected(n) for n in range(120)})
