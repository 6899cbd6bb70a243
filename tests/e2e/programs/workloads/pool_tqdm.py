from multiprocessing import Pool

from common import *
from tqdm import tqdm

if __name__ == "__main__":
    with Pool(6) as pool:
        results = list(tqdm(pool.imap(crunch, range(200)), total=200, mininterval=5))
    judge(results == [expected(n) for n in range(200)])
