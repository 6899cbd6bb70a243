"""The relay: one process for each user of a node, with the gateways and carriers of all their `--net home` jobs.

The engine starts it (`relays.py`) with a listening socket as descriptor 0, on which it takes `orders.py`.  It outlives
the engine, and ends when it has had nothing to carry for a moment.
"""

from __future__ import annotations

import asyncio
import concurrent.futures.thread  # noqa: F401  # the user that a relay becomes need not be able to read the library
import contextlib
import encodings.idna  # noqa: F401
import hmac
import logging
import os
import resource
import secrets
import socket
import sys
from functools import partial

import msgspec

from omcore.common.credentials import become
from omcore.common.listen import listen_first
from omcore.errors import Refused
from omcore.host.linux import syscalls
from omcore.language.ports import clash
from omcore.pods.home_network import connection, orders
from omcore.pods.home_network.carrier import Carrier
from omcore.pods.home_network.gateway import Gateway
from omcore.pods.home_network.orders import Reply
from omcore.pods.home_network.passt import try_out
from omcore.transfer.callers import Tasks, accept_each
from omcore.transfer.fork_server import warm_up
from omcore.types import Account, HomeDoor, JobId
from omcore.users import cgroups

_IDLE_S = 5.0
_CALLERS = 64  # that have not shown a key yet; the oldest makes room
_ORDERS: msgspec.msgpack.Decoder[orders.Order] = msgspec.msgpack.Decoder(orders.Order)


class Relay:
    """Serves requests from the engine and connections from other nodes' carriers."""

    def __init__(self) -> None:
        self._gateways: dict[JobId, Gateway] = {}
        self._carriers: dict[str, Carrier] = {}
        self._listeners: dict[str, tuple[int, asyncio.Task[None]]] = {}  # by address, with their ports
        self._tried: set[orders.PasstCommands] = set()
        self._greetings: set[asyncio.Task[None]] = set()

    async def serve(self, control: socket.socket) -> None:
        """Serve requests until no gateway or carrier is left."""
        at_work: Tasks = []
        accepting = asyncio.create_task(accept_each(control, self._answer, at_work, sys.maxsize))
        while True:
            await asyncio.sleep(_IDLE_S)
            if not os.fstat(sys.stderr.fileno()).st_nlink:  # log and socket are deleted: no engine will say `End`
                for gateway in [gateway for gateway in self._gateways.values() if not gateway.connected]:
                    gateway.close()
            if not (self._gateways or self._carriers or at_work):
                accepting.cancel()
                return

    async def _answer(self, engine: socket.socket) -> None:
        loop, came = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(engine, came.set)
        await came.wait()
        loop.remove_reader(engine)
        data, descriptors, _, _ = socket.recv_fds(engine, orders.MOST_BYTES, 4)
        try:
            reply = await self._handle(_ORDERS.decode(data), descriptors)
        except Refused as error:
            reply = Reply(error.text, error.hint, code=error.code)
        except (OSError, msgspec.DecodeError) as error:
            reply = Reply(getattr(error, "strerror", "") or str(error) or "no answer")
        engine.send(msgspec.msgpack.encode(reply))

    async def _handle(self, order: orders.Order, descriptors: list[int]) -> Reply:
        if isinstance(order, orders.Open):
            await self._open(order)
            return Reply()
        if isinstance(order, orders.Admit | orders.Settle | orders.End):
            gateway = self._gateways.get(order.job)
            return await self._at_gateway(gateway, order) if gateway else Reply(known=False)
        if isinstance(order, orders.Greet):  # the other end speaks only after the engines have answered
            self._greetings.add(task := asyncio.create_task(self._greet_called(_connection(descriptors))))
            task.add_done_callback(self._greetings.discard)
            return Reply()
        if isinstance(order, orders.Knock):
            with _connection(descriptors) as home:
                if (carrier := self._carriers.get(order.pod)) is not None:
                    carrier.take(await connection.knock(home, order.door, carrier))
        elif descriptors:
            self._carriers[order.pod] = Carrier(descriptors, lambda: self._carriers.pop(order.pod, None))
        carrier = self._carriers.get(order.pod)
        if carrier is None:
            return Reply(known=False)
        match order:
            case orders.Carry(dials=True):
                await carrier.connect(
                    partial(connection.dial, order.door) if order.door else partial(self._local, order.job)
                )
            case orders.Join():
                await carrier.join()
            case orders.Cut():
                await carrier.cut(order.patience)
            case orders.Leave():
                await carrier.leave()
        return Reply(connected=carrier.line is not None)

    async def _open(self, order: orders.Open) -> None:
        if order.program not in self._tried:  # later it starts with a job's first packet, and nobody would hear why not
            await try_out(order.program)
            self._tried.add(order.program)
        for other in [gateway for gateway in self._gateways.values() if gateway.ended]:
            if any(clash(old, new) for old in other.order.ports for new in order.ports):
                other.close()
        if order.job not in self._gateways:
            self._gateways[order.job] = Gateway(order, lambda: self._gateways.pop(order.job))
        await self._gateways[order.job].update(order)

    async def _at_gateway(self, gateway: Gateway, order: orders.Admit | orders.Settle | orders.End) -> Reply:
        match order:
            case orders.Admit():
                known = gateway.tickets.get(order.node)
                if known is None or known.host != order.host:
                    port = self._listen(order.host, order.ports)
                    gateway.tickets[order.node] = HomeDoor(
                        order.host, port, secrets.token_bytes(16), secrets.token_bytes(32)
                    )
                return Reply(door=gateway.tickets[order.node])
            case orders.Settle():
                gateway.settle(order.node)
            case orders.End():
                await gateway.end()
        return Reply()

    # -- lines

    async def _local(self, job: JobId, carrier: connection.Listener) -> connection.GatewayConnection:
        if (gateway := self._gateways.get(job)) is None:
            raise ConnectionError("the job has no gateway here")
        made = connection.LocalConnection(carrier, gateway)
        gateway.add(made.other, None)
        return made

    def _listen(self, host: str, ports: tuple[int, ...]) -> int:
        """Return the port that all jobs share at this address: a firewall lets only a few through."""
        if host not in self._listeners:
            listener = listen_first(host, reversed(ports), _CALLERS)
            accepting = asyncio.create_task(accept_each(listener, self._greet, [], _CALLERS))
            self._listeners[host] = listener.getsockname()[1], accepting
        return self._listeners[host][0]

    async def _greet(self, caller: socket.socket) -> None:
        ticket, ciphers = await connection.greet(caller, lambda name: self._find_ticket(name)[1])
        gateway, _ = self._find_ticket(ticket.door)  # it may have been shut meanwhile
        gateway.add(connection.SealedConnection(caller.dup(), ciphers, gateway), ticket)

    async def _greet_called(self, runner: socket.socket) -> None:
        with runner, contextlib.suppress(OSError):
            await self._greet(runner)

    def _find_ticket(self, name: bytes) -> tuple[Gateway, HomeDoor]:
        for gateway in self._gateways.values():
            for ticket in gateway.tickets.values():
                if hmac.compare_digest(ticket.door, name):
                    return gateway, ticket
        raise ConnectionError("no such door")


def _connection(descriptors: list[int]) -> socket.socket:
    if not descriptors:  # the kernel drops them when we have too many
        raise ConnectionError("no connection came with the request")
    sock = socket.socket(fileno=descriptors[0])
    sock.setblocking(False)
    return sock


def main() -> None:
    """Go into the background as the account in the last argument, which is JSON, and serve."""
    logging.basicConfig(format="%(asctime)s %(message)s")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    warm_up()
    if (account := msgspec.json.decode(sys.argv[-1], type=Account | None)) is not None:
        cgroups.enter(list(account.cgroups), account.uid)
        become(account.uid, account.gid, list(account.groups))
    syscalls.set_undumpable()  # it holds keys
    syscalls.set_name(b"omview-net")
    if os.fork():
        os._exit(0)
    asyncio.run(Relay().serve(socket.socket(fileno=0)))
