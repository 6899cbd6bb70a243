from common import *
from dask.distributed import Client, LocalCluster

if __name__ == "__main__":
    with LocalCluster(n_workers=3, threads_per_worker=1) as cluster, Client(cluster) as client:
        judge(client.gather(client.map(crunch, range(80))) == [expected(n) for n in range(80)])
