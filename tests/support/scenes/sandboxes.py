"""Jobs that confine themselves, or run a sandbox."""

import asyncio
import sys

from omcore.errors import OmError
from omcore.preflight.preflight import examine, judge
from tests.support.pods.kit import home

CONFINES = """
import ctypes, os, struct, sys, threading
libc, how = ctypes.CDLL(None), sys.argv[1]
def live():
    if "another user" in how:
        os.setgroups([]), os.setgid(61235), os.setuid(61235)
    if "later" in how:
        libc.prctl(38, 1, 0, 0, 0), print("free", flush=True), input()
    forbidden = 0x80 | 0xC * (how == "no reading")  # to make directories; to read files and directories
    rules = libc.syscall(444, struct.pack("Q", forbidden), 8, 0)
    assert not (libc.prctl(38, 1, 0, 0, 0) or libc.syscall(446, rules, 0) or libc.close(rules))
    print("up", flush=True), input()
    try:
        os.rmdir(os.mkdir(path := f"/tmp/landlock-{os.urandom(8).hex()}") or path)
    except PermissionError:
        print("confined", flush=True)
threading.Thread(target=live).start() if how == "other thread" else live()
"""


async def is_still_confined(job):
    job.type(b"\n")
    assert await job.sink.status() == 0, job.sink.out("err")
    assert job.sink.out().endswith(b"up\nconfined\n")


def refusals(pid):
    return {check.code for check in judge(examine(pid))[1] if check.fatal}


async def landlock():
    async with home() as here:
        job = await here.start([sys.executable, "-c", CONFINES, "later"])
        await job.sink.until(job.sink.out)
        await job.hop()
        job.type(b"\n")
        await job.sink.until(lambda: b"up" in job.sink.out())
        said = ""
        try:
            await job.pod.dump(here.images(), 20)
        except OmError as error:
            said = error.text
        assert "is confined by Landlock" in said, said
        assert refusals(job.pod.root_pid) == {"landlock"}
        await is_still_confined(job)


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
