"""Another user takes a part of a path just before any one call by which a job's files are written.

Both users are real, so the kernel decides what each may do.  Every moment, part and trick is tried.
"""

import contextlib
import itertools
import os
import shutil
import stat
import sys
import tempfile
import traceback
from pathlib import Path

import pytest

from omcore.capture.temp_files import places
from omcore.capture.temp_files.home_search import TempFile
from omcore.capture.temp_files.image import FILE, add, write_list
from omcore.checkpoints.recovery.files import rollback
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import LIST, Node, Saved, SavedFiles, Stamp, content_of
from omcore.errors import Refused
from omcore.protocol.codec import pack
from omcore.users.own_files import write_file

pytestmark = [pytest.mark.long, pytest.mark.skipif(os.geteuid() != 0, reason="needs two users")]
OWNER, OTHER = 61240, 61241
SECRET = b"secret"
PARTS = "a", "a/b", "a/b/file", "file"
FILES = "a/b/file", "file"
BY_NAME = {"open", "mkdir", "chmod", "chown", "utime", "rename", "link", "unlink"}


@contextlib.contextmanager
def acting_as(uid):
    was = os.getuid()
    os.setresuid(0, 0, 0)
    os.setresuid(uid, uid, 0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)
        os.setresuid(was, was, 0)


def lay_out(top, content, mode):
    (top / "a/b").mkdir(parents=True)
    for part in PARTS:
        if part in FILES:
            (top / part).write_bytes(content)
        (top / part).chmod(mode & 0o666 if part in FILES else mode)


def comes_home(shared, own):
    lay_out(shared, SECRET, 0o700)
    entries, names = [TempFile(str(shared / part), (shared / part).lstat()) for part in PARTS], {}
    with open(own / FILE, "w+b") as image:
        assert all(add(entry, image.fileno(), names) for entry in entries)
        write_list(image.fileno(), entries, {})
    shutil.rmtree(shared / "a")
    (shared / "file").unlink()
    places.KEEPING = (str(own),)

    def bring():
        images = os.open(own, os.O_RDONLY)
        places.bring(images)
        os.close(images)

    return bring


def made_again(shared, own):
    stamp = Stamp(stat.S_IFREG | 0o600, 1, uid=OWNER)
    files = tuple(Saved(str(shared / name), "writes", len(SECRET), 0o600, 0, stamp=stamp) for name in FILES)
    nodes = {str(shared / name): Node(Stamp(stat.S_IFDIR | 0o700, 1, uid=OWNER)) for name in ("a", "a/b")}
    content_of(own, 0).write_bytes(SECRET)
    (own / LIST).write_bytes(pack(SavedFiles(files, {}, nodes=nodes)))
    return lambda: rollback.carry_out(Restart(str(own), (), True, False, str(own / "aside"), running=True))


def put_back(shared, own):
    lay_out(shared, SECRET + b" and more", 0o750)
    return made_again(shared, own)


def failed_lines(shared, own):
    return lambda: write_file(str(shared / "file"), SECRET)


def take(top, part, trick):
    with acting_as(OTHER):
        with contextlib.suppress(OSError):
            os.rename(top / part.split("/")[0], top / "moved")
        for above in reversed(Path(part).parents[:-1]):
            (top / above).mkdir(0o777)
        if trick == "empty":
            (top / part).mkdir(0o777)
        elif trick == "own":
            os.rename(top / "theirs" / part, top / part)
        else:
            os.symlink(top / trick / part, top / part)


def states(top):
    return [(info.st_mode, info.st_size, info.st_mtime_ns) for info in map(os.stat, sorted(top.rglob("*")))]


def check_secret(top):
    for directory, _, names in os.walk(top):
        for path in (Path(directory, name) for name in names):
            if not path.is_symlink() and SECRET in path.read_bytes():
                assert OTHER not in {one.lstat().st_uid for one in (path, *path.parents)}, path


def play(top, writer, part, trick, moment):
    """Returns False if the writer was done before that moment."""
    top.chmod(0o777)
    with acting_as(OTHER):
        lay_out(top / "theirs", b"", 0o777)
    calls = itertools.count()

    def watch(_frame, event, function):
        if event == "c_call" and function is os.unlink:  # to remove it again is too late
            with acting_as(0):
                check_secret(top)
        if event == "c_call" and function.__name__ in BY_NAME and next(calls) == moment:
            take(top, part, trick)

    with acting_as(OWNER):
        lay_out(top / "thesis", b"years of work", 0o755)
        (top / "own").mkdir(0o700)
        before, write = states(top / "thesis"), writer(top, top / "own")
        sys.setprofile(watch)
        with contextlib.suppress(OSError, Refused):
            write()
        sys.setprofile(None)
    assert states(top / "thesis") == before
    check_secret(top)
    if not (disturbed := next(calls) > moment):
        assert (top / "file").read_bytes() == SECRET
    return disturbed


@pytest.mark.parametrize("trick", ["empty", "own", "theirs", "thesis"])
@pytest.mark.parametrize("writer", [comes_home, made_again, put_back, failed_lines])
def test_nothing_lands_with_another_user_and_no_other_file_changes(writer, trick):
    if not (child := os.fork()):
        try:
            os.umask(0)
            for part in PARTS:
                for moment in itertools.count():
                    with tempfile.TemporaryDirectory(dir="/dev/shm") as top:
                        if not play(Path(top), writer, part, trick, moment):
                            break
                assert moment > 1
            os._exit(0)
        finally:
            os.write(2, f"{part} at call {moment}: {traceback.format_exc()}".encode())
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
