"""Named pipes that lack one end, directories that are being listed, and counters."""

import ctypes
import fcntl
import os

import pytest
from msgspec.structs import astuple

from omcore.capture.kinds.descriptors import eventfds, listings, named_pipes, unread_pipes
from omcore.capture.kinds.descriptors.listings import Listing
from omcore.capture.kinds.descriptors.named_pipes import PipeEnd
from omcore.capture.kinds.descriptors.unread_pipes import UnreadPipe
from omcore.common.libc import libc
from tests.support.capturekit import PAGE, encoded, regular

FIFO = {1: 3, 2: 7, 17: {1: 7, 3: 8}}


def test_only_a_reader_that_awaits_its_first_writer_is_noted(images, children, fifo, keep):
    images.put("files.img", FIFO)
    reader = fifo(os.O_RDONLY)
    pid = children.holding(reader).pid
    assert named_pipes.look(images.fd, [pid]) == [PipeEnd(pid, reader, 0, fcntl.fcntl(reader, fcntl.F_GETPIPE_SZ))]
    keep.close(fifo(os.O_WRONLY))
    assert named_pipes.look(images.fd, [pid]) == []


@pytest.mark.usefixtures("unborrowable")
def test_a_reader_that_cannot_be_borrowed_is_left_to_criu(images, children, fifo):
    images.put("files.img", FIFO)
    assert named_pipes.look(images.fd, [children.holding(fifo(os.O_RDONLY)).pid]) == []


def test_a_waiting_reader_is_opened_like_a_regular_file(images):
    images.put("files.img", FIFO, regular(8, "/tmp/fifo"))
    images.put("ids-2.img", {2: 4})
    images.put("fdinfo-4.img", {1: 7, 3: 3, 4: 5})
    named_pipes.prepare(images.fd, [PipeEnd(2, 5, 1, PAGE)])
    assert images.get("files.img") == encoded(regular(8, "/tmp/fifo", os.O_NONBLOCK, position=2**64 - 1))
    assert images.get("fdinfo-4.img") == encoded({1: 8, 3: 1, 4: 5})


def test_a_pipe_gets_its_size_and_mode_and_its_proxy_is_left_alone(fifo, keep):
    reader, proxy = fifo(os.O_RDONLY), keep(os.open(os.devnull, os.O_RDONLY | os.O_NONBLOCK))
    named_pipes.give([PipeEnd(os.getpid(), fd, 1, PAGE) for fd in (reader, proxy)])
    assert fcntl.fcntl(reader, fcntl.F_GETPIPE_SZ) == PAGE
    assert (os.get_blocking(reader), os.get_blocking(proxy)) == (True, False)


@pytest.fixture
def writer(fifo, keep):
    """Returns the writer of a named pipe whose reader has gone."""

    def filled(content=b""):
        reader, writer = fifo(os.O_RDONLY), fifo(os.O_WRONLY)
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 2 * PAGE)
        os.write(writer, content)
        keep.close(reader)
        return writer

    return filled


def test_the_bytes_of_a_named_pipe_without_a_reader_are_saved_once_and_stay(writer, children, fifo, keep):
    named, (gone, plain) = writer(b"abc"), keep(os.pipe())
    keep.close(gone)
    first, second = children.holding(named, plain), children.holding(named)
    assert unread_pipes.look([first.pid, second.pid]) == [UnreadPipe(first.pid, named, 2 * PAGE, b"abc")]
    assert os.read(fifo(os.O_RDONLY), 9) == b"abc"


def test_packets_in_a_named_pipe_are_refused(children, fifo, keep):
    reader, named = fifo(os.O_RDONLY), fifo(os.O_WRONLY)
    fcntl.fcntl(named, fcntl.F_SETFL, os.O_DIRECT)
    for packet in (b"a", b"b"):
        os.write(named, packet)
    keep.close(reader)
    with pytest.raises(ValueError, match="separate packets"):
        unread_pipes.look([children.holding(named).pid])


@pytest.mark.parametrize(("there", "after"), [(b"", b"saved"), (b"own", b"own")])
def test_only_an_empty_pipe_is_refilled(writer, fifo, there, after):
    unread_pipes.give([UnreadPipe(os.getpid(), writer(there), PAGE, b"saved")])
    assert os.read(fifo(os.O_RDONLY), 99) == after


def test_bytes_that_do_not_fit_into_their_pipe_are_refused(writer):
    with pytest.raises(ValueError, match="does not fit"):
        unread_pipes.give([UnreadPipe(os.getpid(), writer(), PAGE, bytes(2 * PAGE))])


@pytest.fixture
def directory(tmp_path, keep):
    for name in "abcdefgh":
        (tmp_path / name).touch()
    return keep(os.open(tmp_path, os.O_RDONLY))


def begun(children, directory):
    assert libc.getdents64(directory, ctypes.create_string_buffer(100), 100) > 0
    (row,) = listings.look([children.holding(directory).pid])
    return astuple(row)


def test_a_directory_that_is_only_open_is_no_listing(children, directory):
    assert listings.look([children.holding(directory).pid]) == []


def test_a_listing_goes_on_in_the_same_directory_or_with_the_same_names(children, directory):
    pid, fd, which, names = begun(children, directory)
    listings.go_on([Listing(pid, fd, which, names + 1), Listing(pid, fd, which + 1, names)])
    assert listings.under_way(pid, fd)
    with pytest.raises(listings.ListingMismatch, match="in the middle of listing"):
        listings.go_on([Listing(pid, fd, which + 1, names + 1)])


def test_a_listing_that_had_ended_is_at_the_end_of_the_copy(children, directory):
    pid, fd, which, _ = begun(children, directory)
    listings.go_on([Listing(pid, fd, which + 1, 0)])
    assert not listings.under_way(pid, fd)


def test_an_eventfd_is_refused_only_as_a_semaphore(children, keep):
    eventfds.refuse_semaphores([children.holding(keep(os.eventfd(3))).pid])
    with pytest.raises(ValueError, match="as a semaphore"):
        eventfds.refuse_semaphores([children.holding(keep(os.eventfd(3, os.EFD_SEMAPHORE))).pid])
