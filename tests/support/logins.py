"""Logs in to a real sshd, and waits until an engine sees that."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.protocol.requests import SessionsSeen
from omcore.types import SessionView
from tests.support import sshkit
from tests.support.engines.kit import Engine

NEEDS_SSHD = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
    pytest.mark.skipif(sshkit.SSHD is None or shutil.which("ssh") is None, reason="no sshd: make apt"),
    pytest.mark.xdist_group("sshd"),  # they share /run/sshd
]


@asynccontextmanager
async def logged_in(*words: str, stdout=subprocess.DEVNULL) -> AsyncIterator[asyncio.subprocess.Process]:
    """An ssh that is there for as long as the context lasts, unless it ends by itself."""
    client = await asyncio.create_subprocess_exec(
        *words, stdin=subprocess.PIPE, stdout=stdout, stderr=subprocess.DEVNULL
    )
    try:
        yield client
    finally:
        if client.returncode is None:
            client.kill()
        await client.wait()


async def seen(engine: Engine, true: Callable[[SessionsSeen], object]) -> SessionsSeen:
    """Ask until it is as wished."""
    async with asyncio.timeout(30):
        while True:
            answer = await engine.client.sessions()
            if true(answer):
                return answer


def running(answer: SessionsSeen, command: str) -> list[SessionView]:
    return [one for one in answer.sessions if one.front.endswith(command)]
