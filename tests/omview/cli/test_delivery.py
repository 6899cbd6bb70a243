"""Output that comes again, in pieces of any size: a file is cut back, and a pipe gets each byte once."""

from __future__ import annotations

import os
import random

import pytest

from omview.terminal.delivery import Deliveries
from omview.terminal.repeats import Repeats


@pytest.mark.parametrize("mode", ["wb", "ab"])
def test_a_file_holds_each_of_two_streams_as_it_was_written_last(tmp_path, mode):
    for seed in range(50):
        chance, deliveries, path = random.Random(seed), Deliveries(), tmp_path / str(seed)
        letters, streams = {"out": b"abc", "err": b"XYZ"}, {"out": b"", "err": b""}
        with open(path, mode, 0) as file:
            file.write(b"--")
            ways = {name: deliveries.open(name, file.fileno()) for name in streams}
            for name in chance.choices(list(streams), k=40):
                if chance.random() < 0.2:
                    streams[name] = streams[name][: chance.randint(0, len(streams[name]))]
                    ways[name].rewind(len(streams[name]))
                else:
                    data = bytes(chance.choices(letters[name], k=chance.randint(1, 9)))
                    ways[name].write(len(streams[name]), data)
                    streams[name] += data
        assert path.read_bytes().translate(None, letters["err"]) == b"--" + streams["out"]
        assert path.read_bytes().translate(None, letters["out"]) == b"--" + streams["err"]
        assert not any(way.differs for way in ways.values())


def test_a_file_that_another_program_appends_to_is_not_cut(tmp_path):
    with open(tmp_path / "log", "ab", 0) as ours, open(tmp_path / "log", "ab", 0) as theirs:
        delivery = Deliveries().open("out", ours.fileno())
        delivery.write(0, b"one ")
        theirs.write(b"foreign ")
        delivery.write(4, b"two ")
        delivery.rewind(0)
        delivery.write(0, b"one two three")
    assert (tmp_path / "log").read_bytes() == b"one foreign two three"
    assert not delivery.differs


def test_the_same_bytes_reach_a_reader_once_however_often_they_come():
    for seed in range(200):
        chance, repeats, got, at, starts = random.Random(seed), Repeats(), b"", 0, [0]
        stream = chance.randbytes(200)
        while at < len(stream):
            if chance.random() < 0.15:
                del starts[chance.randrange(len(starts)) + 1 :]
                repeats.rewind(at := starts[-1])
            piece = stream[at : at + chance.randint(1, 30)]
            got += repeats.take(at, piece)
            starts.append(at := at + len(piece))
        assert (got + repeats.finish(), repeats.differs) == (stream, False)


@pytest.mark.parametrize(("again", "passed"), [(b"two thrEe four", b"thrEe four"), (b"two th", b"th"), (b"", b"")])
def test_other_bytes_or_fewer_are_noticed_and_none_is_lost(again, passed):
    repeats = Repeats()
    for offset, piece in ((0, b"one "), (4, b"two "), (8, b"three")):
        repeats.take(offset, piece)
    repeats.rewind(4)
    assert repeats.take(4, again) + repeats.finish() == passed
    assert repeats.differs


def test_what_cannot_be_compared_counts_as_different():
    late = Repeats()
    late.take(100, b"late")
    late.rewind(50)
    from_the_log = Repeats()
    from_the_log.catch_up()
    from_the_log.take(0, b"before and after a checkpoint")
    from_the_log.rewind(7)
    assert late.differs
    assert from_the_log.differs


def test_a_terminal_shows_the_output_again():
    master, terminal = os.openpty()
    delivery = Deliveries().open("tty", terminal)
    delivery.write(0, b"a")
    delivery.rewind(0)
    delivery.write(0, b"b")
    assert os.read(master, 1) + os.read(master, 1) == b"ab"
    assert not delivery.differs
    os.close(master)
    os.close(terminal)


@pytest.mark.parametrize(("found", "differs"), [(b"one two ", False), (b"", False), (b"one TWO ", True), (b"o", True)])
def test_a_file_that_an_earlier_terminal_wrote_is_continued(tmp_path, found, differs):
    (path := tmp_path / "out").write_bytes(found)
    with open(path, "ab", 0) as file:
        delivery = Deliveries().open("out", file.fileno())
        delivery.catch_up(shown=8)
        delivery.write(4, b"two three")
    assert path.read_bytes() == (found + b"two three" if differs or not found else b"one two three")
    assert delivery.differs == differs
