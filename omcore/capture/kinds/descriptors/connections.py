"""Takes the TCP connections of a whole job or an adopted program through a dump and a restore."""

from __future__ import annotations

import os

from omcore.capture import pod_processes
from omcore.capture.kind import ProcessTree, StateKind, WholeJob
from omcore.capture.kinds.network import both_ends, loopback, round_trips, socket_options, tcp, tcp_windows
from omcore.capture.saved_facts import SavedFacts
from omcore.capture.stored import RelayEntry, Unsigned

_PEERS = RelayEntry("peers", list[str])
_BUSY_PORTS = RelayEntry("busy_ports", list[tuple[Unsigned, Unsigned]])


class KeptConnections(StateKind):
    """The TCP connections that CRIU saves, which move with their addresses."""

    def __init__(self, job: WholeJob) -> None:
        self._job = job
        self._before: list[tcp.Connection] | None = None  # None: no connections are kept
        self._kept: list[tcp.Connection] = []
        self._deaf = both_ends.SilencedConnections()

    @property
    def name(self) -> str:
        """What messages call this state."""
        return "TCP connections"

    def take_out(self, tree: ProcessTree) -> None:
        """Keep the connections from changing during the dump."""
        if self._job.tcp == "keep":
            self._before = tcp.connections(tree.tasks)
            self._deaf.begin(self._before)
            tcp.peek_from_start(self._before)

    def fix_images(self, tree: ProcessTree) -> None:
        """Check that nothing has arrived meanwhile, and correct the saved windows."""
        kept = self._kept = tcp.connections(tree.tasks) if self._before is not None else []
        self._deaf.check(kept)
        if self._job.tap:
            tcp_windows.count_as_sent(tree.images, (one.inode for one in set(kept).difference(tcp.inner(kept))))
        tcp_windows.keep_open(tree.images, (one.inode for one in kept if one.state != tcp.ESTABLISHED))

    def save(self, tree: ProcessTree) -> None:
        """Add what the restore must prepare and check to relay.img."""
        tree.saved["tcp"] = self._job.tcp
        tcp.KEPT.write(tree.saved, [tcp.KeptConnection(one.pid, one.fd, one.state) for one in self._kept])
        _BUSY_PORTS.write(tree.saved, both_ends.busy_ports(self._kept))
        _PEERS.write(tree.saved, round_trips.peers(self._kept) if self._job.tap else [])

    def roll_back(self, tree: ProcessTree) -> None:
        """Let the connections work again."""
        if self._before is not None:
            tasks = pod_processes.tasks()
            try:
                self._deaf.end(tasks)
            finally:
                tcp.mend(tasks, self._before)

    def before_restore(self, tree: ProcessTree) -> None:
        """Teach the new network its round trips, and hold resets back while CRIU restores."""
        if self._job.tap:
            round_trips.teach(_PEERS.read(tree.saved))
        if (resets := both_ends.hold_back_resets(_BUSY_PORTS.read(tree.saved))) >= 0:
            tree.until_restored.on_rollback("the filter for resets", lambda: os.close(resets))


class InnerConnections(StateKind):
    """The TCP connections inside a job that has no address of its own.  They are made again after the restore.

    `adopted`: the copy will be restored beside its original, which has the addresses until it is replaced.  So the
    copy gets other ports first.  That shows that it can be connected, while a failure still costs nothing.
    """

    def __init__(self, tcp_mode: str, adopted: bool = False) -> None:
        self._tcp_mode, self._adopted = tcp_mode, adopted
        self._borrowed = loopback.Borrowed()
        self._tasks: list[pod_processes.Task] = []
        self._displaced: list[loopback.SavedConnection] = []  # the pairs that have yet to get their own ports

    @property
    def name(self) -> str:
        """What messages call this state."""
        return "TCP connections"

    def save(self, tree: ProcessTree) -> None:
        """Add both ends of each connection, with their unread bytes, to relay.img."""
        found = loopback.save(tree.tasks, self._borrowed) if self._tcp_mode == "inner" else []
        tree.saved[loopback.ENTRY.key] = loopback.as_stored(found)
        if self._adopted:
            tree.saved |= {"tcp": self._tcp_mode, "beside_original": True}

    def roll_back(self, tree: ProcessTree) -> None:
        """Give the sockets their options back."""
        self._borrowed.give_back()

    def give(self, tree: ProcessTree) -> None:
        """Connect the restored sockets again."""
        is_beside, rows = SavedFacts.of(tree.saved).beside_original, loopback.ENTRY.read(tree.saved)
        if tree.saved["tcp"] in ("inner", "close"):
            loopback.restore(tree.tasks, rows, any_ports=is_beside)
        self._tasks, self._displaced = tree.tasks, [row for row in rows if is_beside and row.second]

    def before_resume(self, tree: ProcessTree) -> None:
        """Give the connections of an adopted program their own ports, which its original has freed."""
        pairs, self._displaced = self._displaced, []
        options = socket_options.look([task.pid for task in self._tasks if not task.ended]) if pairs else []
        for pair in pairs:
            try:
                loopback.connect(self._tasks, [pair])
            except OSError, ValueError:  # another program has taken a port in that moment
                loopback.connect(self._tasks, [pair], any_ports=True)
        socket_options.give(options)  # a disconnect resets SO_PEEK_OFF
