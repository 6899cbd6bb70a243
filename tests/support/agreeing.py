"""A client for the tests whose subject is what a move carries, and not the question before a loss."""

from functools import partial

from omcore.client import connect


async def connect_agreeing(socket):
    """Connect a client whose moves accept any loss, as with `--yes`, unless a call gives its own `accept`."""
    client = await connect(socket)
    for name in ("migrate", "move_part", "adopt", "adopt_at"):
        setattr(client, name, partial(getattr(client, name), accept=("*",)))
    return client
