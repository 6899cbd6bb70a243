"""The calls that a worker's server sends to its deputy: their slots, their turns, and who else sends some."""

import errno
import mmap
import os
import select
import socket
from types import SimpleNamespace

import pytest

from omcore.forwarding import call_connection, errands, network_files, relays, sockets
from omcore.forwarding.call_connection import OUT, DeputyCall
from omcore.forwarding.network_files import CHANGED, HEARD, NOTED, READ, NetworkFiles
from omcore.forwarding.relays import Relays
from omcore.forwarding.worker_state import LeavingSocket, SavedSocket, Settled
from tests.forwarding.bench import Bench, Deputy


@pytest.fixture
def bench(tmp_path):
    with Bench(tmp_path) as made:
        yield made


@pytest.fixture
def deputy(bench):
    return Deputy(bench)


def ask(deputy, call):
    """Return the list to which the answer is added."""
    answers = []
    deputy.line.ask(call, lambda *answer: answers.append(answer))
    return answers


def test_numbers_are_passed_as_they_are_and_bytes_by_their_place(deputy):
    ask(deputy, DeputyCall("renameat", -100, b"old", 5, b"new"))
    (call,) = deputy.calls()
    assert (call.arguments, call.data) == ([-100, 0, 5, 4, 0, 0], b"old\0new\0")


def test_a_call_that_does_not_fit_the_deputys_buffer_fails_here():
    with pytest.raises(OSError, match="too long"):
        DeputyCall("write", 3, bytes(136 << 10))


def test_an_answer_is_delivered_when_it_is_whole_and_only_once(deputy):
    answers = ask(deputy, DeputyCall("read", 3, OUT, 4))
    whole = deputy.calls()[0].answer(4, b"data")
    for piece, expected in [(whole[:-1], []), (whole[-1:] + whole, [(4, b"data")])]:
        deputy.sock.sendall(piece)
        deputy.line.receive()
        assert answers == expected


def test_a_call_without_an_answer_is_not_sent_while_the_server_is_paused(deputy):
    deputy.line.paused = True
    assert (deputy.line.tell(DeputyCall("usage", b"1")), deputy.calls()) == (False, [])
    deputy.line.paused = False
    assert deputy.line.tell(DeputyCall("usage", b"2"))
    assert ([call.data for call in deputy.calls()], deputy.line.idle) == ([b"2\0"], True)


def test_calls_that_wait_take_turns_without_their_callers_noticing(bench, deputy):
    bench.set_clock(call_connection)
    answers = [ask(deputy, DeputyCall("read", fd, OUT, 1, blocks=True)) for fd in range(209)]
    for resting, resumed in [(0, 208), (1, 0)]:
        (interruption,) = [call for call in deputy.calls() if call.cancels]
        assert interruption.arguments[0] == resting
        deputy.answer(interruption, -errno.EINTR)
        assert [call.arguments[0] for call in deputy.calls()] == [resumed]
        deputy.line.take_turns()
    assert deputy.calls() == []
    bench.now += 1
    deputy.line.take_turns()
    assert [call.cancels for call in deputy.calls()] == [True]
    assert not any(answers)


@pytest.mark.parametrize("results", [[0, 0, 7], [0, -errno.EBADF]])
def test_the_shim_gets_the_last_result_of_its_calls_or_the_first_error(bench, deputy, results):
    theirs, shim = bench.pair()
    server = errands.Errands(theirs.fileno(), deputy.line, None, None, None)
    errands.send(shim.fileno(), errands.CALLS, 5, [["close", fd] for fd in range(3)])
    server.serve()
    for result in results:
        deputy.answer(*deputy.calls(), result)
    assert deputy.calls() == []
    server.flush()
    assert errands.receive(shim.fileno()) == [errands.CALLS, 5, results[-1]]


def noting(bench, deputy, kind, path):
    """Give the connection network files, of which the tracer has noted this one; return their flags."""
    theirs, tracer = bench.pair(socket.SOCK_STREAM)
    flags = bench.enter_context(mmap.mmap(-1, 2))
    bench.patch(network_files, "CurrentMounts", lambda: SimpleNamespace(now=lambda: SimpleNamespace(kind_at=bool)))
    deputy.line.network = NetworkFiles(theirs.fileno(), flags, deputy.line)
    tracer.sendall(kind + os.fsencode(path) + b"\0")
    flags[NOTED] = 1
    return flags


def test_the_job_looks_at_a_changed_file_before_the_workers_next_message(bench, deputy):
    flags = noting(bench, deputy, CHANGED, "/nfs/result")
    ask(deputy, DeputyCall("write", 3, b"done", 4))
    *looks, message = deputy.calls()
    assert [call.data for call in (*looks, message)] == [b"/nfs\0", b"/nfs/result\0", b"done\0"]
    for look in looks:
        deputy.answer(look)
    assert (deputy.line.network.shared, flags[HEARD]) == (True, 0)
    deputy.answer(message, 4)
    assert flags[HEARD] == 1


def test_changes_stay_noted_while_the_server_is_paused(bench, deputy):
    noting(bench, deputy, CHANGED, "/nfs/result")
    deputy.line.paused = True
    deputy.line.network.share()
    assert deputy.line.idle
    deputy.line.paused = False
    deputy.line.network.share()
    assert len(deputy.calls()) == 2


@pytest.mark.parametrize(("name", "result", "held"), [("read", 1, True), ("read", -4, False), ("write", 1, False)])
def test_only_a_message_waits_until_the_files_open_for_reading_are_fresh(bench, deputy, name, result, held):
    with open(path := bench.path / "input", "w+b") as file:
        bench.child(file)
    noting(bench, deputy, READ, path)
    answers = ask(deputy, DeputyCall(name, 3, OUT, 1))
    deputy.answer(*deputy.calls(), result)
    assert bool(answers) is not held
    for look in deputy.calls():
        deputy.answer(look)
    assert answers == [(result, b"")]


def relay(bench, deputy, incoming=b""):
    """Return the relays, the worker's socket, and a function that relays what is there."""
    theirs, worker = bench.pair(socket.SOCK_STREAM)
    made = Relays(deputy.line, [SavedSocket(os.getpid(), worker.fileno(), 9, incoming, b"")])
    made.add(fd := theirs.detach())
    bench.callback(made._all[0].sock.close)
    return made, worker, lambda: made.advance({fd: select.POLLIN})


def test_a_connection_stays_closed_once_the_job_has_stopped_reading(bench, deputy):
    made, worker, advance = relay(bench, deputy)
    worker.sendall(b"in vain")
    advance()
    (write,) = [call for call in deputy.calls() if call.is_a("write")]
    deputy.answer(write, -errno.EPIPE)
    advance()
    assert (made.delivered(), deputy.calls()) == (True, [])


def test_data_in_transit_goes_along_with_the_worker_unless_it_is_too_much(bench, deputy):
    made, worker, _ = relay(bench, deputy, b"unread")
    assert made.saved() == Settled(sockets=[LeavingSocket(os.fstat(worker.fileno()).st_ino, 9, b"unread")])
    bench.patch(relays, "_MOST_CARRIED", 5)
    assert "too much unread data" in made.saved().unmovable


def test_a_half_closed_connection_cannot_move(bench, deputy):
    made, worker, advance = relay(bench, deputy)
    worker.shutdown(socket.SHUT_WR)
    advance()
    assert made.saved() == Settled(unmovable=sockets.CLOSING)
