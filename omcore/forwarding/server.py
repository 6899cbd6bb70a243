"""The process in a worker's pod that turns the requests of FUSE into calls for the deputy.

The server is paused (`STILL`) while the worker is restored or dumped: no call is pending, and it answers from its own
state.  It always answers the shim and the engine that way, so neither waits for another node.
"""

from __future__ import annotations

import errno
import os
import select
import stat
import struct
import sys
import time
from mmap import mmap

from omcore.capture import pod_processes
from omcore.capture.temp_files.home_search import SEMAPHORES
from omcore.forwarding import commands, fuse, holdings, restarts, semaphores
from omcore.forwarding.call_connection import CallConnection, DeputyCall
from omcore.forwarding.errands import Errands
from omcore.forwarding.fuse_files import FileRequests, open_reply
from omcore.forwarding.fuse_names import FuseNames, attributes_reply
from omcore.forwarding.fuse_nodes import NO_HANDLE, FuseHandle, FuseNode, FuseNodes, Steps
from omcore.forwarding.memory import direct_reads
from omcore.forwarding.memory.guest import WorkerPager
from omcore.forwarding.network_files import NetworkFiles
from omcore.forwarding.pipes import Pipes
from omcore.forwarding.recall import NeedsRecall, Recall
from omcore.forwarding.relays import Relays
from omcore.forwarding.worker_state import (
    FileUse,
    MappableFile,
    OpenFile,
    Settled,
    WorkerState,
)
from omcore.host.linux import procfs, syscalls
from omcore.protocol import frames, records

_AGAIN_MS = 10  # a cancel may reach the deputy before its call has begun to wait
_SETTLE_S = 3.0
_SHARE_S = 10.0  # a job that cannot be reached learns of the last changes together with the worker's end
_KILLED = 1 << 8  # SIGKILL among the pending signals
_READY = select.POLLIN | select.POLLOUT
_CONTROL, _RELEASES = {fuse.INIT, fuse.INTERRUPT, fuse.FORGET, fuse.BATCH_FORGET}, {fuse.RELEASE, fuse.RELEASEDIR}
_OF_THE_KERNEL = (fuse.WRITE, fuse.FLUSH)  # these may come without a thread


class Work:
    """A FUSE request in progress, whose reply depends on calls to the deputy."""

    __slots__ = ("call", "interrupted", "replied", "request", "steps")
    call: DeputyCall

    def __init__(self, request: fuse.Request, steps: Steps) -> None:
        self.request, self.steps = request, steps
        self.interrupted = self.replied = False


class Server:
    """A worker's FUSE server.  `saved`: state from `departure.py` or the last server; `root`: the worker's root PID.

    `fds`: see `Forwarder.begin`; any after the fourth are for a pager.  `flags`: see `network_files.py`.
    """

    def __init__(self, saved: WorkerState, root: int, fds: list[int], flags: mmap | None) -> None:
        device, orders, errands, notes, *paging = fds
        self._device, self._orders, self._root = fuse.Device(device), orders, root
        self._line, self._tree, self._restarts = CallConnection(), FuseNodes(), restarts.Restarts()
        self._recall = Recall(trapped=bool(saved.trapped))
        self._network = self._line.network = None if flags is None else NetworkFiles(notes, flags, self._line)
        self._relays = Relays(self._line, saved.sockets)
        self._errands = Errands(errands, self._line, self._device, self._outlive, self._network)
        self._finishing = self._outlived = False
        self._share_by = 0.0
        self._memory = (
            WorkerPager(self._line, self._restarts, saved.memory, *paging) if saved.memory and paging else None
        )
        self._files = FileRequests(self._tree, self._recall)
        self._pipes = Pipes(self._tree, self._line, self._device, lambda unique: self._works[unique].interrupted)
        self._handlers = FuseNames(self._tree, self._recall, self._device).handlers() | self._files.handlers()
        self._pipe_handlers = self._pipes.handlers()
        self._works: dict[int, Work] = {}
        self._closing: set[FuseHandle] = set()  # a poll() of the deputy may still keep these open
        self._line.paused, self._settle_by, self._cancel_at = True, 0.0, 0.0
        name = os.path.basename(SEMAPHORES).encode()
        self._semaphores = self._tree.add(self._tree.root, name, stat.S_IFREG | 0o600, fixed=True)
        for file in saved.files:
            node = self._tree.add(self._tree.root, b"%d" % file.kept, stat.S_IFREG | 0o600, fixed=True)
            node.about = file.about
            self._tree.open(file.kept, node, file.flags)
        for use in saved.kept:
            handle = self._tree.handle(use.kept)
            handle.first_path, handle.in_turns, handle.locked = use.path, use.in_turns, use.locked
        for path in saved.directories:
            self._tree.expect(path)

    def serve(self) -> None:
        """Serve FUSE requests until the shim hangs up, or the worker has ended and all its data has reached the job."""
        line, relays, children = self._line, self._relays, syscalls.watch_children()
        poll, watched = select.poll(), dict[int, int]()
        for fd in (self._device.fd, self._orders, children, *([self._network.fd] if self._network else [])):
            poll.register(fd, select.POLLIN)
        while not (self._finishing and self._delivered()):
            pause_s = self._memory.advance() if self._memory else None
            of_errands = self._errands.flush()
            if line.outgoing:
                line.flush()
            wanted = {line.fd: _READY if line.outgoing else select.POLLIN} if line.fd >= 0 else {}
            wanted[self._errands.fd] = of_errands
            if relays.running:
                wanted |= relays.events()
            if self._memory:
                wanted |= dict.fromkeys(self._memory.descriptors, select.POLLIN)
            if wanted != watched:
                for fd in watched:
                    poll.unregister(fd)
                for fd, events in (watched := wanted).items():
                    poll.register(fd, events)
            ticks = self._cancel_at or self._recall.held or self._finishing or line.crowded
            ready = poll.poll(min(1000 * (pause_s or 1), _AGAIN_MS) if ticks or pause_s else None)
            if self._memory:
                self._serve_memory(self._memory, dict(ready))
            for fd, _ in ready:
                if fd == self._device.fd:
                    request = self._device.take()
                    if request and self._memory and request.thread > 1 and request.reads_directly:
                        self._memory.reads.ask(request)
                    elif request:
                        self._handle_request(request)
                elif fd == children:
                    self._restarts.hear(children)
                elif fd == self._errands.fd:
                    if self._device.fd not in dict(ready):  # what the worker has asked for earlier comes first
                        self._errands.serve()
                elif fd == line.fd:
                    line.receive()
                elif self._network and fd == self._network.fd:
                    self._network.hear()
                elif fd == self._orders and not self._handle_command():
                    return
            if relays.running and relays.advance(dict(ready)):
                self._cancel_at = self._cancel_at or time.monotonic()
            if self._cancel_at or self._recall.held or self._finishing:
                self._tick()
            if line.crowded:
                line.take_turns()

    def _tick(self) -> None:
        if self._cancel_at and time.monotonic() >= self._cancel_at:
            self._cancel()
        for request in self._recall.due():
            self._restart(request, restarts.ALWAYS)
        if self._finishing:
            pod_processes.kill_job()  # a child may still have the worker's sockets or memory
        if self._memory and (self._settle_by or self._finishing) and not self._memory.pager.closed:
            self._memory.pager.closed = pod_processes.all_stopped()
        if self._settle_by:
            self._settle()

    def _restart(self, request: fuse.Request, code: int) -> None:
        """End a request that has had no effect, so that the kernel makes its call again as `code` says."""
        if self._recall.trapped and procfs.status_or_empty(request.thread).get("TracerPid") == "1":
            self._errands.interrupt(request, code)
        else:
            self._restarts.begin(request.thread, code)
            self._device.reply(request.unique, error=errno.EINTR)

    def _outlive(self) -> None:
        """Close what only the worker's root had open, because its deputy will not end with it."""
        self._outlived = True
        for handle in [one for one in self._tree.handles.values() if not one.opened]:
            self._close(handle)

    def _serve_memory(self, memory: WorkerPager, ready: dict[int, int]) -> None:
        memory.pager.serve(ready)
        if memory.reads.fd in ready:
            request, into_shared, interrupted = memory.reads.answer()
            if into_shared:
                memory.pager.hold(self._device, request, direct_reads.WHY)
                return
            self._handle_request(request)
            if interrupted:
                self._interrupt(request.unique)

    def _delivered(self) -> bool:
        shared = self._network is None or self._network.shared or time.monotonic() > self._share_by
        return shared and self._relays.delivered() and (self._memory is None or self._memory.delivered)

    # -- the shim

    def _handle_command(self) -> bool:
        order = os.read(self._orders, 1)
        if order == commands.CONNECT:
            for fd in syscalls.receive_fds(self._orders, 1):
                if self._line.paused:
                    os.close(fd)
                else:
                    self._line.connect(fd)
        elif order == commands.SOCKET:
            self._relays.add(*syscalls.receive_fds(self._orders, 1))
        elif order == commands.FINISH:
            self._finishing, self._share_by = True, time.monotonic() + _SHARE_S
            self._share()
            self._answer_shim({})
        elif order == commands.JOINED and self._memory:
            self._memory.close()
            self._memory = None
            self._answer_shim({})
        elif order == commands.STILL:
            self._relays.running = False
            self._pipes.watching, self._settle_by = False, time.monotonic() + _SETTLE_S
            self._cancel()
            self._share()
        elif order in (commands.GO, commands.BESIDE):
            self._recall.beside = order == commands.BESIDE
            self._go()
            self._answer_shim({})
        elif order == commands.NEED:
            why = self._memory.pager.gathers if self._memory else ""
            self._answer_shim(self._recall.need() or {"path": why, "memory": True})
        elif order in (commands.WAIVE, commands.WAIVE_ALL):
            self._recall.waive(vital=order == commands.WAIVE_ALL)
            self._answer_shim({})
        return bool(order)

    def _share(self) -> None:
        if self._network:
            self._network.share()

    def _answer_shim(self, answer: dict[str, object] | Settled) -> None:
        os.write(self._orders, frames.frame(frames.K_REPLY, records.pack(answer)))

    def _go(self) -> None:
        self._line.paused, self._pipes.watching = False, True
        if self._memory:
            self._memory.pager.closed = False
        self._line.start()
        self._relays.resume()
        for handle in list(self._tree.handles.values()):
            self._pipes.wake(handle)
            if not handle.opened:
                self._close(handle)

    def _settle(self) -> None:
        """Pause the server once the worker is stopped and its calls are answered, and report its open files."""
        line, memory, said = self._line, self._memory, None
        if memory and memory.pager.closed:  # giving back takes as long as there are blocks
            self._settle_by = max(self._settle_by, memory.sent_at + _SETTLE_S)
        quiet = line.idle and not self._restarts.coming and (memory is None or memory.delivered)
        if self._files.lockers:
            said = Settled(refused="it has locked a file in its job's /tmp")
        elif quiet and pod_processes.all_stopped() and self._relays.empty():  # a running thread would get wrong answers
            line.paused = True
            line.hang_up()
            for path in holdings.working_directories(pod_processes.pids()).values():
                self._tree.expect(path)
            handles = self._tree.handles.values()
            said = self._relays.saved()
            said.files = [OpenFile(one.fd, one.flags, one.node.about) for one in handles]
            said.kept = [FileUse(one.fd, one.path, one.in_turns, one.locked) for one in handles]
            said.mappable = [MappableFile(one.fd, one.path, one.node.inode) for one in handles if one.mappable]
            said.inodes = [(one.node.inode, one.fd) for one in handles]
        elif time.monotonic() > self._settle_by:
            said = Settled(refused="it waits for an answer from its job")
        if said:
            self._settle_by = 0.0
            self._answer_shim(said)

    # -- requests

    def _handle_request(self, request: fuse.Request) -> None:
        operation, node = request.operation, self._tree.nodes.get(request.node, self._tree.root)
        try:
            if operation in _CONTROL:
                self._handle_control(request)
            elif operation in _RELEASES:
                self._release(request)
            elif (steps := self._steps(request, node)) is None:
                self._device.reply(request.unique, self._local_reply(request, node))
            else:
                work = self._works[request.unique] = Work(request, steps)
                self._step(work, None, b"")
        except OSError as error:
            self._device.reply(request.unique, error=error.errno or errno.EIO)

    def _handle_control(self, request: fuse.Request) -> None:
        """Handle a FUSE INIT, FORGET, BATCH_FORGET or INTERRUPT request."""
        if request.operation == fuse.INIT:
            self._device.greet(request)
        elif request.operation == fuse.FORGET:
            self._tree.forget(request.node, *struct.unpack("<Q", request.body))
        elif request.operation == fuse.BATCH_FORGET:
            for number, count in struct.iter_unpack("<QQ", request.body[8:]):
                self._tree.forget(number, count)
        else:
            self._interrupt(*struct.unpack("<Q", request.body))

    def _interrupt(self, unique: int) -> None:
        if work := self._works.get(unique):
            work.interrupted = True
            self._cancel()
        elif self._memory:
            self._memory.reads.interrupt(unique)

    def _steps(self, request: fuse.Request, node: FuseNode) -> Steps | None:
        """Return the steps that forward a FUSE request, or None if it is answered locally."""
        operation = request.operation
        outsider = request.thread < 2 and operation not in _OF_THE_KERNEL
        if outsider or self._line.paused or node is self._tree.root:
            return None
        if node is self._semaphores:
            return semaphores.forward(request) if operation == fuse.GETXATTR else None
        if operation == fuse.IOCTL:
            return self._files.lock_directory(request)
        handler = (self._pipe_handlers.get(operation) if node.pipe else None) or self._handlers.get(operation)
        return handler(request, node) if handler else None

    def _local_reply(self, request: fuse.Request, node: FuseNode) -> bytes:
        """Return the reply to a request that is not forwarded; raises OSError."""
        operation = request.operation
        if operation == fuse.LOOKUP and (child := node.children.get(request.names()[0])):
            return child.entry()
        if operation == fuse.GETATTR:
            return attributes_reply(node)
        if operation == fuse.OPEN and node.fixed and node.handles and self._line.paused:
            return open_reply(node.handles[0])
        if operation in (fuse.OPEN, fuse.OPENDIR):
            return struct.pack("<QI4x", NO_HANDLE, fuse.KEEP_CACHE * (operation == fuse.OPEN))
        if operation == fuse.POLL:
            return struct.pack("<I4x", 0 if node.pipe and self._pipes.note_poller(request) else _READY)
        if operation == fuse.IOCTL and struct.unpack_from("<12xI", request.body)[0] == commands.WHICH_HANDLE:
            return struct.pack("<i12x", self._tree.handle(struct.unpack_from("<Q", request.body)[0]).fd)
        empty = {fuse.READDIR: 0, fuse.FLUSH: 0, fuse.ACCESS: 0, fuse.STATFS: 80}
        if operation in empty:
            return bytes(empty[operation])
        errors = {fuse.LOOKUP: errno.ENOENT, fuse.IOCTL: errno.ENOTTY, fuse.GETXATTR: errno.ENODATA}
        # After ENOSYS the kernel never asks again.
        raise OSError(errors.get(operation, errno.EIO if operation in self._handlers else errno.ENOSYS), "")

    def _step(self, work: Work, result: int | None, data: bytes) -> None:
        """Advance a FUSE request with the result of its last call to the deputy, if any."""
        request, body, number = work.request, b"", 0
        try:
            if result is None:
                work.call = next(work.steps)
            elif result < 0:
                work.call = work.steps.throw(OSError(-result, ""))
            else:
                work.call = work.steps.send((result, data))
            self._line.ask(work.call, lambda result, data: self._step(work, result, data))
            return
        except NeedsRecall:
            work.replied = True
        except StopIteration as done:
            body = done.value
        except OSError as error:
            number = error.errno or errno.EIO
        except (LookupError, ValueError, struct.error) as error:
            print(f"request {request.operation}: {error!r}", file=sys.stderr, flush=True)
            number = errno.EIO
        del self._works[request.unique]
        if work.replied:
            return
        if number == errno.EINTR:
            self._restart(request, restarts.UNLESS_HANDLED if semaphores.is_timed(work.call) else restarts.RESTART)
        else:
            self._device.reply(request.unique, body, number)

    def _cancel(self) -> None:
        """Ask the deputy to cancel interrupted or unwanted calls, and schedule a retry."""
        interrupted = [work for work in self._works.values() if work.interrupted]
        self._closing = {handle for handle in self._closing if handle.watched}
        handles = [*self._closing, *(() if self._pipes.watching else self._tree.handles.values())]
        calls = [call for handle in handles for call in handle.watched.values()] + self._relays.unwanted()
        calls += self._memory.unwanted() if self._memory else []
        for work in interrupted:
            if not work.replied and int(procfs.status_or_empty(work.request.thread).get("SigPnd", "100"), 16) & _KILLED:
                work.replied = True  # it must be able to die while the connection is down
                self._device.reply(work.request.unique, error=errno.EINTR)
        for call in (*calls, *(work.call for work in interrupted if work.call.blocks)):
            self._line.cancel(call)
        self._cancel_at = time.monotonic() + _AGAIN_MS / 1000 if interrupted or calls or self._settle_by else 0.0

    def _release(self, request: fuse.Request) -> None:
        self._device.reply(request.unique)
        if handle := self._tree.handles.get(struct.unpack_from("<Q", request.body)[0]):
            handle.opened -= 1
            # What the worker holds when it ends, its deputy closes by ending too, as its parent expects.
            if not handle.opened and not self._line.paused and (self._outlived or not self._root_ends()):
                self._close(handle)

    def _root_ends(self) -> bool:
        """Return whether the worker's root is exiting.  /proc/PID/stat could block on an execve() that waits for us."""
        status = procfs.status_or_empty(self._root)
        return "VmSize" not in status and status.get("Threads", "1") == "1"

    def _close(self, handle: FuseHandle) -> None:
        self._tree.close(handle)
        handle.pollers.clear()
        self._closing.add(handle)
        for fd in (*self._files.release_locks(handle), handle.fd):
            self._line.ask(DeputyCall("close", fd), lambda *_: None)
        self._cancel()
