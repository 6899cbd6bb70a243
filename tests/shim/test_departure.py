"""What a departing worker shares with its job is handed to its deputy, or the worker stays."""

import contextlib
import os
from types import SimpleNamespace

import pytest

from omcore.capture import pod_processes
from omcore.forwarding import holdings, images, semaphores
from omcore.forwarding.memory import regions
from omcore.host.linux import procfs
from omcore.protocol import records
from omcore.shim.departure import InCall, SharedWithJob
from tests.shim.kit import ON_X86, hold
from tests.support.python_builds import WITH_CALLS


@pytest.fixture
def save(space, monkeypatch):
    """Save a worker; return the deputy's descriptor for each of the worker's, and the state of its server."""
    numbers, state = {}, {}

    def redirect(_, pids, of_descriptor, of_mapping, *__):
        numbers.update((fd, of_descriptor(pid, fd, link, fd)) for pid, fd, link in procfs.descriptors(pids))
        for mapping in run.mappings:
            of_mapping(pids[0], mapping)
        return []

    def run(worker, carried=(), keeper=-1):
        with contextlib.closing(SharedWithJob({}, keeper)) as shared:
            call = SimpleNamespace(names=[*carried], tty=[], wrappers=b"", relayed=[], in_turns=[])
            shared.save(-1, [worker.pid], call, group=None)
        return numbers, state

    run.mappings = []
    monkeypatch.setattr(images, "redirect", redirect)
    monkeypatch.setattr(images, "add_state", lambda _, added: state.update(records.plain(added)))
    return run


def test_only_pipes_to_the_rest_of_the_job_stay_with_the_deputy(space, save):
    worker = space.python("os.pipe()")
    numbers, state = save(worker, carried=[os.fstat(worker.stdout.fileno()).st_ino])
    assert numbers == {0: holdings.FIRST_KEPT, 1: None, 2: None, 3: None, 4: None}
    assert state["memory"] is None


def test_too_many_shared_pipes_are_refused(space, save, monkeypatch):
    borrowed, borrow = [], pod_processes.borrow
    monkeypatch.setattr(pod_processes, "borrow", lambda *place: borrowed.append(borrow(*place)) or borrowed[-1])
    monkeypatch.setattr(holdings, "MOST_KEPT", 1)
    with pytest.raises(ValueError, match="shares more than 1 pipes"):
        save(space.cat())
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(borrowed[-1])


def test_a_worker_that_waits_for_a_semaphore_stays(space, save, monkeypatch):
    monkeypatch.setattr(semaphores, "is_in_call", lambda _: True)
    with pytest.raises(InCall, match="waits for a semaphore"):
        save(space.cat())


def test_a_worker_with_memory_that_is_not_paged_yet_stays(space, save, monkeypatch):
    monkeypatch.setattr(regions, "unpaged", lambda *_: ["/dev/shm/new"])
    worker = space.cat()
    with pytest.raises(InCall, match="just begun to share more memory"):
        save(worker, keeper=worker.stdin.fileno())


@ON_X86
def test_a_worker_with_a_new_semaphore_stays(space, save):
    code = "import mmap; fd = os.memfd_create('sem.new'); os.ftruncate(fd, mmap.PAGESIZE); m = mmap.mmap(fd, 0)"
    hold((worker := space.python(WITH_CALLS + code)).pid)
    with pytest.raises(InCall, match="just opened a semaphore"):
        save(worker)


def test_a_worker_whose_mapped_file_was_replaced_stays(space, save, tmp_path):
    (path := tmp_path / "file").touch()
    save.mappings = [procfs.Mapping(f"1000-2000 r--s 0 08:01 {path.stat().st_ino + 1} {path}".encode())]
    with pytest.raises(InCall, match="has just been replaced"):
        save(space.cat())
