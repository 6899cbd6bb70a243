from multiprocessing import Pool

import numpy as np
import pandas as pd
from common import SCALE


def summary(group):
    return group.apply(lambda row: row.x * 2 + row.y, axis=1).sum()


if __name__ == "__main__":
    rng = np.random.default_rng(1)
    rows = 800_000 * SCALE
    frame = pd.DataFrame({"key": rng.integers(0, 100 * SCALE, rows), "x": rng.integers(0, 9, rows), "y": 1})
    with Pool(6) as pool:
        sums = pool.map(summary, [group for _, group in frame.groupby("key")])
    print("GOOD" if sum(sums) == (frame.x * 2 + frame.y).sum() else "BAD")
