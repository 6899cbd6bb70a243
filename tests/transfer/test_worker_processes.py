"""When the processes of a transfer end: a worker, and the child that carries the pages of a lazy move."""

import json
import os
import socket

import pytest

from omcore.transfer import fork_server, lazy_pages
from omcore.transfer.frames import CLOSE, PAGES
from tests.transfer.kit import PATIENCE_S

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


@pytest.mark.parametrize("pod_closes", [True, False])
def test_pages_are_carried_and_a_pod_that_waits_for_more_is_told(stream, monkeypatch, pod_closes):
    children, fork = [], os.fork
    monkeypatch.setattr(os, "fork", lambda: children.append(fork()) or children[-1])
    monkeypatch.setattr(lazy_pages, "CLOSED_S", PATIENCE_S if pod_closes else 0.0)
    listener = stream.enter_context(socket.socket(socket.AF_UNIX))
    listener.bind(f"/proc/self/fd/{stream.directory}/{lazy_pages.SOCKET}")
    listener.listen()
    listener.settimeout(PATIENCE_S)
    with lazy_pages.call_pod(str(stream.path)) as to_pod:
        lazy_pages.carry_pages(stream.dest, to_pod, str(stream.path))
    with listener.accept()[0] as pod:
        stream.source.send(PAGES, b"page")
        stream.source.send(CLOSE)
        assert pod.recv(9, socket.MSG_WAITALL) == b"page"
        if pod_closes:
            pod.shutdown(socket.SHUT_WR)
            assert stream.source.receive(CLOSE)[0] == CLOSE
        else:
            listener.accept()[0].close()
        assert os.waitstatus_to_exitcode(os.waitpid(children[0], 0)[1]) == (0 if pod_closes else 1)
