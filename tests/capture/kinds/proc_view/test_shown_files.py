"""What a job reads in /proc about its start times and its deputies."""

import ctypes
import os
import shutil

import pytest

from omcore.capture.kinds.proc_view import deputy_looks, start_times, stat_files
from omcore.common.libc import libc
from omcore.host.linux import procfs, syscalls
from tests.support.capturekit import PAGE, encoded, tree


@pytest.mark.parametrize(("switches", "kept"), [([None], False), ([None, "1"], True), (["1", "0"], False)])
def test_start_times_are_kept_if_one_process_asks_and_none_objects(children, switches, kept):
    environments = ({"PATH": os.environ["PATH"]} | ({"OMVIEW_START_TIMES": one} if one else {}) for one in switches)
    assert start_times.kept([children.holding(env=one).pid for one in environments]) == kept


def test_a_job_that_does_not_read_start_times_keeps_its_clock_and_the_kernels_files(images):
    images.put("timens-0.img", clocks := {2: {1: 20, 2: 0}})
    kind, job = start_times.StartTimes(), tree(saved={"starts": {}})
    start_times.prepare(images.fd, {})
    kind.load(job)
    kind.give(job)
    assert images.get("timens-0.img") == encoded(clocks)


def test_a_pod_starts_one_server_of_edited_files(tmp_path, monkeypatch):
    started = []
    monkeypatch.setattr(stat_files, "PLACE", str(tmp_path / "omview/stat"))
    monkeypatch.setattr(stat_files, "_REAL", str(tmp_path / "omview/stat/proc"))
    monkeypatch.setattr(stat_files, "_serve", lambda lock: (started.append(lock), lock.release()))
    monkeypatch.setattr(os, "fork", os.fork)  # which `start` replaces
    stat_files.start()
    stat_files.start()
    assert len(started) == 1


def test_a_file_of_proc_is_covered_only_once(tmp_path, monkeypatch):
    mounted, is_link = [], os.path.islink
    monkeypatch.setattr(stat_files, "PLACE", str(tmp_path))
    monkeypatch.setattr(stat_files, "_leased", {(2, "comm"): -1})
    monkeypatch.setattr(stat_files, "_note_mount", lambda place: None)
    monkeypatch.setattr(syscalls, "mount", lambda source, place, flags: mounted.append(place))
    monkeypatch.setattr(os.path, "islink", lambda path: path in mounted or is_link(path))
    for _ in range(2):
        stat_files.mount_edited(2)
    assert mounted == ["/proc/2/comm"]


@pytest.fixture
def shown(children, tmp_path):
    """Returns a file of a deputy whose part is `sort -n`, as the job sees it."""
    (program := tmp_path / deputy_looks.NAME).symlink_to(shutil.which("cat"))
    words = (ctypes.c_char_p * 2)(b"cat")
    environment = (ctypes.c_char_p * 5)(b"1 70 30 0 0 %d 2" % (8 * PAGE), b"sort", b"sort", b"-n")
    pid = children.holding(preexec_fn=lambda: libc.execve(bytes(program), words, environment)).pid
    return lambda name: deputy_looks._Looks(pid, start=55).edited(name, procfs.read(pid, name))


def test_a_deputy_has_the_name_and_the_command_of_its_part(shown):
    assert (shown("comm"), shown("cmdline")) == (b"sort\n", b"sort\0-n\0")


def test_a_deputy_has_the_times_and_the_memory_of_its_part(shown):
    line, status = procfs.parse_stat(shown("stat")), procfs.parse_table(shown("status"))
    assert (line.name, line.state, line.busy, line.start) == ("sort", "R", 100, 55)
    assert (status["Name"], procfs.bytes_in(status, "VmRSS")) == ("sort", 2 * PAGE)
    assert shown("statm").split()[:2] == [b"8", b"2"]
