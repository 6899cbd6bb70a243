"""Moves whose images are changed on the way, as a fault of CRIU or omview would: run by test_proof.py.

As root in its process, and as an ordinary user with the system's Python: no pytest in here.
"""

import asyncio
import os
import shutil
import sys
import tempfile

from omcore.capture import image_entries
from omcore.capture.compare import fingerprint
from omcore.capture.criu_fields import Directories
from omcore.errors import CheckpointFailed, CopyDiffers
from tests.support.pods.kit import home
from tests.support.python_builds import WITH_CALLS
from tests.support.scenes.carried import says

KEEPS = (
    WITH_CALLS
    + """
import ctypes, fcntl, os, signal, sys, threading, time
os.umask(0o27)
file = os.memfd_create("kept")
os.write(file, b"in a " + b"memory file".upper())
secret = bytearray(b"only in memory".upper())
reader, writer = os.pipe()
os.write(writer, b"for nobody")
fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 4096)
os.close(reader)
libc = ctypes.CDLL(None)
assert libc.inotify_add_watch(libc.inotify_init(), b"/etc", 0x4000400) == 1  # as gpg-agent does
if not os.fork():
    time.sleep(999)
signal.signal(signal.SIGCHLD, lambda *_: print("told of a child", flush=True))
threading.Thread(target=time.sleep, args=(999,), daemon=True).start()
while sys.stdin.readline():
    print(f"{os.umask(os.umask(0o27)):o}", os.pread(file, 5, 5).decode(), bytes(secret[8:]).decode(), flush=True)
"""
)
WHOLE = "27 MEMOR MEMORY"


def change_umask(images):
    fd = os.open(images, os.O_RDONLY)
    for path in images.glob("fs-*.img"):
        with image_entries.editing(fd, Directories, path.name) as (directories,):
            directories.umask = 0o77
    os.close(fd)


def change_bytes(old):
    def change(images):
        for path in images.glob("*.img"):
            if old in (data := path.read_bytes()):
                path.write_bytes(data.replace(old, old.lower()))

    return change


async def refused(job, change, verify=False):
    """Try a move with changed images, roll it back, and return the reason."""
    images = job.home.images()
    await job.pod.dump(images, 20, verify=verify)
    change(images)
    try:
        await (await job.home.pod(lambda _: None)).restore(images, 20, verify)
    except CheckpointFailed as error:
        await job.pod.undo()
        return error
    raise AssertionError("the copy was accepted")


async def differences():
    async with home() as here:
        job = await here.start([sys.executable, "-c", KEEPS])
        assert await says(job, 1) == WHOLE
        cases = [
            (change_umask, False, "from 0027 to 0077"),
            (change_bytes(b"in a MEMORY FILE"), False, "descriptor 3"),
            (change_bytes(b"ONLY IN MEMORY"), True, "the memory at 0x"),
        ]
        for count, (change, verify, words) in enumerate(cases, 2):
            error = await refused(job, change, verify)
            assert isinstance(error, CopyDiffers), error.text
            assert words in error.text, error.text
            assert await says(job, count) == WHOLE


async def verified():
    async with home() as here:
        job = await here.start([sys.executable, "-c", KEEPS])
        for count in (1, 2):
            assert await says(job, count) == WHOLE
            images, other = here.images(), await here.pod(job.sink)
            await job.pod.dump(images, 20, verify=True)
            await other.restore(images, 20, verify=True)
            await job.pod.retire()
            await job.go_on(other)
        error = await refused(job, lambda images: (images / fingerprint.FILE).unlink())
        assert "cannot be compared with the original" in error.text
        assert await says(job, 3) == WHOLE


LISTENS = """
import os, socket, sys
os.chdir(sys.argv[1])
server, tcp = socket.socket(socket.AF_UNIX), socket.create_server(("127.0.0.1", 0))
server.bind("named")
server.listen()
caller = socket.create_connection(tcp.getsockname())
called, _ = tcp.accept()
while sys.stdin.readline():
    with socket.socket(socket.AF_UNIX) as client:
        if not (error := client.connect_ex("named")):
            server.accept()[0].close()
    options = (socket.SO_REUSEADDR, socket.SO_REUSEPORT)
    print(error, *os.listdir(), *(one.getsockopt(1, option) for one in (called, caller) for option in options))
"""


async def sockets():
    """A copy that was restored and given up has taken nothing from the original."""
    async with home(own_net=True) as here:
        with tempfile.TemporaryDirectory() as place:
            job = await here.start([sys.executable, "-u", "-c", LISTENS, place])
            assert await says(job, 1) == "0 named 1 0 0 0"
            for count, rehearsal in enumerate((False, True), 2):
                images, other = here.images(), await here.pod(lambda _: None)
                await job.pod.dump(images, 20, "keep")
                await (other.rehearse if rehearsal else other.restore)(images, 20)
                await other.retire()
                await job.pod.undo()
                assert (said := await says(job, count)) == "0 named 1 0 0 0", said
            await job.hop("keep")
            assert (said := await says(job, 4)) == "0 named 1 0 0 0", said


QUEUES = """
import socket, sys
left, right = socket.socketpair(type=socket.SOCK_DGRAM)
right.setblocking(False)
def received():
    try:
        return [right.recv(99), *received()]
    except BlockingIOError:
        return []
for messages in ([b"one", b"two"], [b"one", b"", b"two"], [b""]):
    for message in messages:
        left.send(message)
    print("sent", flush=True)
    sys.stdin.readline()
    print(received() == messages, end=" ")
print("end", flush=True)
sys.stdin.read()
"""


async def messages():
    """CRIU cannot save an empty message, and does not say so."""
    async with home() as here:
        job = await here.start([sys.executable, "-c", QUEUES])
        await job.sink.until(job.sink.out)
        await job.hop()
        assert await says(job, 2) == "True sent"
        assert "unread bytes" in (await refused(job, lambda _: None)).text
        assert await says(job, 3) == "True sent"
        assert "unread messages" in (await refused(job, lambda _: None)).text
        assert await says(job, 4) == "True end"


UNCARRIED = """
import fcntl, os, socket, sqlite3, sys
left, right = socket.socketpair()
tcp, db = socket.socket(), sqlite3.connect(sys.argv[1], isolation_level=None)
def step(*facts):
    input(" ".join(map(str, facts)) + "\\n")
left.send(b"!", socket.MSG_OOB)
step("urgent")
tcp.setsockopt(socket.SOL_SOCKET, 60, 1)
step(right.recv(1, socket.MSG_OOB))
tcp.close()
db.execute("create table t (n)")
step("database")
asks, answers = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
asks.bind(""), answers.bind(""), asks.sendto(b"?", answers.getsockname())
step(db.execute("insert into t values (1)").rowcount)
known = answers.recvfrom(9)[1] == asks.getsockname()
asks.close(), answers.close()
with open(sys.argv[1] + ".lock", "w") as file:
    fcntl.flock(file, fcntl.LOCK_EX), socket.send_fds(left, [b"x"], [file.fileno()])
step(known)
step(len(socket.recv_fds(right, 9, 9)[1]))
"""


async def uncarried():
    """Preflight refuses the first three, but a job can come to hold them afterwards."""
    async with home(own_net=True) as here:
        with tempfile.TemporaryDirectory() as place:
            path, kept = f"{place}/a.db", f"{place}/kept"
            job = await here.start([sys.executable, "-u", "-c", UNCARRIED, path])
            await job.sink.until(job.sink.out)
            assert "urgent data" in (await refused(job, lambda _: None)).text
            assert await says(job, 2) == "b'!'"
            assert "SO_ZEROCOPY" in (await refused(job, lambda _: None)).text
            assert await says(job, 3) == "database"
            error = await refused(job, lambda _: (os.rename(path, kept), shutil.copy(kept, path)))
            assert "inode number that SQLite expects" in error.text, error.text
            os.rename(kept, path)
            assert await says(job, 4) == "1"
            assert "sender's name cannot be carried; it must read" in (await refused(job, lambda _: None)).text
            assert await says(job, 5) == "True"
            assert "FLOCK" in (await refused(job, lambda _: None)).text
            assert await says(job, 6) == "1"


REMAKES = """
import os, sys
os.chdir(sys.argv[1])
held = {}
for name in ("empty", "full", "file"):
    os.mkdir(name)
    held[name] = os.open(name, os.O_RDONLY)
    os.rmdir(name)
os.mkdir("empty")
os.makedirs("full/inside")
open("file", "w").close()
while sys.stdin.readline():
    print(sorted(os.listdir()), [os.listdir(fd) for fd in held.values()], flush=True)
"""


async def directories():
    """Deleted directories that are still open have nothing to do with what has their names now."""
    async with home() as here:
        with tempfile.TemporaryDirectory() as place:
            job = await here.start([sys.executable, "-c", REMAKES, place])
            for count in (1, 2, 3):
                assert (said := await says(job, count)) == "['empty', 'file', 'full'] [[], [], []]", said
                await job.hop()


LOCKS = """
import fcntl, os, sys, tempfile, time
file = tempfile.TemporaryFile()
if "parent" in sys.argv:
    fcntl.lockf(file, fcntl.LOCK_EX, 5, 0)
locked, tell = os.pipe()
if not os.fork():
    fcntl.lockf(file, fcntl.LOCK_EX, 5, 10)
    fcntl.lockf(file, fcntl.LOCK_SH, 0, 20)
    os.write(tell, b"!")
    time.sleep(999)
os.read(locked, 1)
def free(kind, at):
    try:
        fcntl.lockf(file, kind | fcntl.LOCK_NB, 1, at)
        fcntl.lockf(file, fcntl.LOCK_UN, 1, at)
    except OSError:
        return 0
    return 1
while sys.stdin.readline():
    print(*(free(kind, at) for kind in (fcntl.LOCK_SH, fcntl.LOCK_EX) for at in (14, 15, 999)), flush=True)
"""


async def locks():
    """A child's record locks on a file that it has inherited, whether or not its parent has some too."""
    async with home() as here:
        for more in ([], ["parent"]):
            job = await here.start([sys.executable, "-c", LOCKS, *more])
            assert await says(job, 1) == "0 1 1 0 1 0"
            images, other = here.images(), await here.pod(job.sink)
            await job.pod.dump(images, 20)
            await job.pod.retire()
            await other.restore(images, 20)
            await job.go_on(other)
            assert await says(job, 2) == "0 1 1 0 1 0"


async def last_copy():
    """With no original to return to, the job resumes and its user is told."""
    async with home() as here:
        job = await here.start([sys.executable, "-c", KEEPS])
        assert await says(job, 1) == WHOLE
        images, other = here.images(), await here.pod(job.sink)
        await job.pod.dump(images, 20)
        await job.pod.retire()
        change_umask(images)
        await other.restore(images, 20, last_copy=True)
        assert [told for told in other.told if "umask" in told], other.told
        await job.go_on(other)
        assert (await says(job, 2)).endswith("MEMOR MEMORY")


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
