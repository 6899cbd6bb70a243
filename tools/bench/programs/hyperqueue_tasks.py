"""Runs trivial tasks with HyperQueue's server and worker in this process.  Arguments: the shell, and how many."""

import sys
import tempfile

from hyperqueue import Job, LocalCluster  # type: ignore[import-not-found]  # `make bench-queue` installs it
from hyperqueue.cluster import WorkerConfig  # type: ignore[import-not-found]  # likewise

shell, count = sys.argv[1], int(sys.argv[2])
with tempfile.TemporaryDirectory() as place, LocalCluster(place, WorkerConfig(cores=6)) as cluster:
    job, client = Job(), cluster.client()
    for number in range(count):
        job.program([shell, "-c", f"/bin/true {number}"], stdout=None, stderr=None)
    client.wait_for_jobs([client.submit(job)])
