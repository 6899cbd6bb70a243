"""The rounds of copying ahead, with a pod whose answers are given, and their forecast."""

import socket

import pytest

from omcore.shim.ahead import protocol
from omcore.transfer import preallocation, rounds
from omcore.transfer.ahead import Ahead
from omcore.transfer.frames import DATA, PATCH, PLACE, STORED

MIB = 1 << 20
ROUND = {"runs": protocol.pack_runs([(7, 2, 4, 0)]), "pids": [7]}


def copy_ahead(stream, *answers, most_bytes=100):
    """Return the size of the store, and why the rounds were given up."""
    ours, pod = map(stream.enter_context, socket.socketpair())
    job = stream.file("memory", b"..page..")
    for answer in answers:
        protocol.tell(pod.fileno(), answer, [job] * len(answer.get("pids", ())))
    pod.shutdown(socket.SHUT_WR)
    reports = []
    ahead = Ahead(
        ours, stream.source, stream.outgoing.send, preallocation.Ballast(), lambda _, **said: reports.append(said)
    )
    size = ahead.run(stream.directory, within_s=60, left_s=1, most_bytes=most_bytes)
    return size, reports[-1]["figures"][-1]


def test_the_rounds_end_when_nothing_is_left(stream):
    assert copy_ahead(stream, ROUND, {"left": 0, "all": 4}) == (4, "")
    assert stream.images()[protocol.STORE] == b"page"
    assert stream.arrived() == [(PATCH, PLACE.pack(0, 4)), (DATA, b"page"), (STORED, (4).to_bytes(8, "big"))]


@pytest.mark.parametrize(
    ("answers", "most_bytes", "why"),
    [
        ([{"no": "it has too many processes"}], 100, "it has too many processes"),
        ([], 100, "its pod does not answer"),
        ([ROUND], 3, "its memory grows or moves too fast"),
        ([ROUND, {"left": 2, "all": 4}], 100, "it writes to its memory faster than that can be sent"),
        ([ROUND, {"left": 0, "all": 0}], 100, "it has no large private memory"),
    ],
)
def test_rounds_that_are_given_up_leave_no_store(stream, answers, most_bytes, why):
    assert copy_ahead(stream, *answers, most_bytes=most_bytes) == (0, why)
    assert protocol.STORE not in stream.images()


@pytest.mark.parametrize(
    ("hot", "writes_per_s", "forecast"),
    [(0, 0, (1024 * MIB, 0)), (0, 128 * MIB, (1168 * MIB, 2 * MIB)), (512 * MIB, 0, None), (0, 512 * MIB, None)],
)
def test_the_forecast_follows_how_fast_the_job_writes(hot, writes_per_s, forecast):
    assert rounds.foresee(1024 * MIB, hot, writes_per_s, sends_per_s=1024 * MIB) == forecast


@pytest.mark.parametrize(
    ("free", "seconds", "anyway", "taken"),
    [(0, 60, False, True), (16 * MIB, 60, False, False), (16 * MIB, 60, True, True), (0, 0, False, False)],
)
def test_ballast_is_taken_only_if_it_helps_and_there_is_time(monkeypatch, free, seconds, anyway, taken):
    monkeypatch.setattr(preallocation, "readily_free_bytes", lambda: free)
    ballast = preallocation.Ballast()
    ballast.take(8 * MIB, seconds, anyway)
    assert bool(ballast._blocks) is taken
    ballast.drop()


def test_no_room_is_allocated_for_small_images(stream):
    room = preallocation.Room(stream.directory, preallocation.SMALL - 1)
    room.close()
    assert room.used
