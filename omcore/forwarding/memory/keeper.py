"""The process in the job's pod that holds the original shared memory files, and lends their blocks to pods.

It also serves the page faults of the job's own pod.  Each worker reaches it by a socket that the worker's deputy holds.
If a block is lost, this process exits, and the shim then kills the job.
"""

from __future__ import annotations

import os
import select
import time

import msgspec

from omcore.forwarding.memory import directory
from omcore.forwarding.memory.blocks import Blocks
from omcore.forwarding.memory.directory import BLOCK, GATHER, GIVE, GRANT, RELEASE, WANT, Block, Directory, Order
from omcore.forwarding.memory.pager import Pager, store_whole
from omcore.forwarding.restarts import Restarts
from omcore.host.linux import syscalls
from omcore.protocol import records

REGION, WORKER, LOOK, OPENED, CLOSE, REOPEN = (bytes([letter]) for letter in b"rwlnco")
"""The shim's commands, all of which are answered.  A descriptor follows the first two."""
BY_NAME = "shared memory that was opened by its name"
_HERE = -1
_ZEROS = bytes(BLOCK)
_REPEAT_S = 1.0  # a worker that moves forgets that it must return to the job's node


class KeeperState(msgspec.Struct, frozen=True):
    """The answer to each order."""

    workers: int
    gathers: str  # why the workers must return to the job; "": they need not
    whole: bool  # no block is lent


records.prepare(KeeperState)


class Keeper:
    """Hands out blocks of a job's shared memory to pods, each identified by its socket descriptor."""

    def __init__(self, device: int, helper: int, orders: int) -> None:
        self._orders, self._directory, self._restarts = orders, Directory(), Restarts()
        self._own: list[tuple[int, Block]] = []  # what our own pager has said
        self._pager = Pager(device, Blocks(helper, self._note), self._restarts)
        self._outgoing: dict[int, list[bytes]] = {}
        self._ahead: dict[int, dict[Block, int]] = {}  # how many more blocks a pod would take with one that it awaits
        self._poll, self._repeat_at = select.poll(), 0.0

    def serve(self) -> None:
        """Serve block requests until the shim hangs up."""
        children = syscalls.watch_children()
        for fd in (*self._pager.descriptors, self._orders, children):
            self._poll.register(fd, select.POLLIN)
        while True:
            ready = dict(self._poll.poll(1000 * (self._pager.advance() or _REPEAT_S)))
            self._pager.serve(ready)
            while self._own:
                self._hear(_HERE, *self._own.pop(0), b"")
            for pod in ready.keys() & self._outgoing.keys():
                self._receive(pod)
            if children in ready:
                self._restarts.hear(children)
            if self._orders in ready and not self._handle_command():
                return
            self._send()

    def _note(self, kind: int, block: Block, _: bool) -> None:
        self._own.append((kind, block))

    def _handle_command(self) -> bool:
        order, pager = os.read(self._orders, 1), self._pager
        if order == REGION:
            pager.add(len(pager.stores), *syscalls.receive_fds(self._orders, 1))
        elif order == WORKER:
            (pod,) = syscalls.receive_fds(self._orders, 1)
            os.set_blocking(pod, False)
            self._outgoing[pod], self._ahead[pod] = [], {}
            self._poll.register(pod, select.POLLIN)
        elif order == OPENED:
            pager.gathers = pager.gathers or BY_NAME
        elif order in (CLOSE, REOPEN):
            pager.closed = order == CLOSE
        if order:
            state = KeeperState(len(self._outgoing), pager.gathers, self._directory.empty)
            os.write(self._orders, records.pack(state))
        return bool(order)

    def _receive(self, pod: int) -> None:
        while True:
            try:
                message = os.read(pod, directory.MOST_BYTES)
            except BlockingIOError:
                return
            except ConnectionResetError:
                continue  # its last messages follow
            if not message:
                break
            self._hear(pod, *directory.unpack(message))
        self._directory.forget(pod)
        self._poll.unregister(pod)
        del self._outgoing[pod], self._ahead[pod]
        os.close(pod)

    def _hear(self, pod: int, kind: int, block: Block, data: bytes) -> None:
        if kind == GATHER:
            self._pager.gathers = self._pager.gathers or data[:100].decode(errors="replace")
            return
        if kind == RELEASE:
            for one in directory.RELEASED.iter_unpack(data):
                self._hear(pod, GIVE, one, b"")
            return
        store, offset = self._pager.stores[block[0]], block[1]
        if offset % BLOCK or offset + max(1, len(data)) > os.fstat(store).st_size:
            raise ValueError("a block is outside its region")
        orders = self._directory.want(pod, block) if kind == WANT else self._directory.give(pod, block)
        if data and kind == GIVE:
            store_whole(store, data, offset)
        elif data and kind == WANT:
            self._ahead[pod][block] = min(data[0], directory.MOST_AHEAD)
        for order in orders:
            self._carry_out(order)

    def _carry_out(self, order: Order) -> None:
        pod, kind, block = order
        if pod != _HERE and kind == GIVE and block in self._ahead[pod]:
            self._grant(pod, block, self._ahead[pod].pop(block))
        elif pod != _HERE:
            self._outgoing[pod].append(directory.pack(kind, block, self._content(block) if kind == GIVE else b""))
        elif kind == GIVE:
            self._pager.blocks.came(block)
        else:
            self._pager.blocks.recall(block)

    def _grant(self, pod: int, block: Block, ahead: int) -> None:
        """Send a pod its block, and up to `ahead` free ones that follow it."""
        size, added = os.fstat(self._pager.stores[block[0]]).st_size, {}
        for one in directory.following(block, ahead):
            if one[1] >= size or not self._directory.take_if_free(pod, one):
                break
            added[one] = self._content(one)
        head = directory.GRANTED.pack(len(added), sum(1 << at for at, data in enumerate(added.values()) if not data))
        self._outgoing[pod].append(directory.pack(GRANT, block, head + self._content(block)))
        self._outgoing[pod] += [directory.pack(GIVE, one, data) for one, data in added.items() if data]

    def _content(self, block: Block) -> bytes:
        """Read a block without the zeros at its end."""
        data = os.pread(self._pager.stores[block[0]], BLOCK, block[1])
        return b"" if data == _ZEROS else data.rstrip(b"\0")  # comparing is much faster than stripping

    def _send(self) -> None:
        if self._pager.gathers and time.monotonic() > self._repeat_at:
            self._repeat_at = time.monotonic() + _REPEAT_S
            for messages in self._outgoing.values():
                messages += [] if messages else [directory.pack(GATHER, data=self._pager.gathers.encode())]
        for pod, messages in self._outgoing.items():
            if messages:
                self._poll.register(pod, select.POLLIN | select.POLLOUT * _is_left_after_sending(pod, messages))


def _is_left_after_sending(pod: int, messages: list[bytes]) -> bool:
    try:
        while messages:
            os.write(pod, messages[0])
            del messages[0]
    except ConnectionError:
        messages.clear()  # reading will tell
    except BlockingIOError:
        return True
    return False
