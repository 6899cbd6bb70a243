"""The holder of an adoption outlives an engine that ends in order."""

import socket
import subprocess
import sys

ENGINE = """
import asyncio
from omcore.moves.adopting.hold import start_apart
async def main():
    assert await start_apart(["false"], 0, []) == 1
    start_apart(["sh", "-c", "read word; echo $word >&0"], 0, [])
asyncio.run(main())
"""


def test_it_still_answers_when_its_engine_has_ended():
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            subprocess.run([sys.executable, "-c", ENGINE], stdin=theirs, check=True)
        ours.sendall(b"alive\n")
        assert ours.recv(9) == b"alive\n"
