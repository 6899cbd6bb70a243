"""The slow link of `make bench-files`: when packets arrive, and what counts as a round trip."""

import struct

from omcore.config import DEFAULT_PORT
from tools.bench.delay import Link

HOME, GUEST = 0, 1


def packet(data=b"x", port=5000):
    ip = b"\x45" + bytes(8) + b"\x06" + bytes(10)
    tcp = struct.pack("!HH8xB7x", 40000, port, 5 << 4)
    return bytes(22) + b"\x08\x00" + ip + tcp + data


def exchange(link, now, *packets):
    """The guest sends these at once, and home answers each as it arrives."""
    for one in packets:
        link.take(GUEST, one, now)
    for _, one in link.due(now + 1):
        link.take(HOME, one, now + 1)
    assert list(link.due(now + 2)) == [(GUEST, one) for one in packets]


def test_a_packet_arrives_after_half_a_round_trip():
    link = Link(2)
    link.take(GUEST, packet(), 10)
    assert (link.deadline, list(link.due(10.9))) == (11, [])
    assert list(link.due(11)) == [(HOME, packet())]
    assert link.deadline is None


def test_requests_in_series_count_each_and_requests_together_once():
    link = Link(2)
    for now in (0, 2, 4):
        exchange(link, now, packet())
    assert link.trips == 3
    exchange(link, 6, *[packet()] * 10)
    assert (link.trips, link.data_bytes) == (4, 26)


def test_acknowledgements_and_gossip_are_passed_on_but_not_counted():
    link = Link(2)
    exchange(link, 0, packet(b""), packet(port=DEFAULT_PORT), bytes(52))
    assert (link.trips, link.data_bytes) == (0, 0)
