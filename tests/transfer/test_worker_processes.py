"""When a transfer worker ends."""

import json
import os
import socket

import pytest

from omcore.transfer import fork_server

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")


def test_a_worker_that_gets_no_task_ends(stream):
    engine, worker = socket.socketpair()
    engine.close()
    with worker:
        assert fork_server._work(worker) == 1


def test_a_worker_that_has_failed_takes_no_other_task(tmp_path):
    task = {"role": "recv", "account": None, "again": True, "transfer": "", "key": "", "directory": f"{tmp_path}/no"}
    engine, worker = socket.socketpair()
    if not (pid := os.fork()):
        try:
            engine.close()
            os._exit(fork_server.work(worker.detach()))
        finally:
            os._exit(99)
    worker.close()
    with engine, engine.makefile("rb") as reports:
        engine.sendall(json.dumps(task).encode() + b"\n")
        said = [json.loads(line)["event"] for _, line in zip(range(3), reports, strict=False)]
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    assert (said, status) == (["began", "failed"], 1)
