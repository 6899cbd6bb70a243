"""The kernel's word about real processes of several users, asked as a system engine asks it."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from omcore.errors import Refused, UsageError
from omcore.host.criu import Criu
from omcore.host.linux import procfs
from omcore.preflight.needs import Needs
from omcore.preflight.steps import Compare, compare
from omcore.types import Account, Actor, Machine
from omcore.users import accounts
from omcore.users.permissions import Permissions
from omcore.users.rules import ProcessAction

pytestmark = [pytest.mark.io, pytest.mark.skipif(os.geteuid() != 0, reason="becomes other users")]

ANA, BOB = Actor(61234, "ana"), Actor(61235, "bob")  # nobody's: numbers are all that the kernel asks for


@pytest.fixture
def acting(monkeypatch: pytest.MonkeyPatch) -> Iterator[Permissions]:
    monkeypatch.setattr(accounts, "account_of", lambda uid, gid=None: Account(uid, uid))
    made = Permissions(system=True)
    yield made
    made.close()


@contextlib.contextmanager
def process(actor: Actor, *command: str) -> Iterator[subprocess.Popen[bytes]]:
    who = [f"--reuid={actor.uid}", f"--regid={actor.uid}", "--clear-groups"]
    child = subprocess.Popen(["setpriv", *who, *command], stdout=subprocess.PIPE)
    try:
        assert child.stdout is not None
        child.stdout.readline()  # its first line: it is that program and that user now
        yield child
    finally:
        child.kill()
        child.wait()


def sleeper(actor: Actor) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
    return process(actor, "sh", "-c", "echo up; exec sleep 600")


def own_errno(actor: Actor, act: Callable[[], object]) -> int:
    """errno of a system call made by a child that is this user: what kill(2) and open(2) themselves say."""
    ours, theirs = os.pipe()
    pid = os.fork()
    if pid == 0:
        number = 0
        try:
            os.setgroups([])
            os.setresgid(actor.uid, actor.uid, actor.uid)
            os.setresuid(actor.uid, actor.uid, actor.uid)
            act()
        except OSError as error:
            number = error.errno or 255
        finally:
            os.write(theirs, bytes((number,)))
            os._exit(0)
    os.waitpid(pid, 0)
    number = os.read(ours, 1)[0]
    os.close(ours)
    os.close(theirs)
    return number


async def test_a_process_is_its_users_and_nobody_elses(acting: Permissions) -> None:
    """Attack case 20: same errno as kill(2) or open(2)."""
    with sleeper(ANA) as child:
        start = procfs.start_of(child.pid)
        for action in ProcessAction:
            await acting.may(ANA, action, child.pid, start)
            with pytest.raises(Refused, match=f"You may not {action.value} process {child.pid}"):
                await acting.may(BOB, action, child.pid, start)
        with pytest.raises(Refused, match="not yours"):
            await acting.signal(BOB, child.pid, start, signal.SIGKILL)
        assert child.poll() is None

        helper = acting.helper
        assert helper is not None
        for actor in (ANA, BOB):
            account = Account(actor.uid, actor.uid)
            asked = helper.ask(account, "signal", pid=child.pid, start=start, signum=0)["errno"]
            assert asked == own_errno(actor, lambda: os.kill(child.pid, 0))
            asked = helper.ask(account, "read", pid=child.pid, start=start)["errno"]
            assert asked == own_errno(actor, lambda: os.close(os.open(f"/proc/{child.pid}/environ", os.O_RDONLY)))

        await acting.signal(ANA, child.pid, start, signal.SIGTERM)
        assert child.wait() == -signal.SIGTERM


async def test_root_may_do_all(acting: Permissions) -> None:
    with sleeper(ANA) as child:
        await acting.may(Actor(0, "root"), ProcessAction.ADOPT, child.pid)
        await acting.signal(Actor(0, "root"), child.pid, 0, signal.SIGTERM)
        assert child.wait() == -signal.SIGTERM


async def test_root_signals_what_may_not_be_read_as_its_user(acting: Permissions) -> None:
    """As a shim is; and root may have no right to signal others."""
    hide = "import ctypes, time; ctypes.CDLL(None).prctl(4, 0); print('up', flush=True); time.sleep(600)"
    with process(ANA, "/usr/bin/python3", "-c", hide) as child:
        assert accounts.owner_of(child.pid) == Account(ANA.uid, ANA.uid)
        await acting.signal(Actor(0, "root"), child.pid, 0, signal.SIGTERM)
        assert child.wait() == -signal.SIGTERM


async def test_a_set_uid_program_may_be_killed_but_not_moved(acting: Permissions, tmp_path: Path) -> None:
    """Attack case 21: who started it may signal it, as kill(2) says; its memory is not his."""
    place = Path("/var/tmp") / f"omacting-{os.getpid()}"  # /dev/shm is mounted with nosuid
    place.mkdir(mode=0o755)
    try:
        program = Path(shutil.copy(shutil.which("sleep") or "/bin/sleep", place / "nap"))
        os.chown(program, BOB.uid, BOB.uid)
        os.chmod(program, 0o4755)
        with process(ANA, "sh", "-c", f"echo up; exec {program} 600") as child:
            wait_for_name(child.pid, "nap")
            await acting.may(ANA, ProcessAction.SIGNAL, child.pid)
            await acting.may(ANA, ProcessAction.LOCK, child.pid)
            for action in (ProcessAction.MIGRATE, ProcessAction.ADOPT, ProcessAction.EXAMINE):
                for actor in (ANA, BOB):
                    with pytest.raises(Refused, match="You may not"):
                        await acting.may(actor, action, child.pid)
    finally:
        shutil.rmtree(place)


def wait_for_name(pid: int, name: str) -> None:
    while Path(f"/proc/{pid}/comm").read_text().strip() != name:
        os.sched_yield()


async def test_a_pid_that_was_used_again_is_not_signalled(acting: Permissions) -> None:
    """Attack case 22, its first half: the start time that was seen is part of the name."""
    with sleeper(ANA) as child:
        with pytest.raises(UsageError, match="has ended"):
            await acting.signal(ANA, child.pid, procfs.start_of(child.pid) - 1, signal.SIGKILL)
        with pytest.raises(UsageError, match="has ended"):
            await acting.may(ANA, ProcessAction.MIGRATE, child.pid, procfs.start_of(child.pid) - 1)
        assert child.poll() is None
    with pytest.raises(UsageError, match="has ended"):
        await acting.may(ANA, ProcessAction.SIGNAL, child.pid)


async def test_a_helper_that_died_is_started_again(acting: Permissions) -> None:
    with sleeper(ANA) as child:
        await acting.may(ANA, ProcessAction.SIGNAL, child.pid)
        assert acting.helper is not None
        process = acting.helper._client.process
        assert process is not None
        process.kill()
        process.wait()
        await acting.may(ANA, ProcessAction.SIGNAL, child.pid)


def test_what_a_deed_becomes_it_stays() -> None:
    """No saved id, no group, no capability is left in the child."""
    acting = Permissions(system=True)
    helper = acting.helper
    assert helper is not None
    try:
        told = helper.ask(Account(61234, 61235, (61235, 61240)), "who")
    finally:
        acting.close()
    fields = dict(line.split(":\t", 1) for line in told["status"].splitlines() if ":\t" in line)
    assert fields["Uid"].split() == ["61234"] * 4
    assert fields["Gid"].split() == ["61235"] * 4
    assert fields["Groups"].split() == ["61235", "61240"]
    assert [fields[name] for name in ("CapPrm", "CapEff", "CapAmb")] == ["0" * 16] * 3


async def test_an_engine_of_ones_own_asks_as_itself() -> None:
    acting = Permissions(system=False)
    await acting.may(Actor(os.getuid()), ProcessAction.MIGRATE, os.getpid())
    with pytest.raises(UsageError, match="has ended"):
        await acting.may(Actor(os.getuid()), ProcessAction.MIGRATE, 0)
    assert acting.helper is None


def test_what_is_asked_as_a_user_hears_how_its_own_children_end() -> None:
    """CRIU is asked about the other node's CPU by a child of the helper, and what it says against it counts."""
    acting, place = Permissions(system=True), Path("/dev/shm") / f"omcpu-{os.getpid()}"
    place.mkdir(mode=0o755)
    try:
        criu = place / "criu"
        criu.write_text("#!/bin/sh\necho '(00.1) Error (cpu.c:1): CPU lacks avx512' >&2\nexit 1\n")
        criu.chmod(0o755)
        here = Machine("x86_64", "6.1.0", "", "", (4, 2), "cpu", (), b"this")
        needs = Needs("job", os.uname().machine, 61234, 61234, "ana", 0, (4, 2), (), ("/",), machine=here)
        there = Machine("x86_64", "6.1.0", "", "", (4, 2), "cpu", (), b"that")
        question = Compare(needs, (4, 2), 1 << 40, "/dev/shm", there, Criu((str(criu),), (4, 2)), True)
        checks = acting.as_user(Account(61234, 61234)).call(compare, question)
        assert [check.code for check in checks] == ["cpu"]
        assert "avx512" in checks[0].text
        other = Account(61235, 61235)  # a job's numbers must be those of whom it would run as
        assert "user_differs" in [check.code for check in acting.as_user(other).call(compare, question)]
    finally:
        acting.close()
        shutil.rmtree(place)
