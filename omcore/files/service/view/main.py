"""The view's process: it passes the kernel's requests to their handlers, and answers shims and its engine."""

from __future__ import annotations

import contextlib
import errno
import gc
import os
import struct
import time
from functools import partial

from omcore.files.service import process, wire
from omcore.files.service.process import ViewTask
from omcore.files.service.view import erased, kernel, mounter
from omcore.files.service.view.barriers import Barriers
from omcore.files.service.view.cache import Cache
from omcore.files.service.view.directory_locks import DirectoryLocks
from omcore.files.service.view.expiry import Expiry
from omcore.files.service.view.file_requests import Files
from omcore.files.service.view.first_use import FirstUse
from omcore.files.service.view.growth import Growth
from omcore.files.service.view.guests import Guest, Guests, is_killed
from omcore.files.service.view.kernel import Handler, KernelRequest, Mount
from omcore.files.service.view.known_files import KnownFile, Nodes
from omcore.files.service.view.link import Link
from omcore.files.service.view.local_calls import LocalCalls
from omcore.files.service.view.locks import Locks
from omcore.files.service.view.loop import Future, Loop, finished, spawn
from omcore.files.service.view.mount_points import MountPoints
from omcore.files.service.view.name_requests import NameRequests
from omcore.files.service.view.recovery import Recovery
from omcore.files.service.view.shown_owners import ShownOwners
from omcore.files.service.view.tripwires import Tripwires
from omcore.forwarding import fuse
from omcore.host.linux import file_calls, syscalls
from omcore.shim import view_calls
from omcore.shim.view_calls import Counts, Reply, Standing

_IDLE_S, _AWAIT_POD_S, _REMEMBER_TROUBLE_S, _TICK_S, _WATCH_S = 10.0, 60.0, 3600.0, 2.0, 0.1
_MOST_MOUNTS, _FIND_MOUNTS_S = 200, 3.0
_MOST_QUEUED = 10_000  # more than can have been queued when a barrier begins
_CLEANING_UP = (fuse.RELEASE, fuse.RELEASEDIR, fuse.FLUSH)
_TELLING_NOTHING = (*_CLEANING_UP, fuse.WRITE)
_HOLDING_PAGES = (fuse.READ, fuse.OPEN, fuse.SETATTR, fuse.FALLOCATE, fuse.FSYNC, fuse.COPY_FILE_RANGE)
"""Notices about pages wait for these requests."""
_GIVING_A_SIGN = (
    fuse.CREATE, fuse.MKDIR, fuse.MKNOD, fuse.SYMLINK, fuse.LINK, fuse.UNLINK, fuse.RMDIR, fuse.RENAME, fuse.RENAME2,
    fuse.SETLK, fuse.SETLKW,
)  # fmt: skip
"""By these a job tells other programs that a file is ready."""


class View:
    """A node's view of one home."""

    def __init__(self, task: ViewTask, mounts: mounter.Mounter) -> None:
        self._mounter = mounts
        syscalls.set_undumpable()  # it holds the key of the channel
        syscalls.set_name(b"omview-view")
        self._task, self._calls = task, process.listen(task.place)
        self._loop = loop = Loop()
        self._cache = cache = Cache(task.cache, task.cache_bytes)
        guests = Guests(loop)
        link = Link(loop, task.door, guests.has_pods)
        nodes = Nodes(loop, cache, ShownOwners(task.owner.groups if task.owner else ()))
        self._link, self._nodes, self._guests = link, nodes, guests
        self._mounts: list[Mount] = []
        self._points = points = MountPoints(loop, link, nodes, guests, self._mounts)
        self._names, self._locks = names, locks = (
            NameRequests(loop, link, nodes, guests, points, most_files=task.most_files),
            Locks(loop, link, nodes),
        )
        self._files = files = Files(loop, link, nodes, names=names, guests=guests, cache=cache, locks=locks)
        self._recovery = Recovery(link, nodes, names=names, files=files, locks=locks, guests=guests, cache=task.cache)
        self._barriers = barriers = Barriers(loop, link, nodes, files, self._recovery)
        barriers.serve_all, barriers.sync = self._serve_all, lambda mount: self._order(mounter.SYNC, mount.path)
        locks.barrier = barriers.full
        link.recalled, link.secured, link.begun = self._recalled, self._recovery.secured, self._begun
        nodes.endangered, nodes.renamed, nodes.find = files.endangered, self._renamed, names.find
        nodes.keeps, nodes.meet, nodes.changed = points.keeps, points.meet, points.changed
        points.follow, guests.pod_ended = barriers.follow, points.end
        self._directories = DirectoryLocks(loop, nodes, names, guests)
        self._handlers = _handlers(names, files, self._directories, Growth(nodes, names, files))
        self._first_use = FirstUse(loop, link, guests, barriers, self._recovery)
        self._expiry = Expiry()
        self._mounted = ""  # the stamp of home's mount table for which they were made
        self._waiting: dict[tuple[Mount, int], KernelRequest] = {}
        self._mounting: Future[None] | None = None
        self._tripwires: Future[None] | None = None  # their mounting
        self._shrinking = self._watching = False
        self._shrink_at, self._used = task.most_files, time.monotonic()

    def run(self) -> None:
        """Serve until no pod has needed the view for a while."""
        gc.set_threshold(50_000)
        LocalCalls(self._loop, self._calls, self._perform)
        process.say_ready()
        self._tick()
        self._loop.run()

    def _tick(self) -> None:
        self._loop.later(_TICK_S, self._tick)
        now, guests = time.monotonic(), self._guests.by_grant
        removed = not os.path.exists(os.path.join(self._task.place, process.SOCKET))
        owed = {asked.guest for asked in self._link.asked.values()}
        for guest in list(guests.values()):
            patience = _REMEMBER_TROUBLE_S if guest.lost or guest in owed else _AWAIT_POD_S
            if not guest.pods and (removed or guest.abandoned or now > guest.used + patience):
                del guests[guest.grant]
        self._recovery.remember()
        self._cache.fit()
        self._points.refresh()
        self._nodes.name_order.tidy()
        self._nodes.page_order.tidy()
        self._loop.stopped = not guests and (removed or now > self._used + _IDLE_S)

    def _begun(self) -> None:
        self._expiry.expire()
        self._recovery.begin()

    def _serve(self, mount: Mount) -> bool:
        """Begin one request, so that a busy mount does not keep home's answers waiting; False if there is none."""
        try:
            request = mount.take()
        except OSError:
            self._unmounted(mount)
            return False
        if request is not None:
            self._begin(mount, request)
        if len(self._nodes.by_number) > self._shrink_at and not self._shrinking:
            spawn(self._shrink())
        return request is not None

    def _unmounted(self, mount: Mount) -> None:
        self._loop.unwatch(mount.fd)
        self._mounts.remove(mount)
        kernel.close(mount)
        if not any(other.top == mount.top for other in self._mounts):
            self._nodes.by_number[mount.top].mounted = False
        self._points.refresh(always=True)
        for node in [node for node in self._nodes.by_number.values() if mount in node.known]:
            self._nodes.forget(mount, node, node.known[mount])

    def _begin(self, mount: Mount, request: fuse.Request) -> None:
        call, operation = KernelRequest(mount, request), request.operation
        self._expiry.expire()
        if operation == fuse.LOOKUP and (held := self._points.answer(call)):
            (answer := Future[bytes]()).give(held)
            self._reply(call, answer)
        elif handler := self._handlers.get(operation):
            handler = self._first_use.guard(handler, request.thread)
            if operation not in _CLEANING_UP and self._is_lost(request.thread) and not self._names.is_known(call):
                mount.reply(request.unique, error=errno.EIO)
                return
            if self._directories.open:
                handler = partial(self._directories.unless_locked, handler)
            if operation in _GIVING_A_SIGN and (guest := self._guests.of(request.thread)) and guest.may_map:
                handler = partial(self._barriers.after_mapped_pages, guest, handler)
            if self._barriers.behind:
                handler = partial(self._barriers.when_caught_up, handler)
            work = spawn(handler(call) if operation in _TELLING_NOTHING else self._in_order(handler, call))
            if not work.done:
                self._waiting[mount, request.unique] = call
                self._watch()
            work.then(partial(self._reply, call, work))
        elif operation == fuse.FORGET:
            self._nodes.forget(mount, self._nodes.of(call), *struct.unpack_from("<Q", request.body))
        elif operation == fuse.BATCH_FORGET:
            for number, count in struct.iter_unpack("<QQ", request.body[8:]):
                self._nodes.forget(mount, self._nodes.of(call, number), count)
        elif operation == fuse.INTERRUPT:
            if waiting := self._waiting.get((mount, struct.unpack_from("<Q", request.body)[0])):
                waiting.interrupted = True
        elif operation == fuse.INIT:
            mount.welcome(request)
        else:
            mount.reply(request.unique, error=errno.ENOTTY if operation == fuse.IOCTL else errno.ENOSYS)

    async def _in_order(self, handler: Handler, call: KernelRequest) -> bytes:
        """Hold an answer or an error back while the kernel believes anything older."""
        nodes, volume = self._nodes, self._nodes.of(call).volume
        try:
            return await handler(call)
        finally:
            pages = [] if call.request.operation in _HOLDING_PAGES else nodes.page_order.waits(volume)
            await finished([*pages, *nodes.name_order.waits(volume)])

    def _is_lost(self, thread: int) -> bool:
        if not any(guest.lost for guest in self._guests.by_grant.values()):
            return False
        return (guest := self._guests.of(thread)) is not None and bool(guest.lost)

    def _reply(self, call: KernelRequest, work: Future[bytes]) -> None:
        self._waiting.pop((call.mount, call.request.unique), None)
        delivered = False
        with contextlib.suppress(OSError):
            if call.abandoned:
                pass
            elif call.request.operation not in _CLEANING_UP and erased.is_met(call, self._guests, self._nodes):
                call.mount.reply(call.request.unique, error=errno.EIO)
            elif isinstance(work.error, OSError):
                call.mount.reply(call.request.unique, error=self._names.errors.failed(call, work.error.errno))
            else:
                self._names.errors.succeeded(call, work.result())
                delivered = call.mount.deliver(call.request.unique, work.result())
        for undo in () if delivered else call.undo:
            undo()

    def _watch(self) -> None:
        if not self._watching:
            self._watching = True
            self._loop.later(_WATCH_S, self._release_the_killed)

    def _release_the_killed(self) -> None:
        """Other signals must wait, because programs do not expect EINTR from files."""
        self._watching, long_ago = False, time.monotonic() - _WATCH_S
        for name, call in list(self._waiting.items()):
            own = call.request.operation != fuse.READ or call.request.reads_directly  # others may need the same pages
            if call.since < long_ago and own and (is_killed(call.thread) or self._is_lost(call.thread)):
                call.abandoned = True
                del self._waiting[name]
                # After any other error the kernel drops a name, and other jobs' open files would look deleted.
                error = errno.ENOMEM if self._names.is_known(call) else errno.EIO
                with contextlib.suppress(OSError):
                    call.mount.reply(call.request.unique, error=error)
        if self._waiting:
            self._watch()

    async def _shrink(self) -> None:
        self._shrinking = True
        try:
            await self._loop.within(_FIND_MOUNTS_S, [self._order(mounter.SHRINK)])
            self._serve_all()
            for returned in self._nodes.sweep([asked.call for asked in self._link.asked.values()]):
                self._link.ask(returned.key[0], returned)
            self._names.in_use.returned()
        finally:
            self._shrink_at = max(self._task.most_files, 2 * len(self._nodes.by_number))
            self._shrinking = False

    def _serve_all(self) -> None:
        for mount in list(self._mounts):
            for _ in range(_MOST_QUEUED):
                if not self._serve(mount):
                    break

    def _order(self, what: int, path: bytes = b"") -> Future[list[int]]:
        return self._loop.blocking(partial(self._mounter.order, what, path))

    def _renamed(self, directory: KnownFile) -> None:
        """Show the kernel a directory's new name, for the sake of getcwd()."""
        self._barriers.follow(directory.volume, self._order(mounter.TOUCH, b"/" + b"/".join(directory.path())))

    def _recalled(self, recall: wire.Recall) -> None:
        """A directory that has lost its name may be a job's working directory, or above one."""
        parent = self._nodes.by_key.get(recall.key)
        child = parent.listing.children.get(recall.name) if parent and parent.listing else None
        self._nodes.recalled(recall)
        if parent and child and child.is_directory and child.known:
            self._barriers.follow(parent.volume, self._names.borrow(parent))
            self._barriers.follow(parent.volume, self._names.in_use.follow(child))

    async def _mount(self, points: list[bytes], before: Future[None] | None) -> None:
        """Give each of home's mounts one here, so that inode numbers are exact and cannot collide."""
        await finished([before] if before else [])
        points = sorted({b"/", *filter(None, points)})[:_MOST_MOUNTS]
        found = [spawn(self._names.resolve(point)) for point in points]
        await self._loop.within(_FIND_MOUNTS_S, found)  # some may lie below a dead mount
        made = []
        for point, result in zip(points, found, strict=True):
            if result.done and result.error is None and (top := result.result()).is_directory and not top.mounted:
                if any(above.volume in self._barriers.behind for above in top.above()):
                    continue
                self._points.expect(top)
                try:
                    (device,) = await self._order(mounter.MOUNT, point)
                except OSError:
                    if top is self._nodes.root:
                        raise
                    continue
                self._mounts.append(
                    mount := Mount(device, top.volume, top.number, point, self._mounter.device_at(point))
                )
                top.known[mount], top.mounted = 1, bool(mount.device)
                self._points.refresh(always=True)
                self._loop.watch(device, partial(self._serve, mount))
                made.append(point)
        # Until its first stat, a mount's top belongs to root, whom no pod knows, and nothing can be made in it.
        await self._loop.within(_FIND_MOUNTS_S, [self._order(mounter.TOUCH, point) for point in made])

    async def _perform(self, call: view_calls.ViewCall, pid: int) -> tuple[Reply, list[int]]:
        self._used, passed = time.monotonic(), []
        if isinstance(call, view_calls.Prefetch):
            if call.paths:
                await self._barriers.full()
            for start in range(0, len(call.paths), 64):
                await finished([spawn(self._files.prefetch(path)) for path in call.paths[start : start + 64]])
            return Reply(counts=self._counts()), []
        if isinstance(call, view_calls.Admit):
            self._guests.by_grant.setdefault(call.grant, Guest(call.grant))
            self._link.admit(call)
        guest = self._guests.find(call.grant)
        guest.used = self._used
        match call:
            case view_calls.AskOwnFile():
                guest.may_map = True
                return Reply(is_own=self._is_own(guest, call)), []
            case view_calls.Attach():
                passed = await self._attach(guest, pid, call)
            case view_calls.MountFile():
                passed = await self._mount_file(guest, call.path)
            case view_calls.Begin():
                self._first_use.begin(pid)
                await self._points.begin(guest, pid, call.points)
            case view_calls.Barrier():
                if call.arriving:
                    self._recovery.inherit(guest)
                    self._guests.restoring.add(pid)
                if guest.unused:
                    await self._first_use.spare_barrier(call.outward)
                else:
                    await (self._barriers.outward(guest) if call.outward else self._barriers.full(guest))
                if call.lasting and self._lasts(guest, call.outward):
                    passed = [self._expiry.watch()]
            case view_calls.OfferLocks():
                await self._locks.offer(guest, call.to_home)
            case view_calls.SettleLocks():
                self._guests.restoring.discard(pid)
                self._locks.settle(guest)
                if call.restored:
                    guest.last_restored = max(self._files.handles, default=0)
            case view_calls.Abandon():
                guest.abandoned = True
                guest.lose("it was given up")
        return Reply(standing=self._standing(guest), counts=self._counts()), passed

    def _is_own(self, guest: Guest, file: view_calls.AskOwnFile) -> bool:
        key = guest.created.get((file.device, file.inode))
        if key is None or (node := self._nodes.by_key.get(key)) is None or not node.handles:
            return False  # another file may have got its number
        return not any(locked is node and holder.owner is not None for locked, holder in self._locks.holders())

    def _lasts(self, guest: Guest, outward: bool) -> bool:
        """Return whether the barrier that has just ended holds until the next request, pod or session."""
        if self._first_use.is_spared(guest, outward):
            return True
        return outward and not (self._waiting or self._locks.held) and self._barriers.is_all_at_home()

    async def _attach(self, guest: Guest, pid: int, call: view_calls.Attach) -> list[int]:
        self._expiry.expire()
        self._first_use.attach(guest, pid, call.independent)
        self._guests.attach(guest, pid)
        if guest.unused and call.mounts and call.mounts == self._mounted:
            await self._first_use.spare_barrier(outward=False)
        else:
            answer = await self._unless_abandoned(guest, spawn(self._barriers.full(guest, mounts=True)))
            points = answer.data.split(b"\0")
            self._mounting = spawn(self._mount(points, self._mounting))
            await self._mounting
            self._mounted = call.mounts
        self._points.prepare(pid)
        tripwires = await self._copy_tripwires() if call.tripwires else []
        return [*await self._order(mounter.COPY), *tripwires]

    async def _mount_file(self, guest: Guest, path: bytes) -> list[int]:
        """Such a mount holds no name: home and other jobs may remove the file, as if it were only open."""

        async def look_up() -> None:
            await finished(filter(None, [self._first_use.note(guest)]))
            node = await self._names.resolve_afresh(path)
            await finished(self._nodes.name_order.waits(node.volume))

        guest.awaited_files.append(since := time.monotonic())
        try:
            await self._unless_abandoned(guest, spawn(look_up()))
        finally:
            guest.awaited_files.remove(since)
        (mount,) = await self._order(mounter.COPY, path)
        guest.mounted_files.add(file_calls.status(mount, cached=True).mount)
        return [mount]

    async def _unless_abandoned[T](self, guest: Guest, work: Future[T]) -> T:
        """Wait for home, which answers no view whose last grant it has ended."""
        while not await self._loop.within(_WATCH_S, [work]):
            if guest.abandoned:
                raise wire.failure(errno.EIO)
        return work.result()

    async def _copy_tripwires(self) -> list[int]:
        if self._tripwires is None:
            self._tripwires = spawn(self._mount_tripwires())
        await self._tripwires
        return await self._order(mounter.COPY_TRIPWIRES)

    async def _mount_tripwires(self) -> None:
        (device,) = await self._order(mounter.MOUNT_TRIPWIRES)
        Tripwires(self._loop, self._guests, device)

    def _standing(self, guest: Guest) -> Standing:
        if guest.unused:
            return Standing(unused=True)
        calls = [
            call for call in self._waiting.values() if call.request.operation != fuse.SETLKW or not self._link.ready
        ]
        waiting = [call for call in calls if self._guests.of(call.thread) is guest]
        now = time.monotonic()
        return Standing(
            lost=guest.lost,
            wanted_keys=guest.wanted_keys,
            stalled_s=now - min((*(call.since for call in waiting), *guest.awaited_files), default=now),
            waiting=tuple(call.thread for call in waiting),
            locks=tuple(self._locks.of(guest)),
            view_stalled_s=now - min((call.since for call in calls), default=now),
        )

    def _counts(self) -> Counts:
        link = self._link
        return Counts(link.trips, link.requests, link.fetched_bytes, self._cache.used, len(self._nodes.by_number))


def _handlers(names: NameRequests, files: Files, directories: DirectoryLocks, growth: Growth) -> dict[int, Handler]:
    return {
        fuse.LOOKUP: names.lookup, fuse.GETATTR: growth.getattr, fuse.SETATTR: names.setattr, fuse.ACCESS: names.access,
        fuse.READLINK: names.readlink, fuse.STATFS: names.statfs, fuse.MKDIR: names.mkdir, fuse.MKNOD: names.mknod,
        fuse.SYMLINK: names.symlink, fuse.LINK: names.link, fuse.UNLINK: names.remove, fuse.RMDIR: names.remove,
        fuse.RENAME: names.rename, fuse.RENAME2: names.rename, fuse.OPENDIR: directories.opendir,
        fuse.READDIR: directories.readdir, fuse.RELEASEDIR: directories.releasedir,
        fuse.FSYNCDIR: names.fsyncdir, fuse.GETXATTR: names.getxattr,
        fuse.LISTXATTR: names.getxattr, fuse.SETXATTR: names.setxattr, fuse.REMOVEXATTR: names.setxattr,
        fuse.OPEN: growth.open, fuse.CREATE: files.create, fuse.TMPFILE: files.create, fuse.READ: files.read,
        fuse.WRITE: files.write, fuse.FLUSH: files.flush, fuse.FSYNC: files.fsync, fuse.RELEASE: files.release,
        fuse.FALLOCATE: files.fallocate, fuse.LSEEK: files.lseek, fuse.GETLK: files.lock, fuse.SETLK: files.lock,
        fuse.SETLKW: files.lock, fuse.COPY_FILE_RANGE: files.copy, fuse.STATX: growth.statx,
    }  # fmt: skip
