"""Other users' files in a live /tmp: a part gets the answers that its job gets.

The refusals come only where fs.protected_symlinks and its siblings are set, as on the machines of `make test-kernels`.
"""

import os
import shutil
import stat
import struct
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import pytest

from omcore.forwarding import fuse
from omcore.forwarding.fuse_files import FileRequests
from omcore.forwarding.fuse_nodes import STAT, FuseNodes
from omcore.forwarding.recall import Recall
from omcore.host.linux.call_numbers import X86_64
from tests.forwarding.kit import plainly, python
from tests.support.engines.kit import meet
from tests.support.userkit import as_nobody
from tests.support.waiting import wait_for
from tests.support.workers.kit import MARKS, job

pytestmark = MARKS

PROJECT = Path(__file__).parents[2]
SCENE = """
import errno, mmap, sys
def attempt(name, action):
    try:
        print(name, action())
    except OSError as error:
        print(name, errno.errorcode[error.errno])
def opened(path, flags):
    os.close(os.open(path, flags | os.O_NONBLOCK))
def changed():
    os.stat("file")
    os.write(fd := os.open("file", os.O_WRONLY | os.O_TRUNC), b"four")
    owner = os.fstat(fd).st_uid
    os.ftruncate(fd, 2)
    return owner, os.stat("file").st_size
def grown():
    reader = os.open("file", os.O_RDONLY)
    os.write(os.open("file", os.O_WRONLY | os.O_TRUNC), b"x" * 9000)
    return mmap.mmap(reader, 0, prot=mmap.PROT_READ)[-1]
def renamed():
    os.fstat(fd := os.open("open", os.O_RDONLY))
    for old, new in (("file", "other"), ("other", "file")):
        os.stat(old, dir_fd=fd)
        os.rename(old, new, src_dir_fd=fd, dst_dir_fd=fd)
def files():
    for name in (".", "file", "link", "open", "own/precious"):
        attempt(f"mine {name}", lambda: os.lstat(name).st_uid == os.getuid())
    attempt("changed", lambda: changed()[1:])
    attempt("mine when open", lambda: changed()[0] == os.getuid())
    attempt("grown", grown)
    attempt("renamed", renamed)
    for name in ("file", "pipe", "open/file", "own/precious"):
        attempt(f"opened {name}", lambda: opened(name, os.O_RDONLY))
        attempt(f"created {name}", lambda: opened(name, os.O_RDONLY | os.O_CREAT))
    attempt("created to write", lambda: opened("file", os.O_WRONLY | os.O_CREAT | os.O_TRUNC))
    attempt("read link", lambda: os.readlink("link"))
    attempt("followed open/link", lambda: open("open/link").read())
def links():
    for name in ("link", "link-of-root", "directory-link/precious"):
        attempt(f"followed {name}", lambda: opened(name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC))
        attempt("precious", lambda: open("own/precious").read())
        with open("own/precious", "w") as file:
            file.write("work")
if not os.fork():
    leave()
    os.chdir(sys.argv[1])
    globals()[sys.argv[2]]()
    sys.exit()
os.wait()
"""


@pytest.fixture
def foreign():
    """A sticky directory with another user's files."""
    if os.geteuid():
        place = Path(os.environ.get("OMVIEW_TEST_FOREIGN") or pytest.skip("only root can make another user's files"))
        yield place
        shutil.rmtree(place / "own", ignore_errors=True)
        return
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        os.chmod(directory, 0o755)
        subprocess.run(["sh", PROJECT / "tools/kernels/foreign_files.sh", f"{directory}/sticky"], check=True)
        yield Path(directory, "sticky")


def is_set(name):
    """Linux 5.10 shows this only to root.  The machines of `make test-kernels` set it, as Debian does."""
    path = Path(f"/proc/sys/fs/protected_{name}")
    return not os.access(path, os.R_OK) or path.read_text() != "0\n"


@pytest.mark.parametrize(
    ("scene", "returns", "refusals"),
    [
        ("files", 0, {"regular": "created to write EACCES", "fifos": "created pipe EACCES"}),
        ("links", 1, {"symlinks": "followed link EACCES"}),
    ],
    ids=["files", "links"],
)
async def test_a_part_gets_the_answers_of_its_job(root, ash, birch, foreign, scene, returns, refusals):
    (foreign / "own").mkdir()
    (foreign / "own/precious").write_text("work")
    await meet(ash, birch)
    command = *python(SCENE), str(foreign), scene
    async with job(ash, root, *command) as made:
        await made.send(*await made.workers(), "birch")
        status, said = await made.end(300)
        assert (status, said) == plainly(root, command)
        assert made.returns() == returns  # so the job's own kernel has judged the link
    assert "mine file False" in said or scene == "links"
    assert {name: line in said for name, line in refusals.items()} == {name: is_set(name) for name in refusals}


@pytest.mark.parametrize("creates", [0, os.O_CREAT], ids=["opens", "creates"])
def test_the_deputy_opens_a_foreign_file_as_the_part_has_asked(tmp_path, creates):
    """This holds whatever the machine's settings are.  A thread waits in open() as if for the server."""
    os.mkfifo(pipe := tmp_path / "pipe")
    (thread := threading.Thread(target=lambda: os.close(os.open(pipe, os.O_RDONLY | creates)))).start()
    try:
        wait_for(lambda: Path(f"/proc/{thread.native_id}/syscall").read_text().startswith("257 "))
        tree = FuseNodes()
        node = tree.add(tree.root.children[b"tmp"], b"out", stat.S_IFREG | 0o666)
        node.about = node.about._replace(uid=os.getuid() + 1)
        request = fuse.Request(memoryview(struct.pack("<IIQQ8xI4x8x", 0, fuse.OPEN, 1, node.number, thread.native_id)))
        steps = FileRequests(tree, Recall()).handlers()[fuse.OPEN](request, node)
        call = next(steps)
        while call.number != X86_64["openat"]:
            call = steps.send((0, STAT.pack(*node.parent.about)))
        assert (call.data, call.arguments[2] & os.O_CREAT) == (b"/tmp/out\0", creates)
    finally:
        os.close(os.open(pipe, os.O_WRONLY))
        thread.join()


@pytest.mark.skipif(os.geteuid() != 0, reason="as an ordinary user the other test is this")
def test_the_same_for_an_ordinary_user(foreign, monkeypatch):
    """Only such a user's pod knows no other owner."""
    monkeypatch.setenv("OMVIEW_TEST_FOREIGN", str(foreign))
    words = [sys.executable, "-m", "pytest", "-n0", "-vv", "-p", "no:cacheprovider", __file__, "-k", "answers"]
    done = as_nobody(words, PROJECT, 200, fuse=True)
    assert done.returncode == 0, done.stdout[-12000:] + done.stderr[-2000:]
    assert done.stdout.count("PASSED") == 2
