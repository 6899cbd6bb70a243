"""Another machine over the user's own OpenSSH: which names are names, and how ssh is called (SECURITY section 8).

Nothing of ssh's configuration is changed, host keys are checked as the user has it, no agent and no X11 goes along.
What comes back is another machine's word: bounded here, and for whoever reads it to distrust.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shlex
import signal
from typing import NoReturn

import msgspec

from omcore.common import remedies
from omcore.common.text import clean
from omcore.errors import OmError, UsageError

FIXED = ("-a", "-x", "-o", "ClearAllForwardings=yes", "-o", "RemoteCommand=none")
ALIVE = ("-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=3")  # a cut line shows within 20 s
MAX_HOST = 255
MAX_ERROR_BYTES = 16 * 1024
NO_SSH = "There is no ssh on this machine."

END_S = 2.0
CONNECT_S = 10  # of one that nobody watches
LOGIN_S = 120.0  # somebody may have to type a passphrase
_HOST = re.compile(r"[A-Za-z0-9._:@%-]+")
_NOT_FOUND = 127
_SSH_FAILED = 255


def check_host(host: str) -> str:
    """The host, if ssh may be given it as a name; raises UsageError for what could be anything else."""
    user, _, name = host.rpartition("@")
    good = _HOST.fullmatch(host) and len(host) <= MAX_HOST and host.count("@") <= 1
    if not good or not name or name.startswith("-") or user.startswith("-") or host.startswith("@"):
        raise UsageError(f"{clean(host, 80)!r} is no host name.", "for example ash, or ana@ash.example.org")
    return host


def remote_command(program: str, *words: str) -> str:
    """One word for the login shell there, whichever that is; `program` is looked for where pip puts it, too."""
    call = " ".join(shlex.quote(word) for word in (program, *words))
    return "exec sh -c " + shlex.quote(f'PATH="$PATH:$HOME/.local/bin:/usr/local/bin"; exec {call}')


def options(*, terminal: bool = False, alone: bool = False, packed: bool = False) -> tuple[str, ...]:
    """How ssh is called, up to the host; `alone`: nobody is at hand to type a passphrase; `packed`: compressed."""
    asks = ("-o", "BatchMode=yes", "-o", f"ConnectTimeout={CONNECT_S}") if alone else ()
    return (
        "ssh",
        "-t" if terminal else "-T",
        *FIXED,
        *(("-C",) if packed else ()),
        *(() if terminal else ALIVE),
        *asks,
        "--",
    )


def become(host: str, command: str, *, terminal: bool) -> NoReturn:
    """Become ssh, running this there: its terminal, signals and exit status are what its user knows.

    Raises UsageError for what is no host name, OmError where there is no ssh.
    """
    words = (*options(terminal=terminal), check_host(host), command)
    try:
        os.execvp("ssh", words)
    except FileNotFoundError as error:
        raise OmError(NO_SSH, remedies.install("openssh-client")) from error


class Session(msgspec.Struct):
    """A program that runs on another machine, with its standard streams."""

    host: str
    process: asyncio.subprocess.Process
    alone: bool = False  # nobody is at hand to type a passphrase

    @classmethod
    async def open(cls, host: str, command: str, *, alone: bool = False, packed: bool = False) -> Session:
        """Call ssh; `alone`: nobody is at hand to type a passphrase; `packed`: for figures and lists over slow lines.

        Raises UsageError for what is no host name, OmError where there is no ssh.
        """
        try:
            process = await asyncio.create_subprocess_exec(
                *options(alone=alone, packed=packed),
                check_host(host),
                f"echo; {command}",  # ends a line that the login has begun
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                limit=MAX_ERROR_BYTES,
            )
        except FileNotFoundError as error:
            raise OmError(NO_SSH, remedies.install("openssh-client")) from error
        return cls(host, process, alone)

    async def failure(self) -> OmError:
        """Why it ended, in one sentence."""
        assert self.process.stderr is not None
        if self.process.stdin is not None:
            self.process.stdin.close()
        said = b""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(END_S):
                said = await self.process.stderr.read(MAX_ERROR_BYTES)
                await self.process.wait()
                await _closed(self.process.stdin)
        lines = [line.strip() for line in said.decode("utf-8", "replace").splitlines() if line.strip()]
        last = clean(lines[-1], 200) if lines else "it said nothing"
        if self.process.returncode == _NOT_FOUND:
            hint = "Install it there, or say where it is: --program PATH"
            return OmError(f"omview was not found on {self.host}.", hint)
        if self.process.returncode == _SSH_FAILED:
            return self._no_login(lines, last)
        return OmError(f"{self.host} did not do it: {last}")

    def _no_login(self, lines: list[str], last: str) -> OmError:
        """What ssh's own words mean, as far as it is known."""
        host = self.host
        if any("REMOTE HOST IDENTIFICATION HAS CHANGED" in line for line in lines):
            text = f"The host key of {host} is not the one that ssh knows: another machine may be in its place."
            return OmError(text, "If you know why, for example a new installation: ssh-keygen -R NAME")
        if "Host key verification failed" in last:
            return OmError(f"ssh does not know the host key of {host} yet.", f"Log in once: ssh {host}")
        if self.alone and re.search(r"Permission denied \(.*(password|keyboard-interactive)", last):
            text = f"{host} asks for a password, and nobody is there to type it."
            return OmError(text, f"Give it your key once: ssh-copy-id {host}")
        denied = "Permission denied (" in last
        hint = f"Is it the right user? Then give it your key once: ssh-copy-id {host}" if denied else f"Try: ssh {host}"
        return OmError(f"ssh could not log in to {host}: {last}", hint)

    async def close(self) -> None:
        """Hang up; ssh ends by itself, or is ended."""
        stdin, pid = self.process.stdin, self.process.pid
        if stdin is not None:
            stdin.close()
        ended = asyncio.gather(
            self.process.wait(), _closed(stdin), *map(_skip, (self.process.stdout, self.process.stderr))
        )
        # Who waits here may be ended as well, by one who quits the app: then nobody asks how it went.
        ended.add_done_callback(lambda done: done.cancelled() or done.exception())
        try:
            async with asyncio.timeout(END_S):
                await asyncio.shield(ended)
        except TimeoutError:
            # Not Popen's own call: that looks whether it has ended, and takes the end away from who waits for it.
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            try:
                async with asyncio.timeout(END_S):
                    await asyncio.shield(ended)
            except TimeoutError:  # what ssh had called, such as a ProxyCommand, lives on and holds its pipes
                ended.cancel()
                self.process._transport.close()  # type: ignore[attr-defined]  # there is no other way to let go of them
                await asyncio.gather(ended, return_exceptions=True)


async def _closed(writer: asyncio.StreamWriter | None) -> None:
    """Take the error of a pipe that ssh has not read; Python 3.11.2 would print it with a traceback."""
    if writer is not None:
        with contextlib.suppress(OSError):
            await writer.wait_closed()


async def _skip(reader: asyncio.StreamReader | None) -> None:
    """Read what still comes: asyncio takes a process for running as long as a pipe of it is not at its end."""
    while reader is not None and await reader.read(MAX_ERROR_BYTES):
        pass
