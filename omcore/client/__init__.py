"""The one typed API for programs that use an engine: the app, the commands, and yours.

    async with await connect() as client:
        async for view in client.snapshots():
            print([node.name for node in view.nodes])

`Client` defines the requests, `SocketClient` sends them, and `Stream` is a multi-part reply.
See `docs/reference/api.md`.
"""

from omcore.client.api import Client
from omcore.client.connection import Elsewhere as Elsewhere
from omcore.client.connection import connect
from omcore.client.connection import dial as dial
from omcore.client.socket import SocketClient, Stream

__all__ = ["Client", "SocketClient", "Stream", "connect"]
