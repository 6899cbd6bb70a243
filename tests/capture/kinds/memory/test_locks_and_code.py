"""Record locks, the loader's numbers of libraries, and the vDSO in a restored process."""

import ctypes
import fcntl
import os
import platform
import struct

import pytest
from msgspec.structs import replace

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import library_numbers, record_locks, vdso
from omcore.capture.tracing.agent import CallFailed
from omcore.host.linux import procfs
from omcore.host.processor.allowed_processors import Unfit
from tests.support.capturekit import encoded


@pytest.fixture
def file(keep, tmp_path):
    return keep(os.open(tmp_path / "locked", os.O_RDWR | os.O_CREAT))


def lock(pid, fd):
    return {1: 1, 2: fcntl.F_WRLCK, 3: pid, 4: fd, 5: 10, 6: 5}


def test_a_job_without_locks_gets_no_image_of_them(images, children, file):
    record_locks.add_missing(images.fd, [children.holding(file).pid])
    assert images.names() == []


def test_a_lost_lock_is_taken_again_and_saved_once(images, children, file):
    pid = children.holding(file).stop().pid
    images.put("filelocks.img", lock(pid, file))
    record_locks.take_again(images.fd, [pid])
    (images.path / "filelocks.img").unlink()
    for _ in range(2):
        record_locks.add_missing(images.fd, [pid])
    assert images.get("filelocks.img") == encoded(lock(pid, file))


def test_a_lock_that_another_process_has_taken_fails_the_restore(images, children, file, monkeypatch):
    monkeypatch.setattr(record_locks, "_WAIT_S", 0)
    fcntl.lockf(file, fcntl.LOCK_EX)
    pid = children.holding(file).stop().pid
    images.put("filelocks.img", lock(pid, file))
    with pytest.raises(ValueError, match="another process has locked .*/locked"):
        record_locks.take_again(images.fd, [pid])


def test_a_lock_that_can_never_be_taken_is_not_waited_for(images, children):
    pid = children.holding().stop().pid
    images.put("filelocks.img", lock(pid, 0))
    with pytest.raises(CallFailed, match="Bad file descriptor"):
        record_locks.take_again(images.fd, [pid])


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_the_loader_learns_the_new_numbers_of_a_library(children):
    child = children.python("entry = ctypes.CDLL('libc.so.6')._handle")
    entry, mapped = child.ask("entry"), {child.pid: procfs.maps(child.pid)}
    about = os.stat(next(one.path for one in mapped[child.pid] if "/libc.so" in one.path or "/libc-2" in one.path))
    numbers = struct.pack("2Q", about.st_dev, about.st_ino)
    place = entry + pod_processes.peek(child.pid, entry, 1280).index(numbers)
    pod_processes.poke(child.pid, place, old := struct.pack("2Q", 1, 2))
    library_numbers.give(library_numbers.look(mapped), mapped)
    assert pod_processes.peek(child.pid, place, 16) == old
    library_numbers.give([library_numbers.MappedFiles(child.pid, 0)], mapped)
    assert pod_processes.peek(child.pid, place, 16) == numbers


def test_a_static_program_has_no_libraries(monkeypatch):
    headers = ctypes.create_string_buffer(struct.pack("I52x", 6))  # PT_PHDR, and no PT_DYNAMIC
    monkeypatch.setattr(procfs, "read", lambda pid, name: struct.pack("4Q", 3, ctypes.addressof(headers), 5, 1))
    assert list(library_numbers._libraries(os.getpid())) == []


@pytest.fixture
def row(children):
    pid = children.holding().stop().pid
    return vdso.look({pid: procfs.maps(pid)})[0]


def test_a_thread_may_be_inside_a_vdso_that_is_the_same_or_in_the_last_copy(row):
    assert not row.is_inside
    vdso.give([replace(row, is_inside=1)], last_copy=False)
    vdso.give([vdso.SavedVdso(row.pid, row.sum + 1, 1, 1, 1)], last_copy=True)


@pytest.mark.parametrize(("inside", "function", "transient"), [(1, 0, True), (0, 1, False)])
def test_another_vdso_is_refused_to_a_process_that_depends_on_the_old_one(row, inside, function, transient):
    with pytest.raises(Unfit, match="vDSO") as caught:
        vdso.give([vdso.SavedVdso(row.pid, row.sum + 1, inside, function, 0)], last_copy=False)
    assert caught.value.transient == transient
