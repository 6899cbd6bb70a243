"""The pipes for a job's descriptors above 2."""

import contextlib
import os

import pytest

from omcore.capture.saved_streams import SavedChannel
from omcore.protocol import pieces, records
from omcore.shim.inherited import channels as module


@pytest.fixture
def channels(clock):
    clock.give_to(module)
    with contextlib.closing(module.Channels(lambda _: None)) as channels:
        yield channels


def due(channels, ended=False):
    sent = []
    channels.look(ended, killed=False, send=sent.append)
    return list(map(pieces.unpack, sent))


def test_output_is_repeated_until_it_is_acknowledged(channels, clock):
    out = channels.add(5, "out")
    assert due(channels) == []
    os.write(out.job_end, b"text")
    channels.serve(out.fd)
    for _ in range(2):
        assert due(channels) == [(5, 0, pieces.MORE, b"text")]
        assert due(channels) == []
        clock.sleep(5)
    channels.answered(pieces.pack(5, 4), ended=False)
    assert due(channels) == []


def test_input_counts_only_once_the_job_has_read_it(channels):
    entry = channels.add(5, "in")
    channels.answered(pieces.pack(5, 0, pieces.MORE, b"abcdef"), ended=False)
    os.read(entry.job_end, 2)
    assert channels.look(ended=False, killed=False, send=None) is not None
    assert due(channels, ended=True) == [(5, 2, pieces.END, b"")]
    os.read(entry.job_end, 4)
    assert channels.look(ended=False, killed=False, send=None) is None
    assert entry.offset == 6


def test_a_descriptor_that_cannot_go_back_fails_the_job(channels):
    channels.add(5, "out")
    channels.answered(pieces.pack(5, 100), ended=False)
    assert channels.failed
    assert due(channels) == [(5, 0, pieces.LOST, b"")]


@pytest.mark.parametrize("numbers", [[2], [1 << 31], [5, 5], range(3, 4 + pieces.MOST_DESCRIPTORS)])
def test_impossible_descriptors_in_an_image_are_refused(channels, numbers):
    with pytest.raises(ValueError, match="one too many"):
        channels.load([SavedChannel(number, "out", 1, 0, 0, b"") for number in numbers])


@pytest.mark.parametrize("offset", [-1, 1 << 63, "7", True])
def test_damaged_counters_in_an_image_are_refused(offset):
    with pytest.raises(ValueError, match="Expected `int`"):
        records.convert([5, "out", 1, offset, 0, b""], SavedChannel)
