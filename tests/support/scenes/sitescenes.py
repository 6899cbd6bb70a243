"""Run by test_site.py on a machine of its making, with the system's Python: no pytest in here."""

import asyncio
import os
import socket
import sys
from pathlib import Path

from omcore.files import scratch
from omcore.preflight.findings import examine
from omcore.preflight.needs import needs_of
from omcore.preflight.preflight import judge
from tests.support.pods.kit import home
from tests.support.scenes.podrootless import said

ANSWERS = "import ctypes, mmap, os, pwd, socket, sys\nfor line in sys.stdin: print(eval(line), flush=True)"


async def ask(job, question):
    lines = job.sink.out().count(b"\n")
    job.type(f"{question}\n".encode())
    await job.sink.until(said(job, lines + 1))
    assert not job.sink.ended, job.sink.out("err").decode()
    return job.sink.out().decode().splitlines()[-1]


def objections(job):
    return [check.code for check in judge(examine(job.pod.root_pid))[1] if check.fatal or check.loss]


async def late_mount():
    async with home() as here:
        job = await here.start([sys.executable, "-c", ANSWERS])
        assert await ask(job, "os.listdir('/mnt/share')") == "[]"
        await asyncio.to_thread(Path("/mnt/ask").write_text, "")
        await asyncio.to_thread(Path("/mnt/done").read_text)
        assert await ask(job, "(file := open('/mnt/share/data', 'rb', 0)).read(2)") == "b'on'"
        assert objections(job) == []
        await job.hop()
        assert await ask(job, "file.read()") == "b'etwo'"


async def own_name():
    async with home() as here:
        job = await here.start([sys.executable, "-c", ANSWERS])
        for _ in range(2):
            assert await ask(job, "pwd.getpwuid(os.getuid()).pw_name") == "ana"
            assert objections(job) == []
            await job.hop()
        assert await ask(job, "pwd.getpwnam('ana').pw_uid") == str(os.getuid())


async def hung_up():
    async with home() as here:
        with socket.create_server("/mnt/service", family=socket.AF_UNIX) as service:
            job = await here.start([sys.executable, "-c", ANSWERS])
            await ask(job, "(call := socket.socket(socket.AF_UNIX)).connect('/mnt/service')")
            assert objections(job) == ["unix_external"]
            with service.accept()[0] as line:
                line.send(b"bye")
                line.shutdown(socket.SHUT_RDWR)
                assert objections(job) == ["unix_external"]
            assert objections(job) == []
        await job.hop()
        assert await ask(job, "call.recv(9), call.recv(9)") == "(b'bye', b'')"


async def linked_files():
    read = "[open(f'/etc/{name}').read().strip() for name in ('resolv.conf', 'yp.conf', 'motd', 'deep/settings')]"
    async with home() as here:
        job = await here.start([sys.executable, "-c", ANSWERS])
        assert await ask(job, read) == "['old', 'yp', 'hello', 'set']"
        Path("/run/netconfig/new").write_text("new")  # noqa: ASYNC240
        os.replace("/run/netconfig/new", "/run/netconfig/resolv.conf")
        for _ in range(2):
            assert await ask(job, read) == "['new', 'yp', 'hello', 'set']"
            assert await ask(job, "os.listdir('/run/daemon')") == "['settings']"
            assert await ask(job, "os.path.exists('/run/unlinked')") == "False"
            assert examine(job.pod.root_pid).private == []
            await job.hop()


async def removable_disk():
    disk = "/run/media/ana/disk"
    async with home() as here:
        job = await here.start([sys.executable, "-c", ANSWERS])
        await asyncio.to_thread(Path("/mnt/ask").write_text, "")
        await asyncio.to_thread(Path("/mnt/done").read_text)
        assert await ask(job, f"os.chdir('{disk}') or (file := open('data', 'rb', 0)).read(2)") == "b'on'"
        assert objections(job) == []
        needs = scratch.elsewhere(needs_of(examine(job.pod.root_pid)), ("/run",))
        assert disk in needs.directories
        assert f"{disk}/data" in [file.path for file in needs.files]
        await job.hop()
        assert await ask(job, "file.read(), open('result', 'w').write('kept')") == "(b'etwo', 4)"
    assert await asyncio.to_thread(Path(disk, "result").read_text) == "kept"


async def no_disks():
    async with home() as here:
        job = await here.start([sys.executable, "-c", ANSWERS])
        assert await ask(job, "os.system('mkdir -p /run/media/ana/disk 2>/dev/null') > 0") == "True"


async def watch_on_btrfs():
    async with home() as here:
        job = await here.start([sys.executable, "-c", ANSWERS])
        await ask(job, "(libc := ctypes.CDLL(None)).inotify_add_watch(watch := libc.inotify_init(), b'/mnt/home', 2)")
        (refusal,) = [check for check in judge(examine(job.pod.root_pid))[1] if check.fatal]
        assert "watches files on btrfs (inotify, in /mnt/home)" in refusal.text
        await ask(job, "os.close(watch)")
        assert objections(job) == []


async def droppable():
    """glibc 2.41 keeps the state of getrandom() in such a mapping."""
    async with home() as here:
        job = await here.start([sys.executable, "-c", ANSWERS])
        assert await ask(job, "(state := mmap.mmap(-1, 4096, flags=8)).write(b'key')") == "3"
        await job.pod.dump(images := here.images(), 20, verify=True)
        await (other := await here.pod(job.sink)).restore(images, 20, verify=True)
        await job.pod.retire()
        await job.go_on(other)
        assert await ask(job, "state[:3] == bytes(3)") == "True"


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
