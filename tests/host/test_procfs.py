"""The parser of /proc, against the running kernel and against names that were chosen to confuse it."""

import fcntl
import mmap
import os
import subprocess
import sys

import pytest

from omcore.host.linux import proc, procfs

RENAMES = (
    "import ctypes, os, sys; ctypes.CDLL(None).prctl(15, os.fsencode(sys.argv[1]), 0, 0, 0); print(flush=True); input()"
)


@pytest.mark.parametrize("name", ["a) R 1 (b", "two words", "line\nUid:\t7", ")", "\udcff\r"])
def test_the_name_of_a_process_cannot_pose_as_another_field(name):
    with subprocess.Popen([sys.executable, "-c", RENAMES, name], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as one:
        one.stdout.readline()
        found, status = procfs.stat(one.pid), procfs.status(one.pid)
        assert one.pid in procfs.children(os.getpid())
        one.communicate(b"\n")
    assert (found.pid, found.name, found.ppid, found.pgid) == (one.pid, name, os.getpid(), os.getpgrp())
    assert (found.threads, found.ended) == (1, False)
    assert status["Uid"].split() == [str(os.getuid())] * 4
    assert (procfs.state(one.pid), procfs.stats([one.pid]), procfs.threads(one.pid)) == ("X", [], [])


@pytest.mark.parametrize("name", ["plain", "two  words ", "line\nVmFlags: rd", "return\r", "\udcff"])
def test_a_mapping_has_the_path_of_its_file(tmp_path, name):
    (path := tmp_path / name).write_bytes(bytes(3 * mmap.PAGESIZE))
    with path.open("r+b") as file, mmap.mmap(file.fileno(), mmap.PAGESIZE, offset=2 * mmap.PAGESIZE) as view:
        view.madvise(mmap.MADV_DONTFORK)
        view[0] = 1
        (short,) = [one for one in procfs.maps("self") if one.path == str(path)]
        path.unlink()
        (long,) = [one for one in procfs.smaps("self") if one.start == short.start]
        assert (os.getpid(), file.fileno(), f"{path} (deleted)") in procfs.descriptors([os.getpid()])
    assert (short.size, short.offset, short.shared, short.protection) == (mmap.PAGESIZE, 2 * mmap.PAGESIZE, True, 3)
    assert (short.deleted, long.deleted, long.key, long.amount("Rss")) == (False, True, 0, mmap.PAGESIZE)
    assert {"rd", "wr", "sh", "dc"} <= set(long.flags.split())


def test_mount_points_are_unescaped():
    lines = (
        b"36 35 98:0 /a\\134b /mnt/my\\040disk\\012x rw,noatime master:1 shared:2 - ext4 /dev/root rw,errors=continue\n"
        b"37 35 0:5 / /mnt/\\040-\\040 ro - tmpfs  rw\n38 35 0:"
    )
    disk, other = procfs.parse_mounts(lines)
    assert (disk.id, disk.parent, disk.device, disk.root, disk.point) == (36, 35, "98:0", "/a\\b", "/mnt/my disk\nx")
    assert (disk.options, disk.kind, disk.super_options) == (["rw", "noatime"], "ext4", ["rw", "errors=continue"])
    assert (other.point, other.kind, other.source) == ("/mnt/ - ", "tmpfs", "")
    assert "proc" in {mount.kind for mount in procfs.mounts() if mount.point == "/proc"}


@pytest.mark.parametrize(("parse", "name"), [(procfs.parse_maps, "maps"), (procfs.parse_mounts, "mountinfo")])
def test_only_a_small_table_is_kept(parse, name):
    line = procfs.read("self", name).splitlines(keepends=True)[0]
    first = parse(line).pop()
    assert parse(line * 3000)[0] is not parse(line * 3000)[0]
    assert parse(line)[0] is first


def test_what_is_no_stat_line_is_refused():
    for data in (b"", b"1 (a) R 0", b"1 a R" + b" 0" * 50):
        with pytest.raises(ValueError, match="not a stat line"):
            procfs.parse_stat(data)


def test_lists_of_more_than_a_page_are_read_to_their_end(tmp_path):
    with open(tmp_path / "locked", "w") as file:
        for at in range(300):
            fcntl.lockf(file, fcntl.LOCK_EX, 1, 2 * at)
        ours = [row for row in proc.lock_rows() if row[5].endswith(f":{os.fstat(file.fileno()).st_ino}")]
        assert len(ours) > 250  # the list shifts between pages when other programs lock or unlock
        assert len(proc.read_bytes("/proc/locks", 5000)) == 5000
