"""What a move does with a job's TCP connections, from the order to the peer that sees them close."""

from __future__ import annotations

import os
import socket

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import NotMovable, UsageError
from omcore.host.criu import find_criu
from omcore.protocol import requests
from omcore.types import replace
from tests.moves.kit import told
from tests.support.engines.kit import Engine, attached, ended, pair, spec
from tests.support.pods.kit import PYTHON
from tests.support.pods.tcp import ASK_OUTSIDE, TALK_TO_ITSELF

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.skipif(find_criu() is None, reason="no CRIU"),
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
    pytest.mark.shares_engines,
]


@pytest.mark.parametrize("standing", [False, True], ids=["for this move", "as started"])
async def test_a_connection_forbids_the_move_until_it_may_close(ash: Engine, birch: Engine, standing: bool) -> None:
    await pair(ash, birch)
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        asked = spec(PYTHON, "-c", ASK_OUTSIDE, str(port))
        stream = ash.client.run(replace(asked, tcp="close") if standing else asked)
        job = await attached(stream)
        peer, _ = server.accept()
        with peer:
            if not standing:
                with pytest.raises(NotMovable, match=f"open connection to 127.0.0.1:{port}") as refused:
                    await ash.client.migrate(job, "birch")
                assert "--tcp close" in refused.value.hint
            else:
                plan = await ash.client.plan(job)
                assert any(c.code == "tcp_closes" and not c.fatal and str(port) in c.text for c in plan.checks)
            assert (await ash.client.migrate(job, "birch", "" if standing else "close")).ok
            assert peer.recv(10) == b""
        stream.send(requests.Input(0, b"hello\n"))
        assert b"Error" in await told(stream, 8)
        stream.send(requests.Input(6, b"", eof=True))
        assert await ended(stream) == 0


@pytest.mark.long
async def test_connections_inside_a_job_without_network_go_along(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    stream = ash.client.run(replace(spec(PYTHON, "-c", TALK_TO_ITSELF), net="none"))
    job = await attached(stream)
    assert await told(stream, 3) == b"up\n"
    typed = 0
    for number, node in enumerate(("birch", "home", "birch")):
        stream.send(requests.Input(typed, b"say\n"))
        typed += 4
        assert await told(stream, 6) == b"%d SAY\n" % number
        assert (await ash.client.migrate(job, node)).ok
    stream.send(requests.Input(typed, b"", eof=True))
    assert await ended(stream) == 0


async def test_words_that_are_no_choice_are_refused(ash: Engine) -> None:
    with pytest.raises(UsageError, match="no --tcp 'keep'"):
        await anext(ash.client.run(replace(spec("true"), tcp="keep")))
    with pytest.raises(UsageError, match="no --net 'moon'"):
        await anext(ash.client.run(replace(spec("true"), net="moon")))
