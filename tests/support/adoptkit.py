"""A real bash in a terminal of its own, and what runs in it: for the tests of adopting."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import sys
import termios
from pathlib import Path

import pytest

from omcore.host.linux.kernel import yama
from omcore.types import Account
from tests.support.engines.kit import Engine
from tests.support.lab.cluster import Screen

may_adopt = pytest.mark.skipif(bool(os.geteuid() and yama.scope()), reason="Yama: see tests/kernels")

ALONE = """
import os, signal, sys, warnings  # what execvp() needs, before we are somebody who cannot read it
signal.signal(signal.SIGHUP, signal.SIG_DFL)
os.closerange(3, 1024)
if who := [[int(word) for word in words.split(",") if word] for words in sys.argv[1:]]:
    os.setgroups(who[2])
    os.setresgid(*who[1] * 3)
    os.setresuid(*who[0] * 3)
start_up = ["--rcfile", "bashrc"] if os.path.exists("bashrc") else ["--norc"]
os.execvp("bash", ["bash", *start_up, "--noprofile", "-i"])
"""
"""What the tests' own parents left open must not lead out of the tree, nor what they ignore (nohup) be ignored here."""

_BASH = "export PS1='$ '; exec bash --norc --noprofile -i"
LAB_SHELL = f"import os; os.closerange(3, 1024); os.execvp('script', ['script', '-qec', {_BASH!r}, '/dev/null'])"
"""A terminal and a session of the host's own; what the tests' own parents left open must not lead out of the tree."""

ASKING = """
import os, sys, threading
threading.Thread(target=threading.Event().wait, daemon=True).start()
print("rea" + "dy", os.getpid(), flush=True)
for line in iter(lambda: input("? "), "quit"):
    print("got", line, os.getpid(), *os.get_terminal_size(), flush=True)
sys.exit(42)
"""
"""Answers each line with its own PID and window until it is told to end; it has a thread beside."""


class Shell(Screen):
    """An interactive bash that the engine did not start.  It reads `bashrc`, if its directory has that."""

    def __init__(self, cwd: Path, account: Account | None = None, cols: int = 80) -> None:
        """`account`: whose it is, if not our own."""
        who = [str(account.uid), str(account.gid), ",".join(map(str, account.groups))] if account else []
        super().__init__([sys.executable, "-c", ALONE, *who], cols=cols, cwd=cwd)
        self._uid = account.uid if account else os.geteuid()
        self._started: list[int] = []

    async def see(self, pattern: str, seconds: float = 30.0) -> str:
        """Wait until the pattern appears."""
        return await asyncio.to_thread(self.wait, pattern, seconds)

    def is_raw(self) -> bool:
        """Whether the terminal makes no signals of keys."""
        return not termios.tcgetattr(self._fd)[3] & termios.ISIG

    async def run(self, line: str, ready: str = r"ready (\d+)") -> int:
        """Type a command and wait until it says that it is ready, and its PID."""
        await self.see(r"\$ ")
        self.type(line + "\n")
        found = re.search(ready, await self.see(ready))
        assert found is not None
        self._started.append(int(found[1]))
        return int(found[1])

    def watch(self, pid: int) -> None:
        """A process in it that may become a deputy."""
        self._started.append(pid)

    def hang_up(self) -> None:
        """Close the terminal, as a window is closed."""
        os.close(self._fd)
        self._fd = os.open(os.devnull, os.O_RDWR)

    def close(self) -> None:
        """End bash, and a deputy that a failed test leaves in it."""
        os.seteuid(self._uid)  # root without all of its rights may not kill what is another user's
        try:
            super().close()
            for pid in self._started:
                with contextlib.suppress(OSError):
                    if is_deputy(pid):
                        os.kill(pid, signal.SIGKILL)
        finally:
            os.seteuid(os.getuid())

    async def ends_with(self, status: str) -> None:
        """What bash says of the program that has just ended in it."""
        await self.see(r"\$ ")
        self.type("echo status=${PIPESTATUS[*]}.\n")
        await self.see(rf"status={status}\.")


def asking(root: Path) -> str:
    """The command line of a program that answers."""
    (root / "asking.py").write_text(ASKING)
    return f"{sys.executable} asking.py"


def is_deputy(pid: int) -> bool:
    """Whether the process has become one."""
    return os.readlink(f"/proc/{pid}/exe").startswith("/memfd:omview-deputy ")


def maps_of(pid: int) -> str:
    """What a process has mapped."""
    return Path(f"/proc/{pid}/maps").read_text()


def pss_bytes(pid: int) -> int:
    """Memory that is a process's own share."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("Pss:"))


def job_on(engine: Engine, number: int) -> bool:
    """Whether the one job of this home runs on that node."""
    (job,) = engine.node.jobs.homes.values()
    return engine.node.cluster.number(job.runner) == number


def parent_of(pid: int) -> int:
    """Its parent."""
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def children_of(pid: int) -> list[int]:
    """Its children."""
    return [int(name) for name in os.listdir("/proc") if name.isdigit() and _has_parent(name, pid)]


def _has_parent(name: str, pid: int) -> bool:
    try:
        return parent_of(int(name)) == pid
    except OSError, ValueError:
        return False


CAN_ADOPT = [
    pytest.mark.criu,
    pytest.mark.slow,
    may_adopt,
    pytest.mark.xdist_group("adopt"),
]


async def adopted(engine: Engine, pid: int, to: str) -> None:
    parent = parent_of(pid)
    result = await engine.client.adopt(pid, to)
    assert result.ok
    assert is_deputy(pid)
    assert parent_of(pid) == parent


async def goes_on(engine: Engine, pid: int, shell: Shell) -> None:
    assert not is_deputy(pid)
    assert not engine.node.jobs.homes
    assert not engine.node.jobs.copies
    assert not [*engine.node.jobs.jobs.homes_store.root.iterdir(), *engine.node.images.glob("*-0.1")]
    shell.type("still\n")
    await shell.see(rf"got still {pid}")
    shell.type("quit\n")
    await shell.ends_with("42")
