"""One ssh login to a watched machine: sends questions and returns the lines of the answers."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from pathlib import Path

from omcore.common.ssh import CONNECT_S, Session, in_sh
from omcore.errors import OmError, PeerUnreachable

THERE = Path(__file__).with_name("there.sh")
GREETING = b"omview-look 1\n"
END = b".\n"
MAX_LINES = 200  # that a remote login may print first
ANSWER_S = 20.0
MAX_ANSWER_BYTES = 16 << 20


def command(size: int) -> str:
    """Return the command for the remote login shell that runs the script we send."""
    return in_sh(f'eval "$(dd bs=1 count={size} 2>/dev/null)"')


class Login:
    """The script at the other end of an ssh connection, which answers one question at a time."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._turn = asyncio.Lock()
        self._over = False

    @classmethod
    async def open(cls, host: str) -> Login:
        """Log in with keys or an agent, never asking for a password.  Raises OmError with the reason."""
        script = await asyncio.to_thread(THERE.read_bytes)
        session = await Session.open(host, command(len(script)), alone=True, packed=True)
        login = cls(session)
        try:
            login._write(script)
            await login._greeted()
        except BaseException:
            with contextlib.suppress(ProcessLookupError):
                os.kill(session.process.pid, signal.SIGTERM)  # it may wait for a machine that is off
            await session.close()
            raise
        return login

    async def _greeted(self) -> None:
        stdout = self._session.process.stdout
        assert stdout is not None
        try:
            async with asyncio.timeout(2 * CONNECT_S):
                for _ in range(MAX_LINES):
                    line = await stdout.readline()
                    if line == GREETING:
                        return
                    if not line:
                        raise await self._session.failure()
        except TimeoutError:
            raise PeerUnreachable(f"{self._session.host} did not answer.") from None
        except ValueError:  # a line without end
            pass
        raise OmError(f"{self._session.host} has no shell that omview understands.", "It needs sh, grep and /proc.")

    async def ask(self, question: str) -> list[str]:
        """Send a query to the remote script and return its reply as lines.  A cancelled call still drains the reply.

        Raises PeerUnreachable if the connection is gone or the answer is invalid; then the login is over.
        """
        return await asyncio.shield(asyncio.ensure_future(self._ask(question)))

    async def _ask(self, question: str) -> list[str]:
        stdout = self._session.process.stdout
        assert stdout is not None
        lines: list[str] = []
        left = MAX_ANSWER_BYTES
        async with self._turn:
            if self._over:
                raise self._cut()
            self._write(question.encode("ascii") + b"\n")
            try:
                async with asyncio.timeout(ANSWER_S):
                    while (line := await stdout.readline()) != END:
                        left -= len(line)
                        if not line or left < 0:
                            break
                        lines.append(line.rstrip(b"\n").decode(errors="surrogateescape"))
                    else:
                        return lines
            except TimeoutError, ValueError:
                pass
            self._over = True
        raise self._cut()

    def _cut(self) -> PeerUnreachable:
        return PeerUnreachable(f"The connection to {self._session.host} was cut.")

    def _write(self, data: bytes) -> None:
        stdin = self._session.process.stdin
        assert stdin is not None
        if not stdin.is_closing():
            stdin.write(data)

    async def close(self) -> None:
        """Close the connection; the script there ends with its input."""
        await self._session.close()
