"""The other side of `omview --host`: connects the control socket with standard input and output of an ssh login."""

from __future__ import annotations

import asyncio
import contextlib
import os

from omcore.client import dial
from omcore.errors import OmError
from omcore.protocol.codec import MAX_CONTROL_BYTES
from omcore.protocol.requests import CONTROL, FOLLOWING, LOOKING, Failed, Hello
from omcore.runtime.control_socket import HEAD, frame

CHUNK = 64 * 1024
NOT_HERE = Failed("Refused", "This login is read-only.", "It is restricted to omview stdio --read-only.")


async def carry(read_only: bool) -> None:
    """Relay between stdin/stdout and the control socket until one closes.  `read_only` refuses modifying requests."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=CHUNK)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(0, "rb", 0, closefd=False))
    transport, protocol = await loop.connect_write_pipe(
        asyncio.streams.FlowControlMixin, os.fdopen(1, "wb", 0, closefd=False)
    )
    writer = asyncio.StreamWriter(transport, protocol, None, loop)
    try:
        engine, to_engine = await dial()
    except OmError as error:
        writer.write(frame(0, Failed(type(error).__name__, error.text, error.hint, error.code)))
        with contextlib.suppress(ConnectionError):
            await writer.drain()
        return
    onward = _only_queries(reader, to_engine, writer) if read_only else _all(reader, to_engine)
    back = _whole_frames(engine, writer) if read_only else _all(engine, writer)
    ways = {asyncio.create_task(onward), asyncio.create_task(back)}
    _, open_ways = await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
    for way in open_ways:
        way.cancel()
    await asyncio.gather(*ways, return_exceptions=True)


async def _all(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Pass every byte on until one end closes."""
    with contextlib.suppress(ConnectionError):
        while data := await reader.read(CHUNK):
            writer.write(data)
            await writer.drain()


async def _whole_frames(engine: asyncio.StreamReader, front_end: asyncio.StreamWriter) -> None:
    """Pass the engine's replies on frame by frame, so that a refusal is never written into the middle of one."""
    with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
        while head := await engine.readexactly(HEAD.size):
            front_end.write(head + await engine.readexactly(HEAD.unpack(head)[0]))
            await front_end.drain()


async def _only_queries(
    reader: asyncio.StreamReader, engine: asyncio.StreamWriter, front_end: asyncio.StreamWriter
) -> None:
    """Forward read-only requests, and refuse others here.  Invalid frames end the connection."""
    looking: set[int] = set()
    with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
        while True:
            head = await reader.readexactly(HEAD.size)
            length, number = HEAD.unpack(head)
            if not 0 < length <= MAX_CONTROL_BYTES:
                return
            body = await reader.readexactly(length)
            kind = CONTROL.kinds.get(body[0])
            if kind in LOOKING or (kind is Hello and number == 0):
                looking.add(number)
            elif number not in looking or kind not in FOLLOWING:
                front_end.write(frame(number, NOT_HERE))
                continue
            engine.write(head + body)
            await engine.drain()
