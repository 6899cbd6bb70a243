"""What CRIU drops of a mapping or gets wrong: access, locks, keys, unreadable pages and inheritance."""

import errno
import os

import pytest

from omcore.capture import mapping_images, pod_processes
from omcore.capture.kinds.memory import attributes, inherited, keys, unreadable
from omcore.capture.kinds.memory.calls_inside import AgentSession, Helpers
from omcore.capture.kinds.memory.carried_memory import CarriedMemory
from omcore.capture.kinds.memory.exits import Exits
from omcore.capture.tracing.agent import CallFailed
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.ptrace import SeizeError
from tests.support.capturekit import PAGE, encoded, mapping, x86_only

START, END, STATUS, ACCESS = 1, 2, 7, 10  # of vma_entry
FUTURE, ON_FAULT = 2, 4  # of mlockall()


@pytest.mark.parametrize(
    ("rights", "flags", "noted", "access"),
    [
        ("r--s", "rd mw", os.O_RDONLY, os.O_RDWR),
        ("r--s", "rd", os.O_RDWR, os.O_RDONLY),
        ("rw-p", "rd wr mw", os.O_RDWR, os.O_RDONLY),
    ],
)
def test_a_file_is_opened_for_writing_if_its_shared_mapping_may_write(images, rights, flags, noted, access):
    images.put("mm-2.img", {14: {START: 0x10000, ACCESS: noted}})
    attributes.fix_images(images.fd, 2, [mapping(rights=rights, path="/nowhere/a", flags=flags)])
    assert images.get("mm-2.img") == encoded({14: {START: 0x10000, ACCESS: access}})


def saved(images, pid, mappings):
    images.put(f"core-{pid}.img", {1: 1})
    return attributes.save(images.fd, pid, mappings, set())


@pytest.mark.parametrize(
    ("flags", "future"), [(["rd"], None), (["lo", "rd"], None), (["lo", "lo"], FUTURE), (["lo lf"], FUTURE | ON_FAULT)]
)
def test_a_process_that_cannot_be_asked_locks_its_future_memory_if_all_its_present_is_locked(images, flags, future):
    found = saved(images, os.getpid(), [mapping(flags=words) for words in flags])
    assert (found and found.process) == ((attributes.ProcessRules(0, 0, future),) if future else None)


@pytest.mark.parametrize("future", [0, FUTURE, FUTURE | ON_FAULT])
def test_a_stopped_process_is_asked_whether_it_locks_its_future_memory(images, children, future):
    pid = children.holding().stop().pid
    with AgentSession(pid) as agent:
        agent.call("mlock2", procfs.maps(pid)[0].start, PAGE, 0)
        if future:
            agent.call("mlockall", future)
    found = saved(images, pid, procfs.smaps(pid))
    assert (found and found.process) == ((attributes.ProcessRules(0, 0, future),) if future else None)


def test_a_lock_that_the_copy_cannot_get_is_logged(children, capsys):
    wrapping = attributes.Marked(2**64 - PAGE, 2 * PAGE, 3, 0, 4)
    attributes.give(
        children.holding().stop().pid, attributes.Attributes([wrapping], [], (attributes.ProcessRules(0, 0, 0),))
    )
    assert "locks of memory are missing" in capsys.readouterr().err


class Keyed(Helpers):
    """Stands for a process on a processor with protection keys."""

    def __init__(self, *allocated):
        self.allocated = set(allocated)

    def agent(self, pid):
        return self

    def call(self, name, *arguments):
        if name == "pkey_alloc":
            self.allocated.add(key := min(set(range(1, 16)) - self.allocated))
            return key
        if name == "pkey_free":
            return self.allocated.remove(*arguments)
        raise CallFailed(2, errno.ENOMEM if arguments[3] in self.allocated else errno.EINVAL)


def with_rights(images, pkru):
    images.put(f"core-{os.getpid()}.img", {2: {3: {13: {8: pkru}}}})
    return images.fd, os.getpid()


@x86_only
def test_keys_that_nothing_uses_yet_are_found_by_asking(images):
    assert keys.allocated(*with_rights(images, 0x55555554), [], Keyed(1, 3)) == 0b1010


@x86_only
def test_only_x86_has_a_register_of_rights(images, monkeypatch):
    assert keys.rights(*with_rights(images, 0x54)) == 0x54
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(["Linux", "", "", "", "aarch64"]))
    assert keys.rights(*with_rights(images, 0x54)) == 0


def test_a_copy_gets_exactly_its_keys_or_an_error():
    keys.give(copy := Keyed(), 0b1010, 0, [])
    assert copy.allocated == {1, 3}
    with pytest.raises(SeizeError, match="key 1 is taken"):
        keys.give(Keyed(1), 0b10, 0, [])


@pytest.fixture
def sealed(children):
    """A stopped process with a page that it can never read again, and the address of that."""
    if not syscalls.has_mseal():
        pytest.skip("no mseal()")
    child = children.python(
        f"page = libc.mmap(0, {PAGE}, 3, 0x22, -1, 0); ctypes.memmove(page, b'kept', 4)\n"
        f"libc.syscall({'10' if os.uname().machine == 'x86_64' else '226'}, page, {PAGE}, 0)\n"
        f"libc.syscall(462, page, {PAGE}, 0)"
    )
    page = child.ask("page")
    return child.stop(), page


def test_a_page_that_its_process_cannot_read_is_carried(sealed, images):
    child, page = sealed
    images.put(f"mm-{child.pid}.img", {14: {START: page, STATUS: 4}})
    runs = unreadable.save(images.fd, {child.pid: {page}}, {child.pid: procfs.smaps(child.pid)})
    pod_processes.poke(child.pid, page, bytes(4))
    unreadable.restore(images.fd, runs, [child.pid])
    assert pod_processes.peek(child.pid, page, 4) == b"kept"
    assert images.get(f"mm-{child.pid}.img") == encoded({14: {START: page, STATUS: 1}})


def test_such_a_page_needs_crius_calls_trapped(sealed, children):
    child, _ = sealed
    if pod_processes.filters_calls(child.pid):
        pytest.skip("the tests run under a seccomp filter")
    plain, memory = children.holding(), CarriedMemory(rootless=False)
    assert memory.lookups(plain.pid, plain.tasks, thorough=False) is None
    assert memory.lookups(child.pid, child.tasks, thorough=False) is not None


@pytest.mark.parametrize(("stored", "known", "why"), [(PAGE, False, "not the job's"), (10, True, "too short")])
def test_damaged_unreadable_pages_are_refused(images, children, stored, known, why):
    pid = children.holding().stop().pid
    start = next(one.start for one in procfs.maps(pid) if one.path == "[stack]")
    (images.path / "unreadable-pages.img").write_bytes(bytes(stored))
    with pytest.raises(ValueError, match=why):
        unreadable.restore(images.fd, [unreadable.UnreadableRun(pid, start, PAGE)], [pid] if known else [])


def test_attributes_for_a_process_outside_the_job_are_refused(images, children):
    own = {str(children.holding().stop().pid): {"mappings": [], "process": [[0, 0, 0]], "names": []}}
    entries = {"memory": own, "robust_lists": [], "system_v": [[], []], "unreadable": []}
    with pytest.raises(ValueError, match="not the job's"):
        CarriedMemory(rootless=False).give(images.fd, entries, [])


@pytest.mark.parametrize(("size", "marked"), [(16 << 20, True), (1 << 20, False)])
def test_a_common_mapping_of_large_processes_is_marked_once(images, size, marked):
    start = 1 << 30
    for pid in (2, 3):
        images.put(f"mm-{pid}.img", {14: {START: start, END: 2 * start, STATUS: 0x201}})
        with open(images.path / f"pages-{pid}.img", "wb") as pages:
            pages.truncate(size)
    for _ in range(2):
        inherited.mark(images.fd)
    assert [one.start for one in mapping_images.read(images.fd, 3)] == [start - PAGE] * marked + [start]


def test_a_copy_is_restored_without_what_its_exit_would_write(images):
    images.put("core-2.img", {1: 1, 2: {1: 0x7000, 2: b"registers"}, 5: {1: 0x8000, 2: 24}})
    Exits().disarm_images(images.fd, {"pids": [2], "robust_lists": [[2, 0x8000, 0, 0]], "exit_words": [[2, 0x7000]]})
    assert images.get("core-2.img") == encoded({1: 1, 2: {1: 0, 2: b"registers"}, 5: {1: 0x8000, 2: 0}})


@pytest.mark.parametrize("thread", [1, 3])
def test_an_exit_word_of_the_shim_or_of_a_stranger_is_refused(images, thread):
    with pytest.raises(ValueError, match="not the job's"):
        Exits().disarm_images(images.fd, {"pids": [1, 2], "robust_lists": [], "exit_words": [[thread, 0x7000]]})
