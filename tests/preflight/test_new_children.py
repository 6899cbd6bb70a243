"""A child that is born, or ends, while its tree is examined is never taken for an outsider."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.preflight import connections, findings, outsiders, relayed_sockets, shared_objects, survey, workers
from omcore.preflight.job_facts import Findings
from omcore.preflight.outsiders import Members
from omcore.preflight.preflight import examine, judge
from tests.support.python_builds import WITH_CALLS

pytestmark = pytest.mark.io

STEPS = (
    WITH_CALLS
    + """
import ctypes, fcntl, mmap, os, signal, socket, sys
children, kept = [], []
def child(act=lambda: 0):
    done, doing = os.pipe()
    if not (pid := os.fork()):
        act(); os.close(doing); signal.pause()
    os.close(doing); os.read(done, 1); os.close(done); children.append(pid)
    return pid
def end():
    while children:
        os.kill(children[-1], 9); os.waitpid(children.pop(), 0)
    while kept:
        os.close(kept.pop())
for line in sys.stdin:
    exec(line)
    print(flush=True)
"""
)


@contextmanager
def stepper(place):
    """A process, and a function that has it run a line."""
    with subprocess.Popen([sys.executable, "-S", "-c", STEPS], cwd=place, stdin=-1, stdout=-1, stderr=-3) as process:

        def do(line):
            os.write(process.stdin.fileno(), f"{line}\n".encode())
            assert process.stdout.readline() == b"\n"

        try:
            do("0")
            yield process.pid, do
        finally:
            for pid in reversed(tree(process.pid)):
                os.kill(pid, 9)


def around(monkeypatch, owner, name, before=lambda: None, after=lambda: None):
    """Do something before and after each call of a function."""
    real = getattr(owner, name)

    def call(*arguments, **named):
        before()
        result = real(*arguments, **named)
        result = list(result) if hasattr(result, "__next__") else result
        after()
        return result

    monkeypatch.setattr(owner, name, call)


def after_each_listing(monkeypatch, do, before, after):
    """Run a line before each examination, and another as soon as that has listed the tree."""
    due = []
    around(monkeypatch, findings._Examination, "__init__", lambda: (do(before), due.append(after)))
    around(monkeypatch, findings, "tree", after=lambda: due and do(due.pop()))


def obstacles(pid):
    return [check.text for check in judge(examine(pid))[1] if check.fatal]


@pytest.mark.parametrize(
    "birth",
    [
        "kept.append(os.pidfd_open(child()))",
        "kept.append(os.open(f'/proc/{child()}', 0))",
        "a, b = socket.socketpair(); child(a.close); b.close(); kept.append(a.detach())",
        "s = socket.create_server(('127.0.0.1', 0)); c = socket.socket(); child(lambda: c.connect(s.getsockname()));"
        "c.close(); kept.append(s.accept()[0].detach()); s.close()",
    ],
    ids=["pidfd", "directory", "unix", "tcp"],
)
def test_what_refers_to_a_child_born_after_each_listing_is_no_obstacle(birth, monkeypatch, tmp_path):
    with stepper(tmp_path) as (pid, do):
        after_each_listing(monkeypatch, do, "end()", birth)
        assert obstacles(pid) == []


def test_a_child_that_shared_memory_and_has_ended_is_no_obstacle(monkeypatch, tmp_path):
    with stepper(tmp_path) as (pid, do):
        do("memory = mmap.mmap(-1, 4096)")
        around(monkeypatch, findings, "find_sharers", lambda: do("child()"), lambda: do("end()"))
        assert obstacles(pid) == []


def test_a_lock_that_a_new_child_keeps_open_is_not_held_by_a_mapping_alone(monkeypatch, tmp_path):
    with stepper(tmp_path) as (pid, do):
        do("f = open('locked', 'w+'); fcntl.flock(f, fcntl.LOCK_EX); f.truncate(9)")
        do("ctypes.CDLL(None).mmap(None, 9, 1, 1, f.fileno(), 0)")
        after_each_listing(monkeypatch, do, "0", "child(); f.close()")
        assert "mapped_lock" not in findings._Examination(pid).run().holds


def test_a_child_that_waited_for_a_lock_and_has_ended_is_no_outsider(monkeypatch, tmp_path):
    with stepper(tmp_path) as (pid, do):
        do("f = open('locked', 'w'); fcntl.flock(f, fcntl.LOCK_EX)")
        do("children.append(os.fork() or fcntl.flock(open('locked'), fcntl.LOCK_EX))")
        about = (tmp_path / "locked").stat()
        locked = {procfs.lock_name(about.st_dev, about.st_ino): "locked"}
        while not any(row[1] == "->" and row[6] in locked for row in outsiders.lock_rows()):
            do("0")
        around(monkeypatch, outsiders, "lock_rows", after=lambda: do("end()"))
        assert list(outsiders.of_locks(locked, pid)) == []


def test_a_new_child_may_hold_the_other_end_of_a_named_pipe(monkeypatch, tmp_path):
    os.mkfifo(path := tmp_path / "pipe")
    with stepper(tmp_path) as (pid, do):
        do("reader = os.open('pipe', os.O_RDONLY | os.O_NONBLOCK)")
        around(monkeypatch, procfs, "pids", after=lambda: do("child(lambda: os.open('pipe', os.O_WRONLY))"))
        assert list(outsiders.of_pipes({((path.stat().st_dev, path.stat().st_ino), str(path))}, pid)) == []


@pytest.mark.parametrize("part", [False, True])
def test_a_process_that_is_to_leave_shares_no_pipe_with_its_new_child(part, monkeypatch, tmp_path):
    with stepper(tmp_path) as (pid, do):
        monkeypatch.setattr(connections, "_in_pod", lambda *_: [])
        before = survey.look_at(pid, part=part).outside
        birth = "r, w = os.pipe(); child(lambda: os.close(r)); os.close(w)"
        around(monkeypatch, survey, "read_connections", lambda: do(birth))
        assert survey.look_at(pid, part=part).outside == before


def test_it_shares_no_socket_or_semaphore_with_its_new_child(tmp_path):
    with stepper(tmp_path) as (pid, do):
        do("import multiprocessing; lock = multiprocessing.get_context('fork').Lock()")
        do("counter = os.eventfd(0); a, b = socket.socketpair(); child(a.close); b.close()")
        shared_objects.add_shared_objects(found := Findings(pid), [pid], tree(pid))
        assert (found.holds, relayed_sockets.find((pid,), tree(pid))) == ({}, ())
        assert not workers.shares_semaphores((pid,))


def test_an_outsider_is_no_member(tmp_path):
    with stepper(tmp_path) as (pid, _), stepper(tmp_path) as (other, _):
        assert [one for one in (0, 1, os.getpid(), other, pid) if one in Members(pid)] == [pid]
