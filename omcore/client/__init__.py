"""The one typed API for programs that use an engine: the app, the commands, and yours.

    async with await connect() as client:
        async for view in client.snapshots():
            print([node.name for node in view.nodes])

`Client` defines the requests, `SocketClient` sends them, and `Stream` is a multi-part reply.
See `docs/reference/api.md`.

The app and the commands use this same API, and may not import the engine's inside.  So there is no private way to the
engine, and a program can do all that they can.  The requests are defined apart from their transport, so that the same
calls work on this machine and through ssh.
"""

from omcore.client.api import Client
from omcore.client.connection import Elsewhere as Elsewhere
from omcore.client.connection import connect
from omcore.client.connection import dial as dial
from omcore.client.socket import SocketClient, Stream

__all__ = ["Client", "SocketClient", "Stream", "connect"]
