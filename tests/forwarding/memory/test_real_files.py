"""The original files of shared memory: opening them, guarding them, and switching back to them."""

import fcntl
import os
import signal
import socket

import pytest

from omcore.capture.kinds.memory.calls_inside import Helpers
from omcore.forwarding.memory import real_files, regions, worker_memory
from omcore.forwarding.memory.remap import remap
from omcore.host.linux.ptrace import SeizeError
from tests.forwarding.bench import Bench, mapping, waiting


@pytest.fixture
def bench(tmp_path):
    with Bench(tmp_path) as made:
        yield made


def sharing(bench, seals=0):
    """Return a process that maps a memory file and has it open, the region, and our descriptor."""
    fd = os.memfd_create("region", os.MFD_ALLOW_SEALING)
    os.write(fd, b"shared")
    fcntl.fcntl(fd, fcntl.F_ADD_SEALS, seals)
    pid = bench.child(fd, code=f"import mmap; kept = mmap.mmap({fd}, 0)")
    return pid, ("/memfd:region", os.fstat(fd).st_ino), fd


def test_a_file_that_is_open_is_used_itself(bench):
    pid, region, fd = sharing(bench)
    assert os.path.sameopenfile(real_files.open_real(region, [pid]), fd)


def test_memory_that_is_only_mapped_is_copied(bench):
    pid = bench.child(code="import mmap; kept = mmap.mmap(-1, 4096); kept[:6] = b'shared'")
    os.kill(pid, signal.SIGSTOP)
    os.waitpid(pid, os.WUNTRACED)
    (region,) = regions.users([pid])
    assert os.pread(real_files.open_real(region, [pid]), 9999, 0) == b"shared".ljust(4096, b"\0")


def test_a_sealed_file_is_refused(bench):
    pid, region, _ = sharing(bench, fcntl.F_SEAL_GROW)
    with pytest.raises(ValueError, match="is sealed"):
        real_files.open_real(region, [pid])


def test_another_file_of_the_same_name_is_refused(bench):
    pid, path = bench.child(), bench.view / "region"
    path.touch()
    inode = path.stat().st_ino + 1
    bench.patch(regions, "_KINDS", (str(bench.view),))
    bench.show_maps(mapping(path, inode=inode))
    with pytest.raises(ValueError, match="just been replaced"):
        real_files.open_real((str(path), inode), [pid])


def test_an_open_by_name_is_noticed(bench):
    leases, fd = real_files.Leases(), os.open(path := bench.view / "region", os.O_RDWR | os.O_CREAT)
    fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)  # which is ignored, where SIGIO would end this process
    try:
        leases.take([fd])
    except OSError:
        pytest.skip("this file system has no leases")
    assert not leases.broken()
    with pytest.raises(BlockingIOError):
        os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    assert leases.broken()


def test_nothing_is_replaced_in_a_process_that_cannot_make_a_call(bench):
    pid, region, fd = sharing(bench)
    bench.patch(Helpers, "agent", lambda *_: None)
    with pytest.raises(SeizeError, match="cannot make a call"):
        remap([pid], {region: f"/proc/self/fd/{fd}"})


@pytest.mark.parametrize(("said", "answer"), [(worker_memory.RESUME, b""), (b"", worker_memory.READY)])
def test_a_worker_does_not_switch_if_its_job_has_given_up_or_ended(bench, said, answer):
    link, job = bench.pair(socket.SOCK_STREAM)
    job.sendall(said)
    job.shutdown(socket.SHUT_WR)
    assert (worker_memory.take_real_files(link.fileno(), []), waiting(job)) == (False, answer)
