"""Logins that no sshd holds: the real mosh, an editor's terminals, and terminals that only look like a login."""

import asyncio
import os
import pty
import shlex
import shutil
import subprocess
import sys
import termios
from contextlib import asynccontextmanager

import pytest

from omcore.host.linux.proc import stat
from omview.disconnecting import end_session
from omview.model.session_groups import in_front
from tests.support.logins import NEEDS_SSHD, logged_in, running, seen

pytestmark = NEEDS_SSHD

MARK = f"{os.getpid()}7"  # tests that run side by side see each other's sessions
PYTHON = os.path.realpath(sys.executable)
SERVER = """
import os, pty, sys
for command in sys.argv[1:]:
    pid, master = pty.fork()
    if not pid:
        os.execlp("bash", "bash", "--norc", "-ic", command + "; true")
sys.stdin.read()
"""


@asynccontextmanager
async def in_a_terminal(*words, **environment):
    """Run a program as the leader of a new terminal, and yield a reader of what it shows."""
    master, slave = pty.openpty()
    termios.tcsetwinsize(slave, (24, 200))
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), slave)
    program = await asyncio.create_subprocess_exec("setsid", "-c", *words, env=os.environ | environment, **streams)
    os.close(slave)
    reader = asyncio.StreamReader()
    with os.fdopen(master, "rb", buffering=0) as screen:
        pipe, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(reader), screen
        )
        try:
            yield program, reader
        finally:
            if program.returncode is None:
                program.kill()
            await program.wait()
            pipe.close()


@pytest.mark.skipif(not shutil.which("mosh-server"), reason="no mosh: make test-rest")
async def test_a_mosh_login_is_shown_told_and_disconnected(ash, there):
    command = f"sleep 1011.{MARK}"
    server = f"LC_ALL=C.UTF-8 mosh-server new -i 127.0.0.1 -- bash --norc -ic '{command}; true'"
    async with logged_in(*there.words(server, terminal=False), stdout=subprocess.PIPE) as ssh:
        port, key = (await ssh.stdout.read()).decode().partition("MOSH CONNECT ")[2].split()[:2]
    client = in_a_terminal("mosh-client", "127.0.0.1", port, MOSH_KEY=key, LC_ALL="C.UTF-8", TERM="xterm")
    async with client as (program, screen), asyncio.timeout(50):
        answer = await seen(ash, lambda answer: running(answer, command))
        (one,) = running(answer, command)
        assert (in_front(one), one.detached, one.came_by.far_address) == (f"mosh: {command}", False, "127.0.0.1")
        assert not [other for other in answer.sessions if other.detached and MARK in other.front]
        await ash.client.tell(one.key, "six")
        await screen.readuntil(b"six")
        await end_session(ash.client, one, "ash")
        assert await program.wait() == 0


async def test_each_terminal_of_an_editor_is_a_login_that_ends_alone(ash, there, root):
    node = root / ".vscode-server/bin/node"
    node.parent.mkdir(parents=True)
    node.symlink_to(PYTHON)
    first, second = f"sleep 1012.{MARK}", f"sleep 1013.{MARK}"
    async with logged_in(*there.words(shlex.join([str(node), "-c", SERVER, first, second]) + "; true", terminal=False)):
        answer = await seen(ash, lambda answer: running(answer, first) and running(answer, second))
        (one,), (other,) = running(answer, first), running(answer, second)
        assert (in_front(one), one.ssh, one.count) == (f"VS Code: {first}", True, 2)
        assert one.tty != other.tty
        (connection,) = [some for some in answer.sessions if not some.tty and some.came_by == one.came_by]
        assert (connection.through, connection.count) == ("VS Code", 2)
        await end_session(ash.client, one, "ash")
        answer = await seen(ash, lambda answer: not running(answer, first))
        assert [some.key for some in running(answer, second)] == [other.key]


async def test_a_terminal_is_named_after_its_program_and_one_inside_it_is_no_second_login(ash):
    command = f"sleep 1014.{MARK}"
    inner = shlex.join([sys.executable, "-Sc", "import pty, sys; pty.spawn(sys.argv[1:])", *command.split()])
    async with in_a_terminal("bash", "--norc", "-ic", f"{inner}; true", SSH_CONNECTION=""):

        def holding(answer):
            return [one for one in answer.sessions if command in [proc.command for proc in one.procs]]

        (one,) = holding(await seen(ash, holding))
        assert (one.through, one.count) == (stat(os.getpid()).name, 3)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs a mount")
async def test_a_terminal_of_another_namespace_is_not_taken_for_ours_of_that_number(ash):
    command = f"sleep 1015.{MARK}"
    mounted = 'mount -t devpts -o newinstance devpts /dev/pts && mount --bind /dev/pts/ptmx /dev/ptmx && exec "$@"'
    async with in_a_terminal("cat"):  # so a pts/0 exists here
        words = "unshare", "-m", "sh", "-c", mounted, "sh", sys.executable, "-Sc", SERVER, command
        server = await asyncio.create_subprocess_exec(*words, stdin=subprocess.PIPE, start_new_session=True)
        try:
            await seen(ash, lambda _: subprocess.run(["pgrep", "-xf", command], capture_output=True).stdout)
            async with in_a_terminal("sleep", f"1016.{MARK}"):  # a reading that shows it began later
                answer = await seen(ash, lambda answer: running(answer, f"sleep 1016.{MARK}"))
            assert not running(answer, command)
        finally:
            await server.communicate(b"\n")
