import os
import shutil
import tempfile

import numpy as np
from common import *
from joblib import Parallel, delayed


def row(data, out, i):
    out[i] = crunch(int(data[i].sum()))


folder = tempfile.mkdtemp()
data = np.ones((150, 4000))
out = np.memmap(os.path.join(folder, "out"), dtype="int64", shape=150, mode="w+")
Parallel(n_jobs=4)(delayed(row)(data, out, i) for i in range(150))
judge((out == expected(4000)).all())
shutil.rmtree(folder)
