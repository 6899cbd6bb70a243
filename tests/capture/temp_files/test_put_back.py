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


def kept_files(told):
    """Return the contents of the files in the directory that the first notice names."""
    return {path.name: path.read_text() for path in Path(told[0].split()[-1]).rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    ("at_home", "away", "here", "kept"),
    [
        ("echo home > file", "echo job > file", "home\n", "job\n"),
        ("chmod 600 file", "echo job > file", "old\n", "job\n"),
        ("echo home > file", "chmod 755 file", "home\n", "old\n"),
        ("echo 10 > file; touch -d @2 file", "echo 10 > file", "10\n", "10\n"),
        ("echo new > file; touch -d @1 file", "echo job > file", "new\n", "job\n"),
    ],
    ids=["contents", "mode at home", "mode of the job", "the same count", "old size and time"],
)
def test_a_file_that_both_have_changed_stays_and_the_jobs_is_kept(trip, at_home, away, here, kept):
    trip.leave("echo old > file; touch -d @1 file")
    trip.run(trip.home, at_home)
    trip.run(trip.away, f"{away}; echo result > other")
    told, conflict = scratch.bring(trip.pack())
    assert conflict == f"{trip.home}/file was written both by the job and by another program"
    assert (trip.names(), (trip.home / "file").read_text()) == (["file", "other"], here)
    assert kept_files(told) == {"file": kept}


def test_a_change_of_one_side_holds(trip):
    trip.leave("echo old | tee theirs ours deleted >/dev/null; touch -d @1 *")
    trip.run(trip.home, "echo home > theirs; echo new > deleted; touch -d @1 deleted")
    trip.run(trip.away, "echo job > ours; rm deleted")
    assert trip.end() == []
    assert [(trip.home / name).read_text() for name in trip.names()] == ["new\n", "job\n", "home\n"]


def test_a_directory_that_others_have_filled_is_not_replaced(trip):
    name = "n" * 255
    trip.leave(f"mkdir {name}; touch {name}/old")
    trip.run(trip.home, f"touch {name}/new")
    trip.run(trip.away, f"rm -r {name}; echo job > {name}")
    assert (kept_files(trip.end()), trip.names()) == ({name: "job\n"}, [name, f"{name}/new"])


def test_a_directory_that_both_have_made_or_filled_takes_the_jobs_files(trip):
    trip.leave("mkdir old")
    trip.run(trip.home, "mkdir new; touch old/theirs new/theirs")
    trip.run(trip.away, "mkdir new; touch old/ours new/ours; chmod 700 old")
    assert (trip.end(), mode(trip.home / "old")) == ([], 0o700)
    assert trip.names() == ["new", "new/ours", "new/theirs", "old", "old/ours", "old/theirs"]


def test_private_files_do_not_come_into_an_open_directory_of_the_same_name(trip):
    trip.leave()
    trip.run(trip.home, "mkdir work")
    trip.run(trip.away, "mkdir -m 700 work; echo secret > work/file")
    assert (kept_files(trip.end()), trip.names()) == ({"file": "secret\n"}, ["work"])


def test_no_link_is_followed_that_has_replaced_a_directory_at_home(trip):
    trip.leave("mkdir busy idle; touch busy/old idle/old")
    trip.run(trip.home, "mkdir target; rm -r busy idle; ln -s target busy; ln -s target idle")
    trip.run(trip.away, "echo job > busy/new")
    assert (kept_files(trip.end()), trip.names()) == ({"new": "job\n"}, ["busy", "idle", "target"])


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
def test_a_tree_whose_name_another_user_has_is_kept(trip, obstacle):
    trip.leave("chmod 1777 .")
    trip.run(trip.home, f"{obstacle}; chown -h {OTHER} build")
    trip.run(trip.away, f"mkdir -m 700 build; echo secret > build/out; chown -R {OWNER}:{OWNER} build")
    assert (kept_files(trip.end_as(OWNER)), trip.names()) == ({"out": "secret\n"}, ["build"])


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
