"""The known nodes: who they are, their load history, events, and display names."""

from __future__ import annotations

import contextlib
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable
from itertools import takewhile
from operator import eq
from pathlib import Path

from omcore.common.file_server import deferred
from omcore.common.stored import replace_file
from omcore.common.text import PROGRAM_LIMIT, clean
from omcore.errors import Refused, RemoteProtocolError, UsageError
from omcore.host.linux.net.firewall import FIREWALLS, PORTS, firewall_here, opening
from omcore.host.processor.kind import kind_of
from omcore.language.node_names import usable_name
from omcore.language.node_settings import checked as settings_within
from omcore.migrations import known_nodes
from omcore.protocol.codec import from_json, to_json
from omcore.types import EventView, NodeId, NodeInfo, Series, replace
from omcore.types.nodes import MOST_GPU_KINDS

HISTORY_S = 600
MAX_EVENTS = 200
KNOWN_FILE = "nodes.json"
VERSION_LIMIT = 32
MAX_ADDRESSES = 8
AHEAD_S = 24 * 3600
"""A serial is its sender's clock.  One further ahead than this is refused, since nothing could supersede it."""


def load_known(state: Path) -> tuple[NodeInfo, ...]:
    """Read what was known of nodes before a restart; a missing or damaged file counts as empty."""
    try:
        stored = from_json((state / KNOWN_FILE).read_bytes(), tuple[NodeInfo, ...])
    except OSError, RemoteProtocolError:
        return ()
    return tuple(map(known_nodes.upgrade, stored))


def save_known(state: Path, infos: Iterable[NodeInfo]) -> None:
    """Store what is known of nodes."""
    replace_file(state / KNOWN_FILE, to_json(tuple(infos)), sync=False, mode=0o666)


def checked(info: NodeInfo) -> NodeInfo:
    """Validate and sanitise a node's info; raises `RemoteProtocolError` if it is invalid."""
    if len(info.id) != 64 or len(info.addresses) > MAX_ADDRESSES or len(info.criu) > 4 or info.serial < 0:
        raise RemoteProtocolError("a node info out of bounds")
    if not settings_within(info.settings):
        raise RemoteProtocolError("settings of a node out of bounds")
    if any(len(address) > 80 or not address.isprintable() for address in info.addresses):
        raise RemoteProtocolError("an address out of bounds")
    return NodeInfo(
        id=info.id,
        number=info.number,
        name=usable_name(info.name),
        addresses=info.addresses,
        version=clean(info.version, VERSION_LIMIT),
        proto=info.proto,
        criu=info.criu,
        kernel=clean(info.kernel, 64),
        arch=clean(info.arch, 16),
        serial=info.serial,
        settings=info.settings,
        ports=info.ports if PORTS.fullmatch(info.ports) else "",  # both become part of a command
        firewall=info.firewall if info.firewall in FIREWALLS else "",
        live_tmp=info.live_tmp,
        forbids_pods=info.forbids_pods,
        processor=str(kind_of(info.processor) or ""),
        queue_gpus=max(0, min(info.queue_gpus, 64)),
        gpu_kinds=tuple(
            (clean(name, PROGRAM_LIMIT), max(0, min(count, 64))) for name, count in info.gpu_kinds[:MOST_GPU_KINDS]
        ),
    )


class Cluster:
    """The members of the roster, with what is known of each.

    Calls `on_address` with a node whose addresses changed, and `on_event` with events.
    """

    def __init__(self, me: NodeInfo, state: Path) -> None:
        self.me = me
        self._state = state
        self.infos: dict[NodeId, NodeInfo] = {me.id: me}
        self.numbers: dict[int, NodeId] = {me.number: me.id}
        self._former: dict[NodeId, str] = {}  # names of nodes that have left since this engine started
        self._history: dict[int, deque[float | None]] = {}
        self._events: deque[tuple[float, EventView]] = deque(maxlen=MAX_EVENTS)
        self._serial = 0
        self.on_address: Callable[[NodeId], None] = lambda node: None
        self.on_event: Callable[[EventView], None] = lambda event: None

    def set_members(self, members: Iterable[tuple[NodeId, int]]) -> None:
        """Set the members and their numbers, as the roster says."""
        numbers = {self.me.number: self.me.id}  # includes this node even if its pass has expired
        numbers.update((number, node) for node, number in members)
        self.numbers = numbers
        keep = set(numbers.values())
        known = {info.id: info for info in load_known(self._state)}
        for number, node in numbers.items():
            if node not in self.infos:
                old = known.get(node) or NodeInfo(node, number, f"node {number}")
                self.infos[node] = replace(old, proto=0)  # it may have been updated meanwhile
        for node in [node for node in self.infos if node not in keep]:
            self._former[node] = self.infos.pop(node).name

    def reached(self, node: NodeId, addresses: tuple[str, ...]) -> None:
        """Store the addresses at which a member was seen during a join, unless it has announced its own."""
        old = self.infos.get(node)
        good = tuple(address for address in addresses if len(address) <= 80 and address.isprintable())
        if old is None or old.serial or not good:
            return
        self.infos[node] = replace(old, addresses=good[:MAX_ADDRESSES])
        self.on_address(node)
        with contextlib.suppress(OSError):
            deferred(save_known)(self._state, tuple(self.infos.values()))

    def update_me(self, me: NodeInfo) -> None:
        """Set this node's own info."""
        self.me = self.infos[me.id] = me
        self.numbers[me.number] = me.id

    def learn(self, info: NodeInfo, itself: bool = False) -> bool:
        """Store a member's description, and return True if it was new.  `itself`: it came from that member.

        A node's own report always counts, since its clock may have been set back.  Relayed ones must be newer.
        """
        info = checked(info)
        old = self.infos.get(info.id)
        if old is None or info.id == self.me.id or self.numbers.get(info.number) != info.id:
            return False
        if info == old or info.serial > time.time() + AHEAD_S or (info.serial <= old.serial and not itself):
            return False
        self.infos[info.id] = info
        if info.addresses != old.addresses:
            self.on_address(info.id)
        with contextlib.suppress(OSError):
            deferred(save_known)(self._state, tuple(self.infos.values()))
        if old.serial == 0:
            self.event("joined", self.name(info.id), f"number {info.number}, omview {info.version}")
        return True

    def name(self, node: NodeId | int) -> str:
        """Return the name of a node, with its number if two nodes share the name."""
        key = self.numbers.get(node) if isinstance(node, int) else node
        info = self.infos.get(key) if key is not None else None
        if info is None:
            return f"node {node}" if isinstance(node, int) else self._former.get(node, node[:8])
        twins = sum(other.name == info.name for other in self.infos.values())
        return f"{info.name}({info.number})" if twins > 1 else info.name

    def names(self) -> dict[NodeId, str]:
        """Return the names of all nodes; for hundreds of nodes that is much faster than `name` for each."""
        count = Counter(info.name for info in self.infos.values())
        return {
            key: f"{info.name}({info.number})" if count[info.name] > 1 else info.name
            for key, info in self.infos.items()
        }

    def number(self, node: NodeId) -> int:
        """Return the number of a node; 0 for a non-member."""
        info = self.infos.get(node)
        return info.number if info else 0

    def find(self, word: str) -> NodeId:
        """Return the node with this number, name, `name(number)`, key prefix or alias.

        Raises `UsageError` with the known names.
        """
        if word in self.infos:
            return NodeId(word)
        if word.isdecimal() and len(word) < 10 and int(word) in self.numbers:
            return self.numbers[int(word)]
        meant = [  # a name that is the beginning of another node's key fits both
            node
            for node, name in self.names().items()
            if word in (self.infos[node].name, name) or (len(word) >= 6 and node.startswith(word))
        ]
        meant = meant or [node for node, info in self.infos.items() if word in info.settings.aliases]
        if len(meant) == 1:
            return meant[0]
        if meant:
            numbers = ", ".join(str(self.infos[node].number) for node in meant)
            raise UsageError(f"{len(meant)} nodes are called {word}.", f"Use a number: {numbers}")
        names = ", ".join(sorted(self.name(node) for node in self.infos))
        raise UsageError(f"There is no node {clean(word, 64)!r}.", f"Nodes here: {names}")

    # -- connectivity

    def host_towards(self, node: NodeId) -> str:
        """Return our address that a node can reach best: of its family, with the longest common prefix."""
        info = self.infos.get(node)
        theirs = [_host(address) for address in (info.addresses if info else ())]
        ours = [_host(address) for address in self.me.addresses]
        if not ours:
            raise Refused(f"{self.me.name} listens on no address.", "omview serve --listen ADDRESS")
        return max(ours, key=lambda own: max((_same_start(own, other) for other in theirs), default=0))

    def opening(self, node: NodeId) -> str:
        """Return advice on opening a node's ports to the cluster; a shell command if its firewall is known."""
        info = self.infos.get(node)
        if info is None:
            return ""
        return opening(firewall_here() if info is self.me else info.firewall, info.ports, self.name(node))

    def is_at(self, node: NodeId, address: str) -> bool:
        """Return whether the host of `address` is among the node's announced addresses."""
        info = self.infos.get(node)
        return info is not None and _host(address) in {_host(known) for known in info.addresses}

    # -- history

    def record(self, loads: Iterable[tuple[int, float | None]]) -> None:
        """Add one second to the load history of each node."""
        for number, load in loads:
            self._history.setdefault(number, deque(maxlen=HISTORY_S)).append(load)

    def history(self) -> tuple[Series, ...]:
        """Return the load of every node over the last ten minutes."""
        return tuple(Series(number, 1.0, tuple(values)) for number, values in sorted(self._history.items()))

    def event(self, kind: str, subject: str, text: str, private: bool = False) -> None:
        """Add an event to those that the app shows under "Now".  `private`: only for users who may see everything."""
        self._serial += 1
        event = EventView(self._serial, 0.0, kind, subject, text, private=private)
        self._events.append((time.monotonic(), event))
        self.on_event(event)

    def recall(self, events: Iterable[EventView]) -> None:
        """Merge events from the disk or from other nodes into the list of recent events, in order of time."""
        now, known = time.monotonic(), list(self._events)
        for event in events:
            self._serial += 1
            known.append((now - event.age_s, replace(event, serial=self._serial)))
        self._events = deque(sorted(known, key=lambda one: one[0]), maxlen=MAX_EVENTS)

    def events(self, now: float) -> tuple[EventView, ...]:
        """Return the events with their ages, newest first."""
        return tuple(replace(event, age_s=now - at) for at, event in list(reversed(self._events))[:50])


def _same_start(one: str, other: str) -> int:
    return sum(takewhile(bool, map(eq, one, other)))


def _host(address: str) -> str:
    """Return the host in "host:port" or "[v6]:port"; other nodes sent it, so it may be malformed."""
    return address.rpartition(":")[0].strip("[]")
