from concurrent.futures import ProcessPoolExecutor

from common import *

if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        judge(list(pool.map(crunch, range(150))) == [expected(n) for n in range(150)])
