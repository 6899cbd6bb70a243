"""Programs are adopted with their lasting locks, their socket files and deleted files that they may not read."""

import asyncio
import fcntl
import itertools
import os
import socket

import pytest

from omcore.adoption import holder
from omcore.capture.failures import Refused
from omcore.capture.kinds.descriptors.proc_reads import HalfRead
from omcore.errors import CheckpointFailed, NotMovable, OmError
from omcore.host.linux.proc import lock_rows
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.moves.adopting import hold
from omcore.moves.adopting.adopt import Adoptions
from omcore.types import Check, replace
from tests.support.adoptkit import CAN_ADOPT, adopted, asking, goes_on
from tests.support.engines.kit import pair
from tests.support.waiting import until

pytestmark = [pytest.mark.io, *CAN_ADOPT]

LOCKS = """
import fcntl, mmap, struct
files = [open(name, "w+") for name in ("flock", "shared", "posix", "ofd")]
files[2].truncate(4096)
mapped = mmap.mmap(files[2].fileno(), 0)
fcntl.flock(files[0], fcntl.LOCK_EX), fcntl.flock(files[1], fcntl.LOCK_SH), fcntl.lockf(files[2], fcntl.LOCK_EX)
fcntl.fcntl(files[3], fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0))
"""
SERVER = """
import socket, threading
door = socket.socket(socket.AF_UNIX); door.bind("door"); door.listen()
def serve():
    while True:
        with door.accept()[0] as line: line.send(b"here")
threading.Thread(target=serve, daemon=True).start()
"""
PULSE = """
import atexit, os, tempfile
pulse = tempfile.TemporaryFile(dir=".", buffering=0)
pulse.write(b"kept"), os.fchmod(pulse.fileno(), 0o001)
fd = pulse.fileno()
atexit.register(lambda: print("pulse", os.pread(fd, 9, 0), pulse.tell(), os.fstat(fd).st_mode & 0o777))
"""
RELOCKING_HOLDER = """
import fcntl, os, sys
from omcore.adoption import holder, own_locks
from omcore.capture.file_locks.listed import FLOCK, FileLock, HomeLock
def check(moment, real=own_locks.Moment.check):
    if races := os.path.getsize(sys.argv[1]):
        os.truncate(sys.argv[1], races - 1)
        own_locks.listed.held_by = lambda pids: [FileLock.at(HomeLock(FLOCK, fcntl.F_WRLCK, pids[0], 3, 0, 0), "/lock")]
    real(moment)
own_locks.Moment.check = check
holder.main()
"""
"""Finds a new lock in the stopped program, once for each byte of a file."""
LOW_CODE = """
import atexit, ctypes, mmap, os
libc, word = ctypes.CDLL(None), ctypes.c_long
fd, fixed, readable_code = os.open("code", os.O_RDONLY), 0x10, mmap.PROT_READ | mmap.PROT_EXEC
assert libc.mmap(word(1 << 20), word(4096), readable_code, mmap.MAP_PRIVATE | fixed, fd, word(0)) == 1 << 20
atexit.register(lambda: print("code", ctypes.string_at(1 << 20, 3), open("/proc/self/maps").read().split()[1]))
"""


async def running(root, shell, code, before=""):
    (root / "holding.py").write_text(f"{code}\nimport asking")
    return await shell.run(before + asking(root).replace("asking", "holding"))


def free_locks(root):
    free = []
    for name, take in {"flock": fcntl.flock, "shared": fcntl.flock, "posix": fcntl.lockf, "ofd": fcntl.lockf}.items():
        with (root / name).open("a") as file:
            try:
                take(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            free.append(name)
    return free


def answer(root):
    directory = os.open(root, os.O_PATH)
    with socket.socket(socket.AF_UNIX) as line:
        line.settimeout(20)
        line.connect(f"/proc/self/fd/{directory}/door")
        os.close(directory)
        return line.recv(9)


async def test_all_of_that_survives_a_rollback_an_adoption_and_a_move(root, ash, birch, shell, monkeypatch):
    await pair(ash, birch)
    pid = await running(root, shell, LOCKS + SERVER + PULSE)
    assert not [check for check in (await ash.client.plan_process(pid)).checks if check.fatal or check.loss]

    def fail(*_):
        raise CheckpointFailed("not today")

    with monkeypatch.context() as patch:
        patch.setattr(LocalCopy, "take_restored", fail)
        with pytest.raises(OmError, match="not today"):
            await ash.client.adopt(pid, "home")
    assert (free_locks(root), answer(root)) == ([], b"here")
    await adopted(ash, pid, "birch")
    assert (free_locks(root), answer(root)) == ([], b"here")
    shell.type("quit\n")
    await shell.see("pulse b'kept' 4 1\\s")
    await shell.ends_with("42")
    await until(lambda: len(free_locks(root)) == 4)


@pytest.mark.parametrize(
    ("before", "code", "reason"),
    [
        ("exec 9>>lock; flock 9; ", "", "lock_shared"),
        pytest.param("flock -s lock ", "", "lock_shared", marks=pytest.mark.long),
        pytest.param(
            "",
            "import fcntl; file = open('lock', 'w'); fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)",
            "lock_stays",
            marks=pytest.mark.long,
        ),
    ],
)
async def test_a_lock_that_would_not_pass_to_the_copy_is_refused(root, ash, shell, before, code, reason):
    pid = await running(root, shell, code, before)
    assert [check.code for check in (await ash.client.plan_process(pid)).checks if check.fatal] == [reason]
    with pytest.raises(NotMovable, match="lock"):
        await ash.client.adopt(pid, "home")
    await goes_on(ash, pid, shell)


@pytest.mark.long
async def test_another_programs_shared_lock_is_no_obstacle_but_a_waiter_is(root, ash, shell):
    pid = await running(root, shell, LOCKS)
    with (root / "shared").open() as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        assert not [check for check in (await ash.client.plan_process(pid)).checks if check.fatal]
    waiter = await asyncio.create_subprocess_exec("flock", root / "flock", "true")
    await until(lambda: any(row[1] == "->" and row[5] == str(waiter.pid) for row in lock_rows()))
    with pytest.raises(NotMovable, match="waits for a lock"):
        await ash.client.adopt(pid, "home")
    await goes_on(ash, pid, shell)
    assert await waiter.wait() == 0


@pytest.mark.long
@pytest.mark.parametrize("within_s", [600, 0])
async def test_a_program_that_locks_again_before_its_stop_is_tried_for_a_time(root, ash, shell, monkeypatch, within_s):
    (root / "relocking.py").write_text(RELOCKING_HOLDER)
    (races := root / "races").write_text("x" * (hold.TRIES + 1))
    monkeypatch.setattr(hold, "HOLDER", (str(root / "relocking.py"), str(races)))
    monkeypatch.setattr(hold, "RELOCKED_S", within_s)
    pid = await shell.run(asking(root))
    if not within_s:
        with pytest.raises(OmError, match="has just locked /lock"):
            await ash.client.adopt(pid, "home")
        await goes_on(ash, pid, shell)
        return
    await adopted(ash, pid, "home")
    assert races.read_text() == ""
    shell.type("quit\n")
    await shell.ends_with("42")


@pytest.mark.long
async def test_a_program_stays_while_it_is_in_a_transaction(root, ash, shell):
    code = "import sqlite3; base = sqlite3.connect('base'); base.execute('begin immediate')"
    pid = await running(root, shell, code)
    assert "transaction" in [check.code for check in (await ash.client.plan_process(pid)).checks]
    with pytest.raises(OmError, match="is in a transaction on"):
        await ash.client.adopt(pid, "home")
    await goes_on(ash, pid, shell)


@pytest.mark.long
@pytest.mark.parametrize("is_rolled_back", [False, True])
async def test_code_below_the_program_still_follows_its_file(root, ash, shell, monkeypatch, is_rolled_back):
    def fail(*_):
        raise CheckpointFailed("not today")

    (root / "code").write_bytes(b"old".ljust(4096))
    pid = await running(root, shell, LOW_CODE)
    if is_rolled_back:
        monkeypatch.setattr(LocalCopy, "take_restored", fail)
        with pytest.raises(OmError, match="not today"):
            await ash.client.adopt(pid, "home")
    else:
        await adopted(ash, pid, "home")
    with (root / "code").open("r+b") as file:
        file.write(b"new")
    shell.type("quit\n")
    await shell.see("code b'new' r-xp")
    await shell.ends_with("42")


@pytest.mark.parametrize(("error", "is_tried_again"), [(HalfRead, True), (ValueError, False)])
def test_a_program_that_was_stopped_at_a_bad_moment_is_tried_again(error, is_tried_again):
    with pytest.raises(Refused) as refused, holder._as_refusals():
        raise error("just now")
    assert refused.value.fields.get("transient", False) is is_tried_again


@pytest.mark.long
@pytest.mark.parametrize("nth_look", [1, 2], ids=["running", "frozen"])
async def test_an_obstacle_of_a_moment_does_not_prevent_an_adoption(root, ash, shell, monkeypatch, nth_look):
    pid = await running(root, shell, SERVER)
    inspect, looks = Adoptions._inspect, itertools.count(1)
    waiting = Check.refusal("unix_waiting", "a caller waits", "Try again in a moment.", True)

    async def once_with_a_caller(*given, **named):
        found = await inspect(*given, **named)
        return replace(found, checks=(*found.checks, waiting)) if next(looks) == nth_look else found

    monkeypatch.setattr(Adoptions, "_inspect", once_with_a_caller)
    await adopted(ash, pid, "home")
    assert (next(looks), answer(root)) == (4, b"here")
    shell.type("quit\n")
    await shell.ends_with("42")
