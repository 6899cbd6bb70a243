"""What becomes of a worker's trapped calls.  The test is the worker's server."""

import fcntl
import os
import select
import socket
from types import SimpleNamespace

import pytest

from omcore.forwarding import errands, fuse_files, network_files
from omcore.forwarding.worker_state import Trapped
from omcore.host.linux import ptrace, seccomp
from omcore.host.linux.call_numbers import X86_64
from omcore.protocol import frames
from omcore.shim.trapped import call_filter, network_paths, worker_calls
from omcore.shim.trapped.caller import IS_POSTPONED, RUNS, RUNS_TO_ITS_END, WAITS
from omcore.shim.trapped.debugged import Debugged
from tests.shim.kit import ON_X86, UNFILTERED, hold
from tests.shim.trapped.kit import Trap, opened

pytestmark = ON_X86


class Worker:
    def __init__(self, trap, relay, stack, has_network):
        self.trap, self.changed = trap, {}
        self._server, shim = map(stack.enter_context, socket.socketpair(type=socket.SOCK_SEQPACKET))
        self._server.setblocking(False)
        self.forwarder = SimpleNamespace(
            errands=shim.fileno(),
            flags=bytearray(8) if has_network else None,
            places=SimpleNamespace(lender=""),
            note=lambda _: None,
        )
        saved = Trapped(group=0, outputs=[], locks=False)
        self.calls = worker_calls.TrappedCalls(saved, trap.pid, relay, self.forwarder, self.changed)
        stack.callback(self.calls.close)

    def enters(self, *call):
        self.caller = self.trap.at(*call)
        return self.calls.enters(self.trap.pid, holding=False)

    def leaves(self, result):
        self.trap.set(result=result)
        self.calls.leaves(self.trap.pid)

    def asked(self):
        return frames.unpack(self._server.recv(1 << 16))

    def answer(self, *message):
        errands.send(self._server.fileno(), *message)
        return self.calls.serve()


@pytest.fixture
def start(space, relay, stack, places, clock):
    clock.give_to(worker_calls, network_paths)
    return lambda has_network=False, fds=(): Worker(Trap(space, cwd=places, pass_fds=fds), relay, stack, has_network)


def test_a_process_that_cannot_have_the_filter_is_refused(start, monkeypatch):
    worker = start()
    monkeypatch.setattr(call_filter, "fits", lambda _: False)
    with pytest.raises(ptrace.SeizeError, match="cannot be given a seccomp filter"):
        worker.calls.install([worker.trap.pid])


@pytest.mark.parametrize("call", [("stat", "net/file"), ("kill", 1, 0), ("flock", 0, fcntl.LOCK_EX)])
def test_a_call_that_needs_nothing_just_runs(start, call):
    worker = start()
    assert worker.enters(*call) == RUNS
    assert worker.trap.answer is None


def test_the_deputy_is_asked_for_the_parent_but_not_all_the_time(start, clock):
    worker = start()
    assert worker.enters("getppid") == WAITS
    kind, serial, asked = worker.asked()
    assert (kind, asked) == (errands.CALLS, [["getppid"]])
    assert worker.answer(errands.CALLS, serial, 77) == [(worker.trap.pid, RUNS)]
    assert worker.trap.answer == 77
    assert (worker.enters("getppid"), worker.trap.answer) == (RUNS, 77)
    clock.sleep(1)
    assert worker.enters("getppid") == WAITS


def test_a_call_for_the_jobs_node_waits_until_the_worker_is_there(start, places):
    worker = start()
    assert worker.enters("open", "net/file", os.O_APPEND) == IS_POSTPONED
    assert worker.trap.is_postponed
    worker.forwarder.places.lender = "job"
    assert worker.enters("open", "net/file", os.O_APPEND) == RUNS


def test_the_lock_of_a_served_directory_goes_to_the_server(start, stack, places, monkeypatch):
    monkeypatch.setattr(worker_calls, "SERVED", str(places))
    worker = start(fds=[fd := opened(stack, places / "live", os.O_RDONLY)])
    assert worker.enters("flock", fd, fcntl.LOCK_EX) == RUNS_TO_ITS_END
    assert worker.trap.get("asked") == X86_64["ioctl"]
    assert worker.trap.get("second") == fuse_files.LOCK_DIRECTORY | fcntl.LOCK_EX
    worker.leaves(0)
    assert worker.trap.get("second") == fcntl.LOCK_EX


def test_a_network_file_is_fetched_again_after_each_message_from_the_job(start, places):
    worker = start(has_network=True)
    for _ in range(2):
        assert worker.enters("stat", "net/file") == WAITS
        kind, serial, paths = worker.asked()
        assert (kind, paths) == (errands.FETCH, [os.fsencode(places / "net/file")])
        assert worker.answer(errands.CALLS, serial, 0) == [(worker.trap.pid, RUNS)]
        assert worker.trap.answer is None
        assert worker.enters("stat", "net/file") == RUNS
        worker.forwarder.flags[network_files.HEARD] = 1


def test_on_its_jobs_node_a_worker_fetches_nothing(start):
    worker = start(has_network=True)
    worker.forwarder.places.lender = "job"
    assert worker.enters("stat", "net/file") == RUNS


@pytest.mark.parametrize(("result", "is_noted"), [(3, True), (-13, False)])
def test_a_change_on_the_network_is_noted_if_it_succeeds(start, places, result, is_noted):
    worker = start(has_network=True)
    assert worker.enters("creat", "net/new", 0) == RUNS_TO_ITS_END
    worker.leaves(result)
    assert list(worker.changed) == [f"{places}/net/new"] * is_noted


def test_output_waits_until_the_jobs_node_has_seen_the_changes_before_it(start, relay):
    worker, out = start(has_network=True), relay.streams["out"]
    worker.calls.network.hold_output(running=True)
    assert out.held_from is None
    worker.enters("mkdir", "net/new")
    worker.leaves(0)
    out.append(b"done")
    worker.calls.network.hold_output(running=True)
    assert (out.held_from, worker.asked()) == (0, [errands.SHARE])
    worker.answer(errands.SHARE, 0)
    assert out.held_from == 4


def test_only_a_new_debugger_of_a_traced_process_makes_the_shim_let_go(space, start):
    worker, traced, free = start(), hold(space.cat().pid), space.cat().pid
    assert worker.enters("ptrace", ptrace.SEIZE, free) == RUNS
    assert worker.enters("ptrace", ptrace.CONT, traced) == RUNS
    assert not worker.calls.debugged.gives_up(traced)
    assert worker.enters("ptrace", ptrace.SEIZE, traced) == IS_POSTPONED
    assert worker.calls.wants_stop(traced)


@UNFILTERED
def test_the_calls_of_a_debugged_process_run_without_a_tracer(space, tmp_path):
    (tmp_path / "empty").mkdir()
    no_new_privileges = "import ctypes; ctypes.CDLL(None).prctl(38, 1, 0, 0, 0)"
    process = space.python(no_new_privileges, then="os.read(0, 1); os.rmdir('empty')", cwd=tmp_path)
    with select.epoll() as ready:
        debugged = Debugged(lambda: call_filter.for_calls(seccomp.NOTIFY, {"rmdir": [[]]}), ready)
        assert debugged.prepare(hold(process.pid))
        ptrace.release(process.pid)
        process.stdin.write(b"!")
        ((listener, _),) = ready.poll(20)
        debugged.take(listener).finish()
        assert process.wait() == 0
        os.close(listener)
    assert not (tmp_path / "empty").exists()
