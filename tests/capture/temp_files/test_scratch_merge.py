"""Files come home to a /tmp in which others have been at work, or which cannot hold them."""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
import tempfile
from pathlib import Path

import pytest

from omcore.capture.temp_files import places as scratch
from omcore.capture.temp_files import safe_files as scratch_spot
from omcore.capture.temp_files.file_state import BLOCK, checksum
from omcore.capture.temp_files.home_search import TempFile
from omcore.capture.temp_files.image import FILE, add, write_list
from omcore.protocol import frames

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs a second user")
OWNER, OTHER = 61240, 61241


class Trip:
    """A directory in /tmp (`home`), a copy of it that stands for the job's (`away`), and the way back."""

    def __init__(self, top):
        self.home, self.away, self.images, self.kept = (top / name for name in ("home", "away", "images", "kept"))
        for path in (self.home, self.images, self.kept):
            path.mkdir()
        top.chmod(0o755)
        self.history = {}

    def leave(self, script=""):
        self.run(self.home, script)
        self.history = {entry.path: [entry.state()] for entry in self._save(self.home)}
        subprocess.run(["cp", "-a", self.home, self.away], check=True)

    def run(self, where, script):
        subprocess.run(["sh", "-ec", f"umask 022; {script or ':'}"], cwd=where, check=True)

    def _save(self, top):
        entries, names = [TempFile(str(path), path.lstat()) for path in (top, *sorted(top.rglob("*")))], {}
        with open(self.images / FILE, "w+b") as image:
            for entry in entries:
                assert add(entry, image.fileno(), names)
                entry.path = entry.path.replace(str(top), str(self.home))
            write_list(image.fileno(), entries, self.history)
        return entries

    def pack(self):
        self._save(self.away)
        return os.open(self.images, os.O_RDONLY)

    def end(self):
        return scratch.bring(self.pack())[0]

    def end_as(self, uid):
        images, (answer, ours) = self.pack(), os.pipe()
        self.kept.chmod(0o777)
        if (pid := os.fork()) == 0:
            try:
                os.setgroups([])
                os.setgid(uid)
                os.setuid(uid)
                os.write(ours, frames.pack(scratch.bring(images)[0]))
            finally:
                os._exit(0)
        os.close(ours)
        os.waitpid(pid, 0)
        with open(answer, "rb") as file:
            return frames.unpack(file.read())

    def names(self):
        return sorted(str(path.relative_to(self.home)) for path in self.home.rglob("*"))


@pytest.fixture
def trip(monkeypatch):
    top = Path(tempfile.mkdtemp(dir="/tmp"))
    made = Trip(top)
    monkeypatch.setattr(scratch, "KEEPING", (str(top / "missing"), str(made.kept)))
    yield made
    subprocess.run(["chmod", "-R", "u+rwx", top], check=True)
    shutil.rmtree(top)


def mode(path):
    return stat.S_IMODE(path.lstat().st_mode)


def test_changes_of_both_sides_to_one_file_are_merged(trip):
    trip.leave("echo old > theirs; echo old > ours")
    inode = (trip.home / "theirs").stat().st_ino
    trip.run(trip.home, "echo home > theirs; chmod 600 ours")
    trip.run(trip.away, "echo job > ours; chmod 755 theirs")
    assert trip.end() == []
    assert [((trip.home / name).read_text(), mode(trip.home / name)) for name in trip.names()] == [
        ("job\n", 0o600),
        ("home\n", 0o755),
    ]
    assert (trip.home / "theirs").stat().st_ino == inode


def test_writes_of_both_sides_conflict_even_if_they_end_alike(trip):
    trip.leave("echo 0 > count; echo same > rewritten")
    trip.run(trip.home, "echo 10 > count; touch -d @2 count; echo same > rewritten")
    trip.run(trip.away, "echo 10 > count; echo same > rewritten")
    told, conflict = scratch.bring(trip.pack())
    assert (told, trip.names()) == ([conflict], ["count", "rewritten"])
    assert "count was changed both here and by the job" in conflict


def test_lock_files_that_both_sides_have_made_in_one_tick_conflict(trip):
    trip.leave("true")
    (ours := trip.home / "a.lock").touch()
    trip.run(trip.away, f"touch -r {ours} a.lock")
    trip.history[str(ours)] = [None, trip._save(trip.away)[1].state()]  # as its pod notes at the end
    assert ["that lock kept nobody out" in said for said in trip.end()] == [True]


def test_a_change_at_home_under_the_old_size_and_time_is_not_lost(trip):
    trip.leave("for f in written deleted; do echo 1 > $f; touch -d @1 $f; done")
    trip.run(trip.home, "for f in written deleted; do echo 2 > $f; touch -d @1 $f; done")
    trip.run(trip.away, "echo 3 > written; rm deleted")
    assert len(trip.end()) == 1
    assert {name: (trip.home / name).read_text() for name in trip.names()} == {
        "deleted": "2\n",
        "written": "3\n",
        "written.home": "2\n",
    }


def test_a_directory_that_others_have_filled_is_kept_beside_what_replaces_it(trip):
    name = "n" * 255
    trip.leave(f"mkdir {name}; touch {name}/old")
    trip.run(trip.home, f"touch {name}/new")
    trip.run(trip.away, f"rm -r {name}; echo job > {name}")
    (told,) = trip.end()
    beside = "n" * 250 + ".home"
    assert told.endswith(f"/{beside} now")
    assert trip.names() == [beside, f"{beside}/new", name]


def test_a_directory_that_was_replaced_at_home_returns_only_for_new_files(trip):
    trip.leave("mkdir busy idle; touch busy/old idle/old")
    trip.run(trip.home, f"rm -r busy idle; ln -s {trip.kept} busy; ln -s {trip.kept} idle")
    trip.run(trip.away, "touch busy/new")
    assert len(trip.end()) == 1
    assert trip.names() == ["busy", "busy.home", "busy/new", "idle"]
    assert os.listdir(trip.kept) == []


def test_names_of_equal_files_are_joined_and_parted_as_the_job_did(trip):
    trip.leave("echo same | tee a b c >/dev/null; ln c d; touch -d @1 a b c")
    trip.run(trip.away, "ln -f a b; cp -p c new; mv new c; chmod 600 c")
    assert trip.end() == []
    a, b, c, d = ((trip.home / name).stat() for name in "abcd")
    assert (a.st_ino == b.st_ino, c.st_ino == d.st_ino, c.st_mode & 0o777, d.st_mode & 0o777) == (
        True,
        False,
        0o600,
        0o644,
    )


def test_no_file_gains_setuid_and_the_user_is_told(trip):
    trip.leave("echo old > old; echo had > had; chmod 4755 had")
    trip.run(trip.away, "echo new > new; chmod 6755 new old")
    assert [sentence.split()[0] for sentence in trip.end()] == [f"{trip.home}/new", f"{trip.home}/old"]
    assert [mode(trip.home / name) for name in ("had", "new", "old")] == [0o4755, 0o755, 0o755]


@as_root
@pytest.mark.parametrize("obstacle", ["mkdir build", "mkdir -m 777 build", "ln -s /etc build", "touch build"])
def test_a_tree_whose_name_another_user_has_gets_another_name(trip, obstacle):
    trip.leave("chmod 1777 .")
    trip.run(trip.home, f"{obstacle}; chown -h {OTHER} build")
    trip.run(trip.away, f"mkdir -m 700 build; echo secret > build/out; chown -R {OWNER}:{OWNER} build")
    assert trip.end_as(OWNER) == [f"{trip.home}/build is another user's: the job's is {trip.home}/build.job"]
    assert trip.names() == ["build", "build.job", "build.job/out"]
    assert mode(trip.home / "build.job") == 0o700


@as_root
def test_what_cannot_be_placed_is_kept_and_the_rest_is_placed(trip):
    trip.leave("mkdir -m 777 closed open")
    trip.run(trip.home, "chmod 755 closed")
    trip.run(trip.away, "mkdir closed/dir; echo one > closed/dir/file; echo two > open/file")
    where, why = trip.end_as(OWNER)
    assert why == f"{trip.home}/closed/dir: Permission denied"
    assert Path(f"{where.split()[-1]}{trip.home}/closed/dir/file").read_text() == "one\n"
    assert trip.names() == ["closed", "open", "open/file"]


def no_attributes(*_):
    raise OSError(95, "Operation not supported")


def torn(image, entry, fd):
    os.write(fd, b"x" * entry.size)


@pytest.mark.parametrize("apart", [[], ["/tmp"]])
@pytest.mark.parametrize(
    ("owner", "name", "fault", "why"),
    [
        (os, "setxattr", no_attributes, "did not store its extended attribute user.origin"),
        (os, "chmod", lambda *_: None, "its mode is 600, not 644"),
        (os, "utime", lambda *_, **__: None, "its modification time differs"),
        (scratch_spot, "fill", torn, "its content differs"),
    ],
)
def test_a_file_that_reads_back_otherwise_stops_the_move(trip, monkeypatch, apart, owner, name, fault, why):
    trip.leave()
    trip.run(trip.away, "echo data > file; touch -d @1 file")
    try:
        os.setxattr(trip.away / "file", "user.origin", b"here")
    except OSError:
        pytest.skip("this /tmp stores no attributes")
    images = trip.pack()
    monkeypatch.setattr(owner, name, fault)
    with pytest.raises(OSError, match=f"{trip.home}/file cannot be placed as it was: .*{why}"):
        scratch.Scratch(apart).load(images)


@pytest.mark.parametrize("apart", [[], ["/tmp"]])
def test_an_image_of_an_older_engine_loads(trip, apart):
    trip.run(trip.home, "echo old > file; touch -d @1 file")
    path, uid, gid = f"{trip.home}/file", os.getuid(), os.getgid()
    entry = [0, [[BLOCK - 2, 4]], gid, "", stat.S_IFREG | 0o640, 5, path, 3 * BLOCK, "", uid, False]
    device = [0, [], gid, "", stat.S_IFCHR | 0o640, 5, f"{path}2", 0, "", uid, False]
    names = frames.pack({"version": 1, "entries": [entry, device], "known": {path: [[stat.S_IFREG, 4, 10**9]]}})
    (trip.images / FILE).write_bytes(b"data" + names + len(names).to_bytes(8, "little"))
    assert scratch.Scratch(apart).load(os.open(trip.images, os.O_RDONLY)) == []
    assert trip.names() == ["file"]
    assert (Path(path).read_bytes(), mode(Path(path))) == ((bytes(BLOCK - 2) + b"data").ljust(3 * BLOCK, b"\0"), 0o640)


def test_a_checksum_does_not_depend_on_holes_but_on_where_the_bytes_are():
    size, block = 3 * BLOCK - 1, (b"\0\0ab" + bytes(10) + b"c").ljust(BLOCK, b"\0")
    sparse = checksum(size, [[(BLOCK + 2, b"ab")], [(BLOCK + 14, b"c")]])
    assert sparse == checksum(size, [[(0, bytes(BLOCK)), (BLOCK, block), (2 * BLOCK, bytes(BLOCK - 1))]])
    assert sparse != checksum(size, [[(0, block)]])
