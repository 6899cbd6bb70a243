"""Keeps the mounts that lie on home's names.

The kernel detaches every mount on or below a name, in all pods, if it is told to forget the name, or if a repeated
lookup fails or finds another node.  So such a name is *held*: the kernel keeps its node whatever home does.  If home
has another file there, the node stands for that one.  If it cannot, the node fails with ESTALE, and a job whose root
would be wrong is lost.  The same holds for the mounts of a job's containers.
"""

from __future__ import annotations

import contextlib
import enum
import errno
import os
import select
import stat
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec

from omcore.files.service import wire
from omcore.files.service.view.guests import Guest, Guests
from omcore.files.service.view.kernel import KernelRequest, Mount
from omcore.files.service.view.known_files import KnownFile, Nodes
from omcore.files.service.view.link import Link
from omcore.files.service.view.loop import Future, Loop, spawn
from omcore.host.linux import procfs

Way = tuple[KnownFile, bytes]
"""A name in a directory."""
_ASK_AGAIN_S = 2.0
_SEARCH_PAUSE = 20  # times as long as a search for containers has taken
_ID_BYTES = 16


class MountUse(enum.Enum):
    """What a mount has to do with a file of home's."""

    COVERS = enum.auto()  # something of the node's lies on it
    SHOWS = enum.auto()  # it is mounted on something of the node's
    VOLUME = enum.auto()  # it is the top of one of home's mounts, and may go when home unmounts that


class _Claim(msgspec.Struct, frozen=True):
    guest: Guest | None  # None for the view's own mounts
    use: MountUse
    node: KnownFile
    way: Way | None

    def ways(self) -> Iterator[tuple[Way, KnownFile]]:
        way, node = self.way, self.node
        while way is not None:
            yield way, node
            node = way[0]
            way = node.last


class _Pod:
    def __init__(self, guest: Guest, pid: int) -> None:
        self.guest, self.pid, self.table = guest, pid, procfs.open_mounts(pid)
        self.containers: dict[bytes, list[_Claim]] = {}  # by their mount tables
        self.claims: list[_Claim] | None = None  # most pods end before anybody needs them

    def mounts(self) -> list[procfs.Mount]:
        os.lseek(self.table, 0, os.SEEK_SET)
        return procfs.parse_mounts(b"".join(iter(partial(os.read, self.table, 1 << 16), b"")))

    def other_tables(self) -> set[bytes]:
        """Return its containers' mount tables.  A namespace's link could wait for an execve() that waits for us."""
        tables = {}
        for pid in procfs.family(self.pid):
            with contextlib.suppress(OSError):  # it has ended
                if (first := procfs.read_file(f"/proc/{pid}/mountinfo", _ID_BYTES)) not in tables:
                    tables[first] = b"" if pid == self.pid else procfs.read(pid, "mountinfo")
        return set(filter(None, tables.values()))


class MountPoints:
    """The held names of a view."""

    follow: Callable[[int, Future[Any]], None]

    def __init__(self, loop: Loop, link: Link, nodes: Nodes, guests: Guests, mounts: list[Mount]) -> None:
        self._loop, self._link, self._nodes, self._guests, self._mounts = loop, link, nodes, guests, mounts
        self._pods: dict[int, _Pod] = {}
        self._tables = select.poll()
        self._marks: dict[int, int] = {}  # by shim: the last notice that the kernel had before it began to mount
        self._claims: list[_Claim] = []
        self._search_at = 0.0
        self._held: dict[Way, KnownFile] = {}
        self._expected: set[Way] = set()  # until they are held
        self._untold: dict[Way, KnownFile] = {}  # the kernel keeps them, although they are not lent
        self._unconfirmed: set[Way] = set()  # since the server has changed, and home may have rebooted

    def prepare(self, shim: int) -> None:
        """Note that a shim is about to mount."""
        notices = self._nodes.name_notices
        self._marks[shim] = -1 if notices.due else notices.latest

    def is_preparing(self, thread: int) -> bool:
        """Return whether a thread is a shim that is building a root."""
        return thread in self._marks

    def expect(self, top: KnownFile) -> None:
        """Note that the view is about to mount on a directory."""
        self._expected.update(way for way, _ in _Claim(None, MountUse.VOLUME, top, top.last).ways())

    def will_hold(self, way: Way, thread: int) -> bool:
        """Return whether a name is looked up on the way to a new mount."""
        return way in self._expected or self.is_preparing(thread)

    async def begin(self, guest: Guest, shim: int, points: tuple[bytes, ...]) -> None:
        """Hold the names of a pod from here on.  Raises ESTALE if one of these mounts has been detached already."""
        notices = self._nodes.name_notices
        self._pods[shim] = pod = _Pod(guest, shim)
        self._tables.register(pod.table, select.POLLPRI)
        if self._marks.pop(shim, -1) != notices.latest:
            self.refresh()
            await self._loop.within(_ASK_AGAIN_S, [notices.settled(volume) for volume in notices.unsettled()])
            for point in set(map(os.fsdecode, points)) - {mount.point for mount in pod.mounts()}:
                raise OSError(errno.ESTALE, f"its home has just replaced {point}")

    def end(self, shim: int) -> None:
        """Let go of the names of a pod that has ended."""
        self._marks.pop(shim, None)
        if pod := self._pods.pop(shim, None):
            self._tables.unregister(pod.table)
            os.close(pod.table)
            if pod.claims or pod.containers:
                self.refresh(always=True)

    def refresh(self, always: bool = False) -> None:
        """Follow the pods' mount tables.  Call it `always` when the view's own mounts have changed."""
        changed = {table for table, _ in self._tables.poll(0)}
        for pod in self._pods.values():
            if pod.claims is None or pod.table in changed:
                pod.claims, always = [] if pod.guest.lost else list(self._read(pod.guest, pod.mounts())), True
        if self._find_containers() or always:
            self._index()

    def _find_containers(self) -> bool:
        """Return whether the containers' mounts have changed.  Nothing announces a new namespace."""
        if (began := time.monotonic()) < self._search_at:
            return False
        changed, before = False, time.thread_time()
        for pod in self._pods.values():
            if (tables := set() if pod.guest.lost else pod.other_tables()) != pod.containers.keys():
                pod.containers, changed = {table: self._covered(pod, table) for table in tables}, True
        self._search_at = began + _SEARCH_PAUSE * (time.thread_time() - before)
        return changed

    def _covered(self, pod: _Pod, table: bytes) -> list[_Claim]:
        if table in pod.containers:
            return pod.containers[table]
        return list(self._read(pod.guest, procfs.parse_mounts(table), only_covers=True))

    def _read(self, guest: Guest, table: list[procfs.Mount], only_covers: bool = False) -> Iterator[_Claim]:
        ours, mounts = {mount.device: mount for mount in self._mounts}, {mount.id: mount for mount in table}
        buried = {one.parent for one in mounts.values() if (up := mounts.get(one.parent)) and up.point == one.point}
        for mount in mounts.values():
            below = mounts.get(mount.parent)
            on, own = ours.get(below.device) if below else None, ours.get(mount.device)
            if own is not None and (mount.id in buried or mount.id in guest.mounted_files):
                continue
            if own is not None and on is not None and mount.root == "/":
                yield from self._claim(guest, MountUse.VOLUME, own, "/")
                continue
            if own is not None and not only_covers:
                yield from self._claim(guest, MountUse.SHOWS, own, mount.root)
            if on is not None and below is not None:
                yield from self._claim(guest, MountUse.COVERS, on, f"{below.root}/{mount.point[len(below.point) :]}")

    def _claim(self, guest: Guest, use: MountUse, mount: Mount, path: str) -> Iterator[_Claim]:
        node = self._nodes.by_number[mount.top]
        way = node.last
        for name in filter(None, os.fsencode(path).split(b"/")):
            if (child := self._known(way := (node, name))) is None:
                guest.lose(f"its home has replaced {os.path.join(node.shown(), name.decode(errors='replace'))}")
                return
            node = child
        if use is not MountUse.VOLUME or node.mounted:
            yield _Claim(guest, use, node, way)

    def _known(self, way: Way) -> KnownFile | None:
        """Home does not lend an automounter's directory, so that is in no listing."""
        if node := self._held.get(way) or _lent(way):
            return node
        return next((one for one in self._nodes.by_number.values() if one.last == way and one.known), None)

    def _index(self) -> None:
        tops = (self._nodes.by_number[mount.top] for mount in self._mounts)
        claims = [_Claim(None, MountUse.VOLUME, top, top.last) for top in tops]
        for pod in (pod for pod in self._pods.values() if not pod.guest.lost):
            claims += [claim for some in (pod.claims or [], *pod.containers.values()) for claim in some]
        self._claims = [claim for claim in claims if claim.use is not MountUse.VOLUME or claim.node.mounted]
        self._held = {way: node for claim in self._claims for way, node in claim.ways()}
        self._unconfirmed &= self._held.keys()
        self._expected -= self._held.keys()
        for way in self._untold.keys() - self._held.keys():
            node = self._untold.pop(way)
            node.gone = self._nodes.tell_gone(*way, node)

    def answer(self, call: KernelRequest) -> bytes | None:
        """Return the answer to a lookup of a held name, which must not fail even for a job that is lost or killed."""
        way = self._nodes.of(call), call.body[:-1]
        if (lent := _lent(way)) and lent.known:
            self.refresh()
        node = self._held.get(way)
        return None if node is None else self._nodes.entry(call, node, node is lent or way in self._untold, held=True)

    def holds(self, node: KnownFile) -> bool:
        """Return whether a held name stands for this node."""
        return node in self._held.values()

    def check_change(self, way: Way, moves: bool = False) -> None:
        """Refuse to remove a held name.  Mounts below a directory that `moves` go with it."""
        if way in self._held:  # perhaps for a container that has just ended
            self._search_at = 0.0
        self.refresh()
        if way in self._held and (not moves or any(claim.way == way for claim in self._claims)):
            raise wire.failure(errno.EBUSY)

    def moved(self, old: Way, new: Way) -> None:
        """Follow a rename that the kernel has made itself."""
        if node := self._held.get(old):
            node.last = new
            self._untold.pop(old, None)
            self._index()

    def keeps(self, way: Way) -> bool:
        """Return whether a name that is about to be unbound is held.  Home is then asked what has become of it."""
        self.refresh()
        if node := self._held.get(way):
            self._untold[way] = node
            self._ask(way)
        return node is not None

    def changed(self, directory: KnownFile) -> None:
        """Ask about the held names of a directory that no recall would tell of."""
        for way in [way for way in self._untold if way[0] is directory]:
            self._ask(way)

    def new_session(self) -> None:
        """Expect that home's file systems have been mounted again."""
        self.refresh()
        self._unconfirmed = set(self._held)
        for way in [way for way in self._held if _lent(way) is None]:
            self._ask(way)

    def _ask(self, way: Way) -> None:
        if way in self._held:
            self.follow(way[0].volume, spawn(self._look(way)))

    async def _look(self, way: Way) -> None:
        directory, name = way
        place, entry = directory.place(), wire.Entry(name, None)
        try:
            answer = await self._link.ask(directory.volume, wire.Look(place, name))
            self._nodes.learn(answer.facts)
            entry = answer.entries[0]
        except OSError as error:
            # After a reboot, the news that the directory's file system was mounted again may still be on its way.
            is_early = error.errno == errno.ESTALE and directory.last in self._unconfirmed
            if is_early or error.errno not in (errno.ESTALE, errno.ENOENT):
                self._loop.later(_ASK_AGAIN_S, partial(self._ask, way))
                return
        if directory.facts.key != place.key:
            self._ask(way)
        elif entry.facts is not None:
            self._nodes.bind(directory, entry)
        elif way in self._held:
            self._replace(way, None)

    def meet(self, way: Way, facts: wire.Facts, lent: bool) -> None:
        """Prepare for what home says about a name, so that no held node changes its name and no held name its node."""
        there, same = _lent(way), self._nodes.by_key.get(facts.key)
        may_move = same is not None and same is not there and same.is_directory and bool(same.known)
        if may_move or (there is not None and there is not same and there.known):
            self.refresh()
        if may_move and same and same.last and same.last != way and self._held.get(same.last) is same:
            self._replace(same.last, None)
        if (node := self._held.get(way)) and node is not self._nodes.by_key.get(facts.key):
            self._replace(way, facts)
        if node and node is self._nodes.by_key.get(facts.key):
            self._unconfirmed.discard(way)
            if lent:
                self._untold.pop(way, None)

    def _replace(self, way: Way, facts: wire.Facts | None) -> None:
        """Decide about a held name under which home has another file, or none."""
        node, nodes = self._held[way], self._nodes
        rebooted, is_top = way in self._unconfirmed, node.volume != way[0].volume
        comes_with_boot = is_top or self._leads_to_volume(way)  # as /run/user does
        remounted = rebooted and comes_with_boot and facts is not None and facts.key[0] == node.volume
        self._untold[way] = node
        nodes.unbind(*way, tell=False)
        for claim in () if remounted else self._claims:
            if any(way == one for one, _ in claim.ways()):
                self._give_up(claim, node, rebooted)
        self._index()
        if way not in self._held:
            return
        for handle in node.handles:
            if guest := handle.guest or self._guests.of(handle.thread):
                guest.lose(f"its home has replaced {node.shown()}, which it has open and another job has mounted")
        other = nodes.by_key.get(facts.key) if facts else None
        is_taken = other is not None and bool(other.handles or (other.is_directory and other.known))
        fits = facts is not None and stat.S_IFMT(facts.mode) == stat.S_IFMT(node.facts.mode) and not is_taken
        self.transfer(node, facts if fits and (remounted or not _was_entered(node)) else None)

    def _leads_to_volume(self, way: Way) -> bool:
        return any(way in dict(claim.ways()) for claim in self._claims if claim.use is MountUse.VOLUME)

    def _give_up(self, claim: _Claim, changed: KnownFile, rebooted: bool) -> None:
        is_above = claim.node is not changed
        if claim.use is MountUse.VOLUME:  # if home has unmounted it, the job sees what a program there sees
            claim.node.mounted = False
            harms = _was_entered(claim.node) and (is_above or rebooted)
        else:
            harms = is_above or (claim.use is MountUse.SHOWS and _was_entered(changed))
        if harms and claim.guest is not None:
            mount = f", above its mount on {claim.node.shown()}" if is_above else ""
            claim.guest.lose(f"its home has moved, replaced or unmounted {changed.shown()}{mount}")

    def transfer(self, node: KnownFile, facts: wire.Facts | None) -> None:
        """Let a node stand for another file.  Without `facts` it stands for none, and only its attributes remain."""
        nodes, key = self._nodes, node.facts.key
        for one in filter(None, (node, nodes.by_key.get(facts.key) if facts else None)):
            if nodes.by_key.get(one.facts.key) is one:
                del nodes.by_key[one.facts.key]
            for way in list(one.names):
                nodes.unbind(*way)
        node.facts, node.frozen = facts or msgspec.structs.replace(node.facts, key=(key[0], 0, key[2] & 15)), None
        if node.facts.key != key or facts:
            nodes.outdate(node, wire.ATTRIBUTES)
            for name in list(node.listing.children) if node.listing else ():
                nodes.unbind(node, name)
        if facts is not None:
            nodes.by_key[facts.key] = node
        node.sure = facts is None  # so that a new pod can cover it too


def _lent(way: Way) -> KnownFile | None:
    return way[0].listing.children.get(way[1]) if way[0].listing else None


def _was_entered(node: KnownFile) -> bool:
    return node.listing is not None and node.listing.tried
