from multiprocessing import Pool

import numpy as np
import pandas as pd


def summary(group):
    return group.apply(lambda row: row.x * 2 + row.y, axis=1).sum()


if __name__ == "__main__":
    rng = np.random.default_rng(1)
    frame = pd.DataFrame({"key": rng.integers(0, 100, 800_000), "x": rng.integers(0, 9, 800_000), "y": 1})
    with Pool(6) as pool:
        sums = pool.map(summary, [group for _, group in frame.groupby("key")])
    print("GOOD" if sum(sums) == (frame.x * 2 + frame.y).sum() else "BAD")
