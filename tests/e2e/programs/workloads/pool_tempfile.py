import subprocess
import tempfile
from multiprocessing import Pool

from common import *


def task(n):
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
        print(crunch(n, 4_000_000), file=file, flush=True)
        return int(subprocess.check_output(["sort", file.name]))


if __name__ == "__main__":
    with Pool(6) as pool:
        judge(pool.map(task, range(72)) == [expected(n, 4_000_000) for n in range(72)])
