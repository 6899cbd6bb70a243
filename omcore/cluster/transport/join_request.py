"""Joining a cluster with an invitation: the newcomer asks one question with the key of the invitation."""

from __future__ import annotations

import asyncio
import socket
import time

import zmq

from omcore.cluster.transport.curve_sockets import client_socket, endpoint, new_context, next_event, watch
from omcore.errors import NotTrusted, OmError, PeerUnreachable
from omcore.keys.invites import accept_joined, check_token, make_join
from omcore.keys.keys import NodeKey
from omcore.keys.node_directory import State
from omcore.keys.tokens import Token, join_address, split_address
from omcore.types import NodeId

WHY_S = 1.0


async def ask_once(address: str, server: NodeId, key: NodeKey, data: bytes, timeout: float = 10.0) -> bytes:
    """Connect to `address`, send `data`, return the first answer.

    Cancelling leaves a thread for up to `timeout` seconds.

    Raises NotTrusted if the other side refused the key (used or expired), PeerUnreachable for silence, a wrong
    identity, or a closed connection.
    """
    return await asyncio.to_thread(_ask, address, server, key, data, timeout)


async def answers_as(address: str, key: NodeKey) -> bool:
    """Test whether an engine with this key runs at an address; only such an engine gets far enough to refuse us."""
    try:
        await ask_once(address, key.id, key, b"", WHY_S)
    except OmError as error:
        return isinstance(error, NotTrusted)
    return True


def _ask(address: str, server: NodeId, key: NodeKey, data: bytes, timeout: float) -> bytes:
    context = new_context()
    dealer = client_socket(context, key, server)
    monitor = watch(context, dealer)
    try:
        try:
            dealer.connect(endpoint(_numeric(address)))
        except (zmq.ZMQError, OSError) as error:
            raise PeerUnreachable(f"{address}: {error.strerror}") from error
        dealer.send(data)
        return _wait(address, dealer, monitor, time.monotonic() + timeout)
    finally:
        dealer.disable_monitor()
        monitor.close(0)
        dealer.close(0)
        context.term()


def _numeric(address: str) -> str:
    # libzmq says nothing at all when a name cannot be resolved
    host, port = split_address(address)
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return join_address(str(found[0][4][0]), port)


def _wait(address: str, dealer: zmq.Socket[bytes], monitor: zmq.Socket[bytes], deadline: float) -> bytes:
    poller = zmq.Poller()
    poller.register(dealer, zmq.POLLIN)
    poller.register(monitor, zmq.POLLIN)
    up = False
    while (left := deadline - time.monotonic()) > 0:
        ready = dict(poller.poll(int(left * 1000) + 1))
        if dealer in ready:
            return dealer.recv()
        while event := next_event(monitor, up):
            up = up or event.up
            if event.refused:
                raise NotTrusted(
                    f"{address} refused the token's key", "it was used or has expired: ask for a new one, omview invite"
                )
            if not event.up:
                raise _unreachable(address, event.text)
    raise _unreachable(address, "it did not answer")


def _unreachable(address: str, text: str) -> PeerUnreachable:
    """Return the error for a failed connection, telling a firewall from a host without omview, as libzmq does not."""
    try:
        with socket.create_connection(split_address(address), timeout=WHY_S):
            return PeerUnreachable(f"{address}: {text}", "is it omview, and the token for this cluster?")
    except ConnectionRefusedError:
        return PeerUnreachable(f"{address}: nothing listens there", "is omview running there?")
    except OSError as error:
        hint = "is that machine up? If so, its firewall keeps us out: `omview doctor` there names the command"
        return PeerUnreachable(f"{address} does not answer: {error.strerror or error}", hint)


async def join(
    state: State, token: Token, name: str, version: str, addresses: tuple[str, ...], now: float, timeout: float = 10.0
) -> str:
    """Become a member of the token's cluster, and save its roster in `state`.

    Tries the token's addresses in order; returns the inviter's address that answered.  `now`: wall-clock seconds.
    Raises UsageError, NotTrusted, PeerUnreachable; then `state` is unchanged.
    """
    check_token(token, state.roster, state.me, now)
    question = make_join(state.key, name, version, addresses)
    failure: OmError | None = None
    for address in token.addresses:
        try:
            answer = await ask_once(address, token.inviter, token.key, question, timeout)
        except PeerUnreachable as error:
            failure = failure or error  # report the first address: the others may simply have no route
            continue
        state.adopt(accept_joined(token, answer, state.key.id, now))
        return address
    raise failure or PeerUnreachable("the token names no address")
