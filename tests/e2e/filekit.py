"""A program that reads files which only one node has."""

from __future__ import annotations

import json
import subprocess

from tests.support.lab.cluster import Cluster, counted, finish

PLACE = "/opt/omview-test"


READER = """
import mmap, os, sys, time, zlib
file = open(sys.argv[2], "rb")
data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
whole, number = zlib.crc32(data[:]), 0
while not os.path.exists(sys.argv[1]):
    assert zlib.crc32(data[:]) == whole and len(file.read()) == (len(data) if number == 0 else 0)
    print(number, flush=True)
    number += 1
    time.sleep(0.02)
file.seek(0)
assert zlib.crc32(file.read()) == whole
sys.exit(5)
"""
"""Holds a file open and mapped, and reads it again and again."""


def reader(cluster: Cluster, name: str, *options: str) -> subprocess.Popen[bytes]:
    stop = cluster.shared / f"stop-{name}"
    stop.unlink(missing_ok=True)
    command = (f"{PLACE}/python", "-S", "reader.py", str(stop), f"{PLACE}/data")
    job = cluster.start("node1", "--name", name, *options, "--", *command)
    cluster.until(name, state="running")
    while not cluster.omview("node1", "logs", name).stdout:  # it has opened its file
        assert job.poll() is None
    return job


def moved(cluster: Cluster, name: str, to: str, *options: str) -> int:
    """Move it; how many bytes of files went along."""
    answer = cluster.omview("node1", "migrate", name, to, *options, "--yes", "--json")
    assert answer.returncode == 0, answer.stdout + answer.stderr
    return int(json.loads(answer.stdout)["files_bytes"])


def ended(cluster: Cluster, name: str, job: subprocess.Popen[bytes]) -> None:
    cluster.stop(name)
    status, out, err = finish(job)
    assert status == 5, err
    counted(out)
