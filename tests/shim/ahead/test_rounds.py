"""Memory is copied ahead only where every later write would be seen."""

import contextlib
import ctypes
import os
import socket
import struct
from types import SimpleNamespace

import pytest

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import criu_calls
from omcore.host.linux import kcmp, ptrace, syscalls, written_pages
from omcore.shim.ahead import copyable_memory, protocol, watch
from omcore.shim.ahead.skipping import Skipping
from tests.shim.kit import stop

PAGE = written_pages.PAGE


def first_round(rig, images):
    rounds = rig.pod.dumper.rounds
    rounds.begin(images)
    worker = rig.own(syscalls.connect_to(f"/proc/self/fd/{images}/{protocol.ROUNDS_SOCKET}"))
    protocol.tell(worker, {"op": "round"})
    rounds.serve(rig.job.own_time, rig.job.root)
    return protocol.hear(worker)[0]


def test_a_small_job_has_nothing_to_copy(rig, image_dir):
    rig.run()
    assert copyable_memory.candidates(pod_processes.tasks()) == {}
    assert first_round(rig, image_dir) == {"runs": b"", "pids": []}


def test_a_stopped_job_ends_the_rounds(rig, image_dir):
    stop(rig.run().pid)
    assert first_round(rig, image_dir) == {"no": "one of its processes is stopped"}


@pytest.mark.parametrize(
    ("module", "name", "reason"),
    [
        (criu_calls, "filtered", "it filters its system calls"),
        (copyable_memory, "written_unseen", "it has begun asynchronous I/O"),
        (kcmp, "shared", "two of its processes have one address space"),
    ],
)
def test_writes_that_could_not_be_seen_end_the_rounds(rig, image_dir, monkeypatch, module, name, reason):
    root = rig.run().pid
    rig.space.cat()
    monkeypatch.setattr(copyable_memory, "candidates", lambda *_: {root: 1 << 30})
    monkeypatch.setattr(module, name, lambda *_: True)
    assert first_round(rig, image_dir) == {"no": reason}
    assert rig.pod.dumper.rounds.fd < 0


def test_a_worker_that_hangs_up_is_noticed():
    line, worker = socket.socketpair()
    worker.close()
    with line, pytest.raises(ConnectionResetError):
        protocol.hear(line.fileno())


def test_touched_memory_is_counted_from_a_reset(space):
    pid = space.python("data = b'x' * (4 << 20)").pid
    assert copyable_memory.touched(pid, reset=False) > 2 << 20
    assert copyable_memory.touched(pid, reset=True) == 0
    assert copyable_memory.touched(pid, reset=False) < 2 << 20


@pytest.mark.parametrize("is_known", [True, False])
def test_only_the_known_query_of_criu_is_narrowed(is_known):
    pid, masks = os.getpid(), written_pages.WITH_DATA if is_known else (0, 0, 1)
    query = ctypes.create_string_buffer(bytes(written_pages.MASKS_AT) + struct.pack("3Q", *masks))

    class Settled:
        def settle(self):
            return [(0, PAGE)]

    with open(f"/proc/{pid}/pagemap", "rb") as pagemap:
        call = SimpleNamespace(pid=pid, arguments=[pagemap.fileno(), 0, ctypes.addressof(query)])
        Skipping({pid: Settled()}).serve(call)
    expected = masks[0], masks[1] | written_pages.WRITTEN * is_known, masks[2]
    assert struct.unpack_from("3Q", query, written_pages.MASKS_AT) == expected


def test_a_process_that_keeps_its_descriptor_cannot_be_watched(space, monkeypatch):
    agent = contextlib.nullcontext(SimpleNamespace(open=lambda *_: 99))
    monkeypatch.setattr(watch, "Agent", lambda *_: agent)
    with pytest.raises(ptrace.SeizeError, match="does not hand over its descriptor"):
        watch.WriteWatch(space.cat().pid)


def test_nothing_is_skipped_if_a_page_without_a_copy_stays_protected(space, monkeypatch):
    monkeypatch.setattr(watch, "userfaultfd_of", lambda _: -1)
    for name in ("enable", "unprotect"):
        monkeypatch.setattr(written_pages, name, lambda *_: None)
    monkeypatch.setattr(written_pages, "scan", lambda *_: [(PAGE, 2 * PAGE, written_pages.WATCHED)])
    with (
        contextlib.closing(watch.WriteWatch(space.cat().pid)) as watched,
        pytest.raises(OSError, match="stay protected"),
    ):
        watched.settle()
