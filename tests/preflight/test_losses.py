"""What a move would drop is named beforehand: each case in a real pod with a network of its own."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from omcore.preflight.preflight import examine, judge
from omcore.types import Movable
from tests.support.pods.kit import CRIU, PYTHON, home

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None or os.geteuid() != 0, reason="takes CRIU and root"),
]

PROGRAM = """
import ctypes, fcntl, os, socket, struct, sys
libc = ctypes.CDLL(None)
os.chdir(sys.argv[1])
os.mkdir("place")
directory, watch = os.open("place", 0), libc.inotify_init()
libc.inotify_add_watch(watch, b".", 0x100)
four = socket.socket(type=socket.SOCK_DGRAM)
print("before", flush=True)
input()
try:
    exec(sys.argv[2])
except OSError as error:
    sys.exit(str(error))
print("after", flush=True)
input()
"""
CASES = [
    ("multicast", "239.1.2.3", "four.setsockopt(0, 35, bytes([239, 1, 2, 3, 127, 0, 0, 1]))"),
    (
        "multicast",
        "ff02::77",
        "six = socket.socket(10, 2); six.setsockopt(41, 20, struct.pack('16si', socket.inet_pton(10, 'ff02::77'), 1))",
    ),
    ("inotify_unread", "inotify", "os.mkdir('new')"),
    ("dnotify", "/place", "fcntl.fcntl(directory, fcntl.F_NOTIFY, fcntl.DN_CREATE)"),
    ("mount", "/place", "os.mkdir('place/a'); assert libc.mount(b'own', b'place/a', b'tmpfs', 0, None) == 0"),
    ("asked", "ulimit -t", "import resource; resource.setrlimit(resource.RLIMIT_CPU, (999, 999))"),
    ("speculation", "speculative", "if libc.prctl(53, 0, 4, 0, 0): raise OSError('no such switch')"),
    ("unix_reset", "reset", "near, far = socket.socketpair(); near.send(b'x'); far.close()"),
    ("fanotify", "fanotify", "if libc.fanotify_init(0, 0) < 0: raise OSError('fanotify')"),
]


@pytest.mark.parametrize(("code", "word", "deed"), CASES, ids=[code + "6" * ("::" in word) for code, word, _ in CASES])
async def test_a_loss_is_named_from_the_moment_it_threatens(code: str, word: str, deed: str, tmp_path: Path) -> None:
    async with home(own_net=True) as here:
        job = await here.start([PYTHON, "-c", PROGRAM, str(tmp_path), deed])
        await job.sink.until(lambda: b"before" in job.sink.out())
        assert {check.code for check in judge(examine(job.pod.root_pid))[1] if check.loss} == set()
        job.type(b"\n")
        await job.sink.until(lambda: b"after" in job.sink.out() or job.sink.ended)
        if job.sink.ended:
            assert b"Traceback" not in job.sink.out("err")
            pytest.skip(f"not on this machine: {job.sink.out('err').decode()}")
        answer, checks = judge(examine(job.pod.root_pid))
        (named,) = (check for check in checks if check.loss and check.code != "datagrams")
        assert (answer, named.code, named.loss) == (Movable.LOSS, code, True)
        assert word in named.text
        await job.hop()  # a loss is no refusal
        job.type(b"\n")
        assert await job.sink.status() == 0
