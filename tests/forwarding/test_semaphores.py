"""Which semaphores can be forwarded, and at which moment."""

import os
import struct

import pytest

from omcore.capture import elf, pod_processes
from omcore.forwarding import semaphore_files, semaphores
from omcore.forwarding.memory import regions
from omcore.forwarding.semaphore_files import SemaphoreFiles
from omcore.forwarding.worker_state import FarSemaphore
from omcore.host.linux import procfs, ptrace
from tests.forwarding.bench import Bench, call_line, mapping

SEMAPHORE, LIBC, LOADER, PROGRAM = 0x10000, 0x20000, 0x30000, 0x40000
FUNCTION = LIBC + 0x100
X86 = ptrace.MACHINES["x86_64"]
NO_CALL = 2**64 - 1


@pytest.fixture
def bench(tmp_path):
    with Bench(tmp_path) as made:
        yield made


def with_libc(bench, name="libc.so.6", has_functions=True):
    """Return a process whose mappings are a semaphore, this C library, the loader and a program."""
    pid = bench.child()
    (bench.path / "libc.so.6").touch()
    bench.show_maps(
        mapping("/dev/shm/sem.a", start=SEMAPHORE),
        mapping(bench.path / name, "r-xp", LIBC),
        mapping("/lib/ld-linux-x86-64.so.2", "r-xp", LOADER),
        mapping("/bin/program", "r-xp", PROGRAM),
    )
    bench.patch(elf, "places", lambda _, names: dict.fromkeys(names if has_functions else (), [(0, FUNCTION - LIBC)]))
    bench.patch(semaphores, "AgentSession", lambda pid: pytest.fail("it was changed"))
    return pid


@pytest.mark.parametrize(
    ("libc", "count", "words"),
    [
        ({"name": "musl.so"}, 1, "unknown or was replaced"),
        ({"name": "libc.so.6 (deleted)"}, 1, "unknown or was replaced"),
        ({"has_functions": False}, 1, "older than glibc 2.34"),
        ({}, semaphores.MOST + 1, "more than 250 semaphores"),
    ],
)
def test_a_process_that_cannot_get_the_wrappers_is_not_touched(bench, libc, count, words):
    with pytest.raises(ValueError, match=words):
        semaphores.wrap(with_libc(bench, **libc), b"", [FarSemaphore(SEMAPHORE, 16)] * count)


@pytest.mark.parametrize(
    ("registers", "on_stack", "inside"),
    [
        ({"pc": PROGRAM, "first": SEMAPHORE}, 0, False),
        ({"pc": PROGRAM, "result": FUNCTION}, 0, True),
        ({"pc": LOADER}, 0, True),
        ({"pc": LIBC, "asked": NO_CALL}, 0, False),
        ({"pc": LIBC, "asked": NO_CALL}, SEMAPHORE, True),
        ({"pc": LIBC, "asked": 202, "first": SEMAPHORE}, 0, True),
        ({"pc": LIBC, "asked": 0, "first": 3}, SEMAPHORE, False),
    ],
    ids=["computing", "about to call", "binding", "elsewhere in libc", "below sem_wait", "asleep in it", "reading"],
)
def test_a_thread_that_may_be_inside_a_call_on_a_semaphore_is_noticed(bench, registers, on_stack, inside):
    pid = with_libc(bench)
    bench.patch(ptrace, "registers", lambda *_: X86.put(bytes(X86.size), **registers))
    bench.patch(pod_processes, "peek", lambda *_: struct.pack("<Q", on_stack))
    assert semaphores.is_in_call(pid) is inside


def test_a_process_without_semaphores_needs_no_glibc(bench):
    pid = bench.child()
    bench.show_maps(mapping("/bin/static", "r-xp"))
    assert not semaphores.is_in_call(pid)


@pytest.mark.parametrize(("within_s", "wakes"), [(-1.0, False), (60.0, True)])
def test_the_wait_for_a_sleeper_ends_when_it_wakes_or_the_time_is_up(bench, within_s, wakes):
    waits = semaphores.SemaphoreWaits([with_libc(bench)])
    bench.show_calls(call_line("futex", SEMAPHORE), b"running")
    assert waits.await_work(within_s) is wakes


def with_semaphore(bench, content):
    os.write(fd := os.memfd_create("sem.test"), content.ljust(4096, b"\0"))
    return bench.child(fd, code=f"import mmap; kept = mmap.mmap({fd}, 4096)")


def test_a_semaphore_is_opened_once_however_often_it_is_asked_for(bench):
    pid, files = with_semaphore(bench, struct.pack("<QI", 5, 128)), SemaphoreFiles()
    files.find([pid], None)
    (fd,) = files.open.values()
    files.find([pid], None)
    assert (list(files.open.values()), os.pread(fd, 1, 0)) == ([fd], b"\5")


def test_a_semaphore_of_another_library_is_refused(bench):
    with pytest.raises(ValueError, match="not a kind of semaphore"):
        SemaphoreFiles().find([with_semaphore(bench, b"another layout")], None)


@pytest.mark.parametrize("find", [semaphore_files.mapped, regions.users])
def test_only_the_shims_own_forks_may_hide_their_memory(bench, find):
    def hidden(pid):
        raise PermissionError

    fork, other = bench.child(code="open('/proc/self/comm', 'wb', 0).write(b'omview-part')"), bench.child()
    for name in ("maps", "shared_for_writing"):
        bench.patch(procfs, name, hidden)
    assert find([fork]) == {}
    with pytest.raises(PermissionError):
        find([other])
