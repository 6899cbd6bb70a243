"""Connects to an engine: the user's own, the system engine, or one on another machine over ssh."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from omcore import FULL_VERSION, __version__
from omcore.client.socket import SocketClient, error_of
from omcore.common import paths, releases
from omcore.common.engine_socket import AGAIN_S, IN_JOB, PATIENCE_S, inside_job, is_expected
from omcore.common.text import clean
from omcore.errors import NEEDS_UPDATE, EngineUnreachable, NotTrusted, OmError, Refused, RemoteProtocolError
from omcore.protocol import requests
from omcore.protocol.codec import MAX_CONTROL_BYTES, PROTO
from omcore.runtime.control_socket import frame, peer_uid, read_frame
from omcore.types import replace

RESTART = "To replace it while its jobs keep running: omview serve --restart"
GREETING_S = 60.0
"""A slow machine with more busy programs than cores can take that long."""
_EXPECTED, _HUNG_UP = "expected", "hung up"  # values of `OmError.code`


class Elsewhere:
    """Where front ends find their engine, and what they may ask there.  `host` is reached by ssh; "": this machine."""

    host = ""
    looking = False  # allow read-only requests only
    door: Callable[[], Awaitable[socket.socket]] | None = None  # connects to an engine inside this process
    asked = False  # ssh has logged in once and must not prompt again, because the app now owns the screen


async def connect(path: Path | None = None, *, here: bool = False) -> SocketClient:
    """Connect to the user's engine, or else to the system engine, locally or where `Elsewhere` points.

    `here`: ignore `Elsewhere` and use this machine's engine.

    Without `path`, this waits up to a minute for an engine that is restarting.  In a job, it is that of the job's home.

    Raises `EngineUnreachable` when none answers and `NotTrusted` when the socket belongs to somebody else.
    """
    if path is None and Elsewhere.host and not here:
        return await _connect_over(Elsewhere.host)
    if path is not None or (Elsewhere.door is not None and not here):
        return await _greet(*await dial(path, here=here))
    deadline, hung_up = time.monotonic() + PATIENCE_S, False
    while True:
        try:
            return await _greet(*await dial(here=here))
        except EngineUnreachable as error:
            # An engine that is stopping hangs up once; the tunnel of a job does so for as long as its home is away.
            again = error.code == _EXPECTED or (error.code == _HUNG_UP and (inside_job() or not hung_up))
            hung_up |= error.code == _HUNG_UP
            if not again or time.monotonic() > deadline:
                raise _without_home() if inside_job() else error from None
        await asyncio.sleep(AGAIN_S * (4 if hung_up else 1))


async def _greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> SocketClient:
    writer.write(frame(0, requests.Hello()))
    try:
        async with asyncio.timeout(GREETING_S):
            _, answer = await read_frame(reader)
        if isinstance(answer, requests.Failed):
            raise error_of(replace(answer, hint=answer.hint or RESTART))
    except TimeoutError as error:
        writer.close()
        text = f"The engine did not answer within {GREETING_S:.0f} s."
        raise EngineUnreachable(text, "Is this machine overloaded, or the engine stopped? Try again.") from error
    except (asyncio.IncompleteReadError, ConnectionError) as error:
        writer.close()
        raise EngineUnreachable("The engine hung up.", "See its log: omview doctor", code=_HUNG_UP) from error
    except OmError:
        writer.close()
        raise
    client = SocketClient(reader, writer, looking=Elsewhere.looking)
    if isinstance(answer, requests.Hello) and (answer.version, answer.proto) != (FULL_VERSION, PROTO):
        ours = inside_job() or peer_uid(writer.get_extra_info("socket")) == os.getuid()
        text = f"The engine of omview {clean(answer.version, 64)} still runs."
        hint = RESTART if ours else f"{RESTART} (as root)"
        client.other_version = f"{text} {hint}"
        client.outdated = _if_older(answer, text, hint)
    return client


def _if_older(engine: requests.Hello, text: str, hint: str) -> Refused | None:
    is_older = releases.rank(engine.version[:64], engine.proto) < releases.rank(FULL_VERSION, PROTO)
    return Refused(text, hint, code=NEEDS_UPDATE) if is_older else None


async def dial(path: Path | None = None, *, here: bool = False) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a local control socket without sending the greeting; raises the same errors as `connect`.

    Without `path`, use `Elsewhere.door` if set, else the user's engine, else the system engine.
    """
    if path is None and Elsewhere.door is not None and not here:
        return await asyncio.open_unix_connection(sock=await Elsewhere.door(), limit=MAX_CONTROL_BYTES)
    in_job = path is None and inside_job()
    for place in (path,) if path else (IN_JOB,) if in_job else (paths.find_paths().socket, paths.system_socket()):
        try:
            reader, writer = await asyncio.open_unix_connection(str(place), limit=MAX_CONTROL_BYTES)
        except OSError as error:
            if path is None and is_expected(str(place)):
                text = "The engine is starting, and does not answer yet."
                raise EngineUnreachable(text, "Try again, or see its log: omview doctor", code=_EXPECTED) from error
            why = error
        else:
            break
    else:
        raise EngineUnreachable("No engine runs here.", "Start one: omview serve --daemon (or just: omview)") from why
    if in_job:  # only the engine and the job can write to the pod's /run
        return reader, writer
    uid = peer_uid(writer.get_extra_info("socket"))
    if uid not in (os.getuid(), 0):
        writer.close()
        raise NotTrusted(f"{place} is served by uid {uid}, not by you.", f"Remove it: rm {place}")
    return reader, writer


def _without_home() -> EngineUnreachable:
    text = "The engine of this job's home does not answer, or the node that runs the job has none."
    return EngineUnreachable(text, "Outside of the job, see: omview nodes")


async def _connect_over(host: str) -> SocketClient:
    """Connect to the user's engine on another machine: `omview stdio` there, over ssh."""
    from omcore.common import ssh  # most front ends look at this machine

    session = await ssh.Session.open(host, ssh.remote_command("omview", "stdio"), alone=Elsewhere.asked, packed=True)
    reader, writer = session.process.stdout, session.process.stdin
    assert reader is not None
    assert writer is not None
    async with contextlib.AsyncExitStack() as unless_greeted:
        unless_greeted.push_async_callback(session.close)
        writer.write(frame(0, requests.Hello()))
        try:
            async with asyncio.timeout(ssh.LOGIN_S):
                await reader.readuntil(b"\0")  # a login may print text; a frame begins with a zero
                _, answer = await read_frame(reader, begun=b"\0")
            if isinstance(answer, requests.Failed):
                raise _named(error_of(answer), host)
            if not isinstance(answer, requests.Hello):
                raise RemoteProtocolError("no greeting")
        except asyncio.IncompleteReadError, ConnectionError:
            failure = await session.failure()
            raise EngineUnreachable(failure.text, failure.hint) from None
        except RemoteProtocolError, TimeoutError, asyncio.LimitOverrunError:
            hint = "Does its shell print something at login? Is omview there of the same version?"
            raise EngineUnreachable(f"{host} answered something that omview does not understand.", hint) from None
        unless_greeted.pop_all()
    Elsewhere.asked = True
    client = SocketClient(reader, writer, session, Elsewhere.looking)
    text = f"{host} needs an update from omview {releases.name_of(clean(answer.version, 64))} to {__version__}."
    client.outdated = _if_older(answer, text, f"omview add {host}")
    return client


def _named(error: OmError, host: str) -> OmError:
    """Reword an error from a remote machine so that it names the host instead of "here"."""
    if isinstance(error, EngineUnreachable):
        return EngineUnreachable(f"No engine of yours runs on {host}.", f"ssh {host} omview serve --daemon")
    return error
