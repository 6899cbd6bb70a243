"""PID 1 of a pod: the loop that joins the job's descriptors, its children and whichever engine is connected.

An engine that connects is greeted with the whole state; while criu runs it must wait for that.
"""

from __future__ import annotations

import os
import select
import struct
import sys
import time

from omcore.cluster.protocol import frames
from omcore.host.linux import procfs, syscalls
from omcore.host.processor.kind import Kind, kind_of
from omcore.pods.shim.copy import Copy
from omcore.pods.shim.engine_link import EngineConnection
from omcore.pods.shim.inherited.channels import Channels
from omcore.pods.shim.input_demand import Demand
from omcore.pods.shim.job import Refused
from omcore.pods.shim.namespaces import Hardening, Host, enter, lock

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_TERM, _KILL, _OVERFLOW_UID = 15, 9, 65534
_MAX_WAITING_SIGNALS = 256
_ALONE_MS = 30_000  # an empty pod that no engine looks after is of no use to anybody
_STANDS_MS = 1_000  # a restored copy that waits longer than this to be resumed is held
_ENDS_S = 5.0  # how long a job may take to exit at shutdown if no engine is connected
_WHILE_PAUSED = ("pause", "system_v", "memory", "deputies")


class Pod(Copy):
    """The shim's main loop: serves the job's copy and the connected engine."""

    def __init__(
        self, host: Host, hardening: Hardening, listener: int, pages: int, kdat: str, lock: int, kind: Kind | None
    ) -> None:
        super().__init__(host, hardening, kdat, pages, lock, kind)
        self.listener = listener
        self.link: EngineConnection | None = None
        self.children = syscalls.watch_children()
        self.poll = select.poll()
        self.watched: dict[int, int] = {}
        self.demand = Demand()
        self.blocked = False
        self.shutting_down = False
        self.last = 0.0  # 0: it was not asked to end yet
        self.after_pause: list[tuple[int, bytes]] = []  # frames for which the job must run

    # -- the loop

    def run(self) -> None:
        """Serve until killed; returns only from an empty pod that nobody wants."""
        while True:
            if self.pause_until:
                self._stay_paused()
            look_ms = self.demand.look(self.relay) if self.relay and self.phase == "running" else None
            channels_ms = self._look_at_channels()
            tracer_ms = self.tracer.tick() if self.phase == "running" else None
            memory_ms = self.tend_memory() if self.phase == "running" else None
            self._push()
            if self.phase == "running":
                self.store.close()
                self.watch.work()
            self._watch()
            alone = self.link is None and self.phase == "empty"
            stands = self.phase == "restored" and not self.hold.threads
            timeout = _ALONE_MS if alone else _STANDS_MS if stands else look_ms
            timeout = min(
                (one for one in (timeout, channels_ms, tracer_ms, memory_ms) if one is not None), default=None
            )
            if self.phase == "running" and self.watch.busy:
                timeout = 0
            if self.criu:
                timeout = max(0, int((self.criu.deadline - time.monotonic()) * 1000)) + 1
            if self.shutting_down and self.link is None:
                timeout = self._ends_alone_ms()
                if not timeout:
                    return
            if self.unreaped:
                self.reap()
                timeout, alone, stands = 0, False, False
            ready = self.poll.poll(timeout)
            if alone and not ready:
                return
            if stands and not ready:
                self.stand()
            for fd, _ in ready:
                self._ready(fd)
            if self.criu and time.monotonic() >= self.criu.deadline and not self.criu.expired:
                self.criu.expired = True
                os.kill(self.criu.pid, _KILL)  # the kernel drops ptrace: a dumped job resumes

    def _serving(self) -> Channels | None:
        """Return the pipes for descriptors above 2, if there are any and this copy is the active one."""
        relay = self.relay
        return relay.channels if relay and relay.channels.open and self.phase in ("running", "ended") else None

    def _look_at_channels(self) -> int | None:
        """Queue the pieces that are due; return the milliseconds until there is more to do, None for no limit."""
        if (channels := self._serving()) is None:
            return None
        send = self.link.queue_piece if self.link and self.link.ready else None
        return channels.look(self.phase == "ended", self.killed, send)

    def _ends_alone_ms(self) -> int:
        """Terminate the job at shutdown when no engine can move it; return the milliseconds that it has left."""
        now = time.monotonic()
        if not self.last:
            self.last = now + _ENDS_S
            if self.phase == "running":
                os.kill(-1, _TERM)
        return max(0, int((self.last - now) * 1000)) if self.phase == "running" else 0

    def _ready(self, fd: int) -> None:
        if fd == self.children:
            self.shutting_down |= syscalls.heard(fd)
            self.reap()
        elif fd == self.listener:
            self._accept()
        elif fd == self.pages.status:
            self.pages_ready()
        elif fd == self.rounds.fd and self.phase == "running":
            self.rounds.serve(self.own_time, self.root)
        elif fd == self.watch.fd:
            self.watch.hear()
        elif fd == self.criu_calls.fd:
            self.criu_calls.serve()
        elif self.link and fd == self.link.fd:
            self._hear()
        elif self.relay:
            if channels := self._serving():
                channels.serve(fd)
            for stream in self.relay.streams.values():
                if stream.fd == fd and not stream.full:
                    stream.read()
            if fd == self.relay.input.fd and self.phase == "running" and self.relay.input.queue:
                self.relay.input.write()

    def _watch(self) -> None:
        """Poll only the descriptors that can be served now, or poll() would spin on hang-ups."""
        wanted = {self.children: select.POLLIN, self.listener: select.POLLIN}
        if self.pages.status >= 0:
            wanted[self.pages.status] = select.POLLIN
        if self.rounds.fd >= 0 and self.phase == "running":  # lifting the protection would lengthen the freeze
            wanted[self.rounds.fd] = select.POLLIN
        if self.watch.fd >= 0:
            wanted[self.watch.fd] = select.POLLIN
        if self.criu_calls.fd >= 0:
            wanted[self.criu_calls.fd] = select.POLLIN
        if self.link:
            wanted[self.link.fd] = select.POLLIN | (select.POLLOUT if self.blocked else 0)
        if relay := self.relay:
            for stream in relay.streams.values():
                if stream.fd >= 0 and not stream.full and self.phase in ("running", "dumping", "ended"):
                    wanted[stream.fd] = select.POLLIN
            entry = relay.input
            if entry.queue and entry.fd >= 0 and self.phase == "running":
                wanted[entry.fd] = wanted.get(entry.fd, 0) | select.POLLOUT
        if channels := self._serving():
            wanted |= channels.watched()
        if wanted != self.watched:
            for fd in self.watched.keys() - wanted.keys():
                self.poll.unregister(fd)
            for fd, mask in wanted.items():
                if self.watched.get(fd) != mask:
                    self.poll.register(fd, mask)
            self.watched = wanted

    def _push(self) -> None:
        self.blocked = False
        if self.link:
            try:
                self.link.tell_history(self.tracer.history)
                quiet = self.phase in ("restored", "restoring")
                self.blocked = self.link.send(self.relay, self.stopped, self.status, quiet, self.pages.lost)
            except OSError:
                self._drop()

    def _drop(self) -> None:
        if self.link:
            self.link.close()
            self.link = None

    # -- frozen for the machine's owner

    def _pause(self, call: dict[str, Any]) -> None:
        busy = self.senders or self.pages.fetching or self.rounds.fd >= 0 or self.last_status is not None
        if busy or self.shared_memory.paged or self.forwarder.pages:
            raise Refused("others wait for it")
        self.pause_until = time.monotonic() + call["seconds"]
        self._answer(call, ok=True)

    def _stay_paused(self) -> None:
        """Keep the job paused.  This blocks the main loop, so no other code has to know about the pause."""
        try:
            if self.phase == "running" and self._pause_ms() and self.forwarder.pid:
                self._change_worker(lambda _: self._wait_paused())
            elif self.phase == "running" and self._pause_ms():
                self._while_stopped(self._wait_paused)
        except (Refused, OSError):  # the engine asks again
            pass
        waiting, self.after_pause, self.pause_until, self.paused = self.after_pause, [], 0.0, False
        self.reap()
        for kind, payload in waiting:
            self._handle_frame(kind, payload)

    def _pause_ms(self) -> int:
        return 0 if self.after_pause else max(0, int((self.pause_until - time.monotonic()) * 1000))

    def _wait_paused(self) -> None:
        self.paused = True
        self._push()
        while self.link and (left_ms := self._pause_ms()):
            poll = select.poll()
            poll.register(self.listener, select.POLLIN)
            poll.register(self.link.fd, select.POLLIN | (select.POLLOUT if self.blocked else 0))
            if self.listener in dict(poll.poll(left_ms)) or procfs.state(self.root) in "ZX":
                return
            self._hear()
            self._push()

    # -- the engine's connection

    def _accept(self) -> None:
        try:
            fd = syscalls.accept(self.listener)
        except OSError:
            return
        # Inside a user namespace root shows as "not mapped"; the directory is 0700, so only root and the owner come
        allowed = (os.getuid(), _OVERFLOW_UID if self.hardening.userns else 0)
        if syscalls.peer_uid(fd) not in allowed:
            os.close(fd)
            return
        self._drop()
        self.link = EngineConnection(fd)
        for stream in self.relay.streams.values() if self.relay else ():
            stream.rewind()
        if not self.criu:
            self.link.greet(self.state())

    def _hear(self) -> None:
        link = self.link
        if link is None:
            return
        try:
            data = link.read()
            if not data:
                self._drop()
                return
            for kind, payload in link.splitter.feed(data):
                if self.after_pause or (self.pause_until and _needs_the_job(kind, payload)):
                    self.after_pause.append((kind, payload))
                else:
                    self._handle_frame(kind, payload)
        except BlockingIOError:
            return
        except (struct.error, KeyError, TypeError, ValueError) as error:
            print(f"bad frame: {error}", file=sys.stderr, flush=True)
            self._drop()

    def _handle_frame(self, kind: int, payload: bytes) -> None:
        relay = self.relay
        if kind == frames.K_CALL:
            self.call(frames.unpack(payload))
        elif relay is None:
            return
        elif kind == frames.K_ACK:
            number, offset = frames.OUT.unpack(payload)
            if stream := relay.streams.get(frames.STREAMS[number]):
                stream.acknowledge(offset)
        elif kind == frames.K_PIECE:
            if channels := self._serving():
                channels.answered(payload, self.phase == "ended")
        elif kind == frames.K_SIGNAL and self.phase == "ended":
            self.killed |= frames.SIGNAL.unpack(payload)[1] == _KILL  # its end may be waiting for a channel
        elif self.phase in ("restored", "restoring", "ended"):
            return
        elif kind == frames.K_CLOSE:
            stream = relay.streams.get(frames.STREAMS[frames.OUT.unpack(payload)[0]])
            if stream and stream.name != "tty":
                stream.close()
        elif kind == frames.K_IN:
            (offset,) = frames.IN.unpack_from(payload)
            relay.input.accept(offset, payload[frames.IN.size :])
            if self.phase == "running" and relay.input.queue:
                relay.input.write()
        elif kind == frames.K_IN_EOF:
            relay.input.end(*frames.IN.unpack(payload))
        elif kind == frames.K_SIGNAL:
            if len(self.signals) < _MAX_WAITING_SIGNALS:
                self.signals.append(frames.SIGNAL.unpack(payload))
            self.apply_signals()
        elif kind == frames.K_RESIZE and relay.pty and self.phase not in ("frozen", "ended"):
            relay.pty.resize(*frames.SIZE.unpack(payload))

    def _tell_whole(self) -> None:
        if self.link and self.link.ready:
            self.link.tell_whole()

    def _answer(self, call: dict[str, Any], ok: bool, **more: Any) -> None:
        if self.link:
            if not self.link.ready:
                self.link.greet(self.state())  # it came while criu ran, and knows nothing of this call
            else:
                self.link.reply({"id": call["id"], "ok": ok, "state": self.state(), **more})


def _needs_the_job(kind: int, payload: bytes) -> bool:
    if kind == frames.K_CALL:
        return frames.unpack(payload)["op"] not in _WHILE_PAUSED
    return kind in (frames.K_SIGNAL, frames.K_RESIZE)


def main(given: tuple[int, int] | None = None) -> None:
    """Read the set-up from descriptor 0, go into the namespaces, say "ok" or the error on descriptor 1, serve.

    `given`: the two listening sockets; None: the set-up says which descriptors they are.
    """
    with open(0, "rb", closefd=False) as file:
        config = frames.unpack(file.read())
    serve(config, *(given or (config["listener"], config["pages"])))


def serve(config: dict[str, Any], listener: int, pages: int) -> None:
    """Run as PID 1 of a new pod, as the current user, until the pod ends."""
    for fd in (listener, pages):
        os.set_inheritable(fd, False)
    try:
        held = lock(config["directory"], config["lock"])
        host, hardening = enter(config)
        pod = Pod(host, hardening, listener, pages, config["kdat"], held, kind_of(config.get("processor", "")))
        syscalls.listen(listener)
        syscalls.listen(pages)
        null = os.open("/dev/null", os.O_RDWR)
        os.dup2(null, 0)
        os.close(null)
    except OSError as error:
        os.write(1, f"{error.strerror}: {error.filename}".encode())
        os._exit(1)
    os.write(1, b"ok")
    os.dup2(0, 1)
    pod.run()
    os.close(held)
