from multiprocessing import Pool

import h5py
import numpy as np
from common import *


def task(n):
    with h5py.File("input.h5") as source, h5py.File(f"part{n}.h5", "w") as target:
        target["value"] = crunch(int(source["data"][n]), 3_000_000)


if __name__ == "__main__":
    with h5py.File("input.h5", "w") as file:
        file["data"] = np.arange(100)
    with Pool(6) as pool:
        pool.map(task, range(100))
    judge(all(h5py.File(f"part{n}.h5")["value"][()] == expected(n, 3_000_000) for n in range(100)))
