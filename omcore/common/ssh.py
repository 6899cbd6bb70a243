"""Runs commands on another machine through the user's own OpenSSH, and validates host names (docs/design/security.md).

The user's ssh configuration and host key checks apply unchanged; neither the agent nor X11 is forwarded.
Output from the other machine is limited in size here, and callers must treat it as untrusted.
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
ALIVE = ("-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=3")  # detects a broken link within 20 s
MAX_HOST = 255
MAX_ERROR_BYTES = 16 * 1024
NO_SSH = "There is no ssh on this machine."
FULL_PATH = 'PATH="$PATH:$HOME/.local/bin:/usr/local/bin"'
MAX_COMMAND = 128 * 1024 - 1  # the kernel's limit for one argument, on both machines

END_S = 2.0
CONNECT_S = 10  # for unattended logins
LOGIN_S = 120.0  # somebody may have to type a passphrase
_HOST = re.compile(r"[A-Za-z0-9._:@%-]+")
_UNSAFE_IN_QUOTES = re.compile(rb"[^ -~]|['!\\]")
_UNSAFE_IN_FORMAT = re.compile(_UNSAFE_IN_QUOTES.pattern + rb'|["$`%]')
_NOT_FOUND = 127
_SSH_FAILED = 255


def check_host(host: str) -> str:
    """Return `host` if ssh can only read it as a host name; otherwise raise UsageError."""
    user, _, name = host.rpartition("@")
    good = _HOST.fullmatch(host) and len(host) <= MAX_HOST and host.count("@") <= 1
    if not good or not name or name.startswith("-") or user.startswith("-") or host.startswith("@"):
        raise UsageError(f"{clean(host, 80)!r} is not a valid host name.", "for example ash, or ana@ash.example.org")
    return host


def remote_command(program: str, *words: str) -> str:
    """Return a command string for any remote login shell; `program` is also searched for in pip's directories."""
    call = " ".join(shlex.quote(word) for word in (program, *words))
    return in_sh(f"{FULL_PATH}; exec {call}")


def in_sh(script: str) -> str:
    """Return a command string with which any login shell hands this script to sh unchanged.

    Shells disagree even about single quotes: tcsh expands "!" and ends the command at a newline, and fish halves
    backslashes.  So such a script travels as octal escapes, which sh decodes; the other side needs nothing of ours.
    """
    data = os.fsencode(script)
    if _UNSAFE_IN_QUOTES.search(data):
        escaped = _UNSAFE_IN_FORMAT.sub(lambda found: b"\\%03o" % found[0][0], data)
        data = b'eval "$(printf -- "%s")"' % escaped
    return f"exec sh -c '{data.decode()}'"


def options(*, terminal: bool = False, alone: bool = False, packed: bool = False) -> tuple[str, ...]:
    """Return ssh's arguments up to the host.  `alone` disables prompts; `packed` enables compression."""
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
    """Replace this process with ssh running `command`, so terminal, signals and exit status behave as usual.

    Raises UsageError for an invalid host name or too long a command, OmError if there is no ssh.
    """
    if len(command) > MAX_COMMAND:
        raise UsageError("The command is too long for ssh.", f"Put it into a script on {check_host(host)}.")
    words = (*options(terminal=terminal), check_host(host), command)
    try:
        os.execvp("ssh", words)
    except FileNotFoundError as error:
        raise OmError(NO_SSH, remedies.install("openssh-client")) from error


class Session(msgspec.Struct):
    """A program that runs on another machine, with its standard streams."""

    host: str
    process: asyncio.subprocess.Process
    alone: bool = False  # unattended: nobody can type a passphrase

    @classmethod
    async def open(cls, host: str, command: str, *, alone: bool = False, packed: bool = False) -> Session:
        """Start ssh.  `alone` disables prompts; `packed` enables compression, for metrics over slow links.

        Raises UsageError for an invalid host name, OmError if there is no ssh.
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
        """Return an error that explains why the ssh session ended."""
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
        last = clean(lines[-1], 200) if lines else "no error message"
        if self.process.returncode == _NOT_FOUND:
            hint = "Install it there, or say where it is: --program PATH"
            return OmError(f"omview was not found on {self.host}.", hint)
        if self.process.returncode == _SSH_FAILED:
            return self._no_login(lines, last)
        return OmError(f"{self.host} reported an error: {last}")

    def _no_login(self, lines: list[str], last: str) -> OmError:
        """Translate ssh's messages about a failed login into an error with a hint."""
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
        """Close the connection, and kill ssh if it does not exit."""
        stdin, pid = self.process.stdin, self.process.pid
        if stdin is not None:
            stdin.close()
        ended = asyncio.gather(
            self.process.wait(), _closed(stdin), *map(_skip, (self.process.stdout, self.process.stderr))
        )
        # This task may be cancelled when the user quits the app; then nobody else retrieves the result.
        ended.add_done_callback(lambda done: done.cancelled() or done.exception())
        try:
            async with asyncio.timeout(END_S):
                await asyncio.shield(ended)
        except TimeoutError:
            # Popen.kill() polls first, which could take the exit status away from the waiter.
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            try:
                async with asyncio.timeout(END_S):
                    await asyncio.shield(ended)
            except TimeoutError:  # a child of ssh, such as a ProxyCommand, still holds its pipes
                ended.cancel()
                self.process._transport.close()  # type: ignore[attr-defined]  # there is no other way to let go of them
                await asyncio.gather(ended, return_exceptions=True)


async def _closed(writer: asyncio.StreamWriter | None) -> None:
    """Wait for ssh's stdin to close and discard any error."""
    if writer is not None:
        with contextlib.suppress(OSError):
            await writer.wait_closed()


async def _skip(reader: asyncio.StreamReader | None) -> None:
    """Discard remaining output: asyncio considers a process running until all its pipes reach EOF."""
    while reader is not None and await reader.read(MAX_ERROR_BYTES):
        pass
