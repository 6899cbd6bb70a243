"""An adopted program gets System V objects of its own, so one that uses those of its machine must stay."""

import asyncio
import contextlib
import subprocess
import sys

import pytest

from omcore.common.libc import libc
from omcore.errors import NotMovable
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import NATIVE
from tests.support.adoptkit import CAN_ADOPT
from tests.support.engines.kit import pair
from tests.support.scenes.parent import PARENT
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.shares_engines, *CAN_ADOPT]

PROGRAM = """
import ctypes, os, struct, sys, threading
libc = ctypes.CDLL(None)
letter = ctypes.create_string_buffer(struct.pack("q", 1), 16)
kind, use = sys.argv[1:]
number = getattr(libc, kind + "get")(0, *{"msg": (), "sem": (3,), "shm": (4096,)}[kind], 0o600)
exec(use)
print(number, flush=True)
sys.stdin.read()
print(getattr(libc, kind + "ctl")(number, 0, 0, 0), flush=True)
"""
USES = {
    "has sent": ("msg", "libc.msgsnd(number, letter, 8, 0)", "message queue"),
    "waits": (
        "msg",
        "threading.Thread(target=libc.msgrcv, args=(number, letter, 8, 0, 0), daemon=True).start()",
        "message queue",
    ),
    "has counted": ("sem", "libc.semop(number, struct.pack('Hhh', 2, 1, 0), 1)", "semaphore set"),
    "has made memory": ("shm", "", "memory segment"),
}


@contextlib.contextmanager
def running(kind, use):
    """Yield the PID of a program and the number of its object, which it must still have afterwards."""
    command = [sys.executable, "-c", PARENT, "leads", sys.executable, "-c", PROGRAM, kind, use]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, start_new_session=True, **pipes) as program:
        number = int(program.stdout.readline())
        yield procfs.children(program.pid)[0], number
        assert program.communicate() == (b"0\n", b"")


def receives(pid):
    return any(procfs.read(one, "syscall").split()[0] == b"%d" % NATIVE["msgrcv"] for one in procfs.threads(pid))


@pytest.mark.parametrize("name", USES)
async def test_a_program_that_uses_an_object_is_not_adopted(name, ash):
    kind, use, called = USES[name]
    with running(kind, use) as (pid, number):
        await until(lambda: name != "waits" or receives(pid))
        with pytest.raises(NotMovable, match=f"uses the System V {called} {number} "):
            await ash.client.adopt(pid, "home")


async def test_an_object_that_it_may_use_is_named(ash):
    with running("sem", "") as (pid, number):
        losses = [check.text for check in (await ash.client.plan_process(pid)).checks if check.loss]
        assert any(f"may use the System V semaphore set {number}," in text for text in losses)


async def test_an_empty_queue_goes_along(ash, birch):
    await pair(ash, birch)
    with contextlib.ExitStack() as stack:
        pid, number = stack.enter_context(running("msg", "libc.msgrcv(number, letter, 8, 0, 0o4000)"))
        try:
            await ash.client.adopt(pid, "birch", accept=())
            (job,) = ash.node.jobs.homes
            assert (await ash.client.migrate(job, "home", accept=())).ok
        finally:
            libc.msgctl(number, 0, None)  # so only the copy can be removed at its end
            await asyncio.to_thread(stack.close)
