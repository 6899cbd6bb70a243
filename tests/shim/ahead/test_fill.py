"""Pages that came ahead or in a stream are checked, divided between CRIU and the shim, and put in place."""

import ctypes
import os

import pytest

from omcore.capture import criu_images
from omcore.capture.criu_fields import MappingEntry
from omcore.capture.failures import Refused
from omcore.capture.kinds.memory import page_images
from omcore.host.linux.written_pages import PAGE
from omcore.shim.ahead import fill, protocol, streamed, threads
from tests.shim.kit import raising, write_image

CONTENT = b"a" * PAGE + b"b" * PAGE


@pytest.fixture
def store(image_dir, stack):
    criu_images.write(image_dir, protocol.STORE, CONTENT)
    stack.callback((store := fill.PageStore()).close)
    return lambda *runs: store.fill(image_dir, protocol.pack_runs(runs), {os.getpid(): []})


def test_pages_are_written_to_their_addresses(store):
    memory = ctypes.create_string_buffer(2 * PAGE)
    at, pid = ctypes.addressof(memory), os.getpid()
    store((pid, at, PAGE, PAGE), (pid, at + PAGE, PAGE, 0))
    assert memory.raw == CONTENT[::-1]


@pytest.mark.parametrize(
    ("is_ours", "address", "offset", "times"),
    [(False, PAGE, 0, 1), (True, 1 << 63, 0, 1), (True, PAGE, 2 * PAGE, 1), (True, PAGE, 0, 3)],
    ids=["another process", "the kernel's address", "beyond the store", "more than the store"],
)
def test_pages_that_do_not_fit_the_job_are_refused(store, is_ours, address, offset, times):
    with pytest.raises(ValueError, match="do not fit the job"):
        store(*[(os.getpid() if is_ours else 5_000_000, address, PAGE, offset)] * times)


def test_a_page_that_cannot_be_written_fails_the_restore(store):
    with pytest.raises(OSError, match="does not take its memory at 0x0"):
        store((os.getpid(), 0, PAGE, 0))


@pytest.mark.parametrize("data", [bytes(31), "x" * 32, None])
def test_a_damaged_list_of_pages_is_refused(data):
    with pytest.raises(ValueError, match="is damaged"):
        protocol.unpack_runs(data)


def test_an_error_in_a_thread_is_raised_after_all_have_ended():
    done = []
    with pytest.raises(KeyError):
        threads.run_all([raising(KeyError()), lambda: done.append(True)])
    assert done


@pytest.fixture
def divide(image_dir, stack):
    """Process 7 has a plain page and a read-only one."""
    stack.callback(os.close, memory := os.memfd_create("pages"))
    os.write(memory, CONTENT)
    common = {"status": MappingEntry.PRIVATE_WITHOUT_FILE, "flags": 0}
    mappings = [
        MappingEntry(start=PAGE, end=2 * PAGE, protection=3, **common),
        MappingEntry(start=2 * PAGE, end=3 * PAGE, protection=1, **common),
    ]
    write_image(image_dir, "mm-7.img", [(14, one.encode()) for one in mappings])

    def run(runs, free_bytes=1 << 20):
        page_images.write_map(image_dir, "pagemap-7.img", 1, runs)
        return protocol.unpack_runs(streamed.divide(image_dir, memory, {"pages-1.img": 2 * PAGE}, b"", free_bytes))

    return run


def test_criu_gets_only_the_pages_that_it_must_restore(divide, image_dir):
    assert divide([(PAGE, 2 * PAGE)]) == [(7, PAGE, PAGE, 0)]
    assert criu_images.read(image_dir, "pages-1.img") == b"b" * PAGE
    assert page_images.read_map(image_dir, "pagemap-7.img") == (1, [(2 * PAGE, PAGE)])


@pytest.mark.parametrize("runs", [[(PAGE, PAGE)], [(2 * PAGE, PAGE), (PAGE, PAGE)]])
def test_a_map_that_does_not_fit_its_pages_is_refused(divide, runs):
    with pytest.raises(ValueError, match="does not fit its pages"):
        divide(runs)


def test_crius_share_must_fit_into_the_free_memory(divide):
    with pytest.raises(Refused, match="too little memory"):
        divide([(PAGE, 2 * PAGE)], free_bytes=PAGE - 1)
