"""PID 1 of a pod: the loop that joins the job's descriptors, its children and whichever engine is connected.

An engine that connects is first sent the pod's whole state.  If criu is running, that is delayed until it exits.

The loop survives any `Exception`.  Each of its activities fails alone: one that the job can do without is switched
off, one without which it would get wrong results ends it with a message, and the others are tried again.
"""

from __future__ import annotations

import os
import select
import struct
import time
from collections.abc import Callable, Iterable

from omcore.capture import failures
from omcore.capture.failures import Refused
from omcore.common import bulk
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.ptrace import SeizeError
from omcore.host.processor.kind import kind_of
from omcore.protocol import frames, records
from omcore.protocol.home_needs import HomeAnswer
from omcore.shim.engine_link import call_in
from omcore.shim.inherited.channels import Channels
from omcore.shim.input_demand import InputDemand, KeysDemand
from omcore.shim.keyboard import Keyboard
from omcore.shim.lifecycle.job import KILL
from omcore.shim.lifecycle.pod import Pod
from omcore.shim.namespaces import enter, lock
from omcore.shim.protocol import PodConfig

_TERM, _OVERFLOW_UID = 15, 65534
_ALONE_MS = 30_000  # an empty pod that no engine looks after is of no use to anybody
# A restored copy that waits longer than this to be resumed is held.  Holding it at once would add to the freeze.
_STANDS_MS = 1_000
_ENDS_S = 5.0  # how long a job may take to exit at shutdown if no engine is connected
_AFTER_A_BUG_MS = 100  # what has failed may fail again at once, and must not use up a core


class Loop:
    """The shim's main loop: serves the job's copy and the connected engine."""

    def __init__(self, pod: Pod, listener: int, userns: bool, spool: str = "") -> None:
        self._spool = spool  # the directory for output that the home does not take
        self._pod, self._job, self._engine, self._pause = pod, pod.job, pod.engine, pod.pause
        self._userns = userns
        self._listener = listener
        self._children = syscalls.watch_children()
        self._poll = select.poll()
        self._watched: dict[int, int] = {}
        self._demand, self._keys_demand = InputDemand(), KeysDemand()
        self._blocked = False
        self._busy_pipes: set[int] = set()  # they have just moved much, and can move more
        self._told_rest = 0, ""  # the heir and the daemons, as the engine knows them
        self._shutting_down = self._over = False
        self._failed = self._hurry = False  # something has raised in this turn; in the one before
        self._ends_at = 0.0  # 0: it was not asked to end yet

    # -- the loop

    def run(self) -> None:
        """Run the shim's main loop until killed; returns only if the pod is of no further use to anybody."""
        while not self._over:
            self._attempt(self._turn)
            if self._failed:
                time.sleep(_AFTER_A_BUG_MS / 1000)
            self._hurry, self._failed = self._failed, False

    def _attempt(
        self, activity: Callable[[], int | None], otherwise: Callable[[Exception], None] | None = None
    ) -> int | None:
        """Return what an activity returns.  If it raises, log that, call `otherwise`, and return None."""
        try:
            return activity()
        except Exception as bug:
            self._failed = True
            failures.report(bug)
            try:
                if otherwise:
                    otherwise(bug)
            except Exception as another:
                failures.report(another)
        return None

    def _turn(self) -> None:
        pod, job = self._pod, self._job
        if self._pause.until:
            self._stay_paused()
        due = self._tend_running_job() if job.phase == "running" else []
        if job.phase == "ended" and job.tracer.traced:  # its daemons
            due.append(self._attempt(job.tracer.tick))
        due.append(self._attempt(self._look_at_channels))
        due.append(self._attempt(self._look_at_redirections))
        due.append(self._attempt(self._look_at_keyboard))
        due.append(self._attempt(self._tend_spools))
        self._attempt(self._push, self._hang_up)
        if job.phase == "running":
            self._attempt(pod.restorer.store.close)
            if pod.files.watching:
                self._attempt(pod.files.watch.work, pod.files.stop_watching)
        if job.leftovers.daemons and self._engine.link is None and job.daemons.are_over():
            self._over = True
            return
        self._watch()
        alone = self._engine.link is None and job.phase == "empty"
        stands = job.phase == "restored" and not pod.freezer.holds
        due += _ALONE_MS if alone else _STANDS_MS if stands else None, pod.series.left_ms()
        timeout = min((one for one in due if one is not None), default=None)
        if job.phase == "running" and pod.files.watching and pod.files.watch.busy:
            timeout = 0
        if pod.criu.run:
            timeout = max(0, int((pod.criu.run.deadline - time.monotonic()) * 1000)) + 1
        if self._shutting_down and self._engine.link is None:
            timeout = self._shutdown_left_ms()
            if not timeout:
                self._over = True
                return
        if pod.reaper.unreaped or self._failed or self._hurry:
            self._attempt(pod.reaper.reap)
            timeout, alone, stands = 0, False, False
        ready = job.family.wait(self._poll, timeout) if job.phase == "running" else self._poll.poll(timeout)
        self._over = alone and not ready
        if stands and not ready:
            pod.freezer.hold()
        self._busy_pipes.clear()
        for fd, _ in ready:
            self._attempt(*self._activity_for(fd))
        self._attempt(self._gather)
        pod.criu.kill_if_late()

    def _tend_running_job(self) -> list[int | None]:
        """Do what is due for the running job; return the milliseconds until each activity is due again."""
        pod, job = self._pod, self._job
        due = [self._attempt(pod.freezer.obey_lease)] if pod.freezer.lease.guarded else []
        due.append(self._attempt(pod.reaper.tend_family))
        if job.phase == "running" and (relay := job.relay):
            due.append(self._attempt(lambda: self._demand.look(relay)))
            due.append(self._attempt(lambda: self._keys_demand.look(relay)))
            due.append(self._attempt(job.tracer.tick, job.abort_for))
            due.append(self._attempt(job.tracer.home.tick) if job.tracer.home else None)
            due.append(self._attempt(job.tracer.trapped.report_usage) if job.tracer.trapped else None)
            if files := job.calls.deputy_files:
                due.append(self._attempt(lambda: files.look(self._piece_sender()), job.abort_for))
            due.append(self._attempt(job.calls.recorder.tick) if job.calls.recorder else None)
            due.append(self._attempt(pod.parts.tend_memory, pod.parts.give_up_memory))
        return due

    def _tend_spools(self) -> int | None:
        relay, phase = self._job.relay, self._job.phase
        if relay is None or phase not in ("running", "dumping", "ended"):
            return None
        return relay.tend_spools(self._pod.host, "" if phase == "dumping" else self._spool, phase == "ended")

    def _serving(self) -> Channels | None:
        """Return the pipes for descriptors above 2, if there are any and this copy is the active one."""
        relay = self._job.relay
        return relay.channels if relay and relay.channels.open and self._job.phase in ("running", "ended") else None

    def _look_at_channels(self) -> int | None:
        """Queue the due messages about descriptors above 2; return the milliseconds until the next are due, or None."""
        if (channels := self._serving()) is None:
            return None
        return channels.look(self._job.phase == "ended", self._job.killed, self._piece_sender())

    def _look_at_redirections(self) -> int | None:
        job = self._job
        if job.relay is None or job.phase not in ("running", "ended"):
            return None
        if job.leftovers.root_status is not None:
            job.relay.redirections.root_has_ended()
        return job.relay.redirections.look(job.phase == "ended", job.killed, self._piece_sender())

    def _keyboard(self) -> Keyboard | None:
        relay = self._job.relay
        return relay.keyboard if relay and self._job.phase in ("running", "ended") else None

    def _look_at_keyboard(self) -> int | None:
        keyboard = self._keyboard()
        return keyboard.look(self._job.phase == "ended", self._piece_sender()) if keyboard else None

    def _piece_sender(self) -> Callable[[bytes], None] | None:
        return self._engine.link.queue_piece if self._engine.link and self._engine.link.ready else None

    def _shutdown_left_ms(self) -> int:
        """Terminate the job at shutdown when no engine can move it; return the milliseconds that it has left."""
        now = time.monotonic()
        if not self._ends_at:
            self._ends_at = now + _ENDS_S
            if self._job.phase == "running":
                self._job.shut_down = True
                self._pod.series.close()
                self._job.leftovers.tell_all(_TERM)
                self._job.leftovers.signalled(_TERM)
                os.kill(-1, _TERM)
        return max(0, int((self._ends_at - now) * 1000)) if self._job.phase == "running" else 0

    def _activity_for(self, fd: int) -> tuple[Callable[[], None], Callable[[Exception], None] | None]:
        """Return what serves a descriptor that is ready, and what is done if that fails."""
        pod, job, rounds = self._pod, self._job, self._pod.dumper.rounds
        if fd == self._children:
            return self._hear_children, None
        if fd == self._listener:
            return self._accept, self._hang_up
        if fd == job.family.fd:
            return lambda: job.family.hear(job.root), None
        if job.tracer.trap and fd == job.tracer.trap.ready.fileno():
            return job.tracer.serve, job.abort_for
        if (notices := pod.recording.notices) and fd == notices.ready.fileno():
            if job.phase == "ended":
                return notices.serve_daemons, None
            return lambda: notices.serve() if job.phase == "running" else None, None
        if fd in pod.parts.holds.lines:
            return lambda: pod.parts.holds.serve(fd), None
        if fd == rounds.fd and job.phase == "running":
            return lambda: rounds.serve(job.own_time, job.root), lambda _: rounds.end()
        if fd == pod.files.watch.fd:
            return pod.files.watch.hear, pod.files.stop_watching
        if fd == pod.dumper.criu_calls.fd:
            return pod.dumper.criu_calls.serve, pod.dumper.give_up
        if self._engine.link and fd == self._engine.link.fd:
            return self._hear, self._hang_up
        return lambda: self._serve_streams(fd), None

    def _hear_children(self) -> None:
        self._shutting_down |= syscalls.heard(self._children)
        self._pod.reaper.reap()

    def _hang_up(self, _: Exception) -> None:
        """Make the engine connect again.  Both sides then repeat what the other may have missed."""
        self._engine.drop()

    def _serve_streams(self, fd: int) -> None:
        if (relay := self._job.relay) is None:
            return
        if channels := self._serving():
            channels.serve(fd)
        self._busy_pipes.discard(fd)
        for stream in relay.streams.values():
            if stream.fd == fd and not stream.full:
                before = stream.buffered
                stream.read_for_piece()
                fits = not stream.full and stream.buffered - stream.sent < frames.BULK
                if fits and stream.buffered - before >= frames.BUSY_BYTES and stream.name != "tty":
                    self._busy_pipes.add(fd)
        if fd == relay.input.fd and self._job.phase == "running":
            relay.input.serve()
            if relay.input.awaited & select.POLLOUT and not relay.input.is_pty:
                self._busy_pipes.add(fd)

    def _gather(self) -> None:
        """Stay with busy pipes for a moment, while nothing else is ready.  A whole turn costs more than a read."""
        until, rounds = time.monotonic() + frames.GATHER_S, 0
        while self._busy_pipes and self._job.phase == "running":
            if (rounds := rounds + 1) > frames.BULK // frames.MAX_DATA and time.monotonic() > until:
                return
            ready = {fd for fd, _ in self._poll.poll(frames.GATHER_S * 1000)}
            if not ready or not ready <= self._busy_pipes:
                return
            bulk.keep_heap()
            for fd in ready:
                self._serve_streams(fd)

    def _watch(self) -> None:
        """Poll only the descriptors that can be served now, or poll() would spin on hang-ups."""
        pod, job = self._pod, self._job
        wanted = {self._children: select.POLLIN, self._listener: select.POLLIN}
        if job.family.fd >= 0:
            wanted[job.family.fd] = select.POLLIN
        wanted |= dict.fromkeys(pod.parts.holds.lines, select.POLLIN)
        if job.tracer.trap:
            wanted[job.tracer.trap.ready.fileno()] = select.POLLIN
        notices = pod.recording.notices
        if notices and (job.phase == "ended" or (job.phase == "running" and notices.takes_calls)):
            wanted[notices.ready.fileno()] = select.POLLIN
        if pod.dumper.rounds.fd >= 0 and job.phase == "running":  # lifting the protection would lengthen the freeze
            wanted[pod.dumper.rounds.fd] = select.POLLIN
        if pod.files.watch.fd >= 0 and pod.files.watching:
            wanted[pod.files.watch.fd] = select.POLLIN
        if pod.dumper.criu_calls.fd >= 0:
            wanted[pod.dumper.criu_calls.fd] = select.POLLIN
        if self._engine.link:
            wanted[self._engine.link.fd] = select.POLLIN | (select.POLLOUT if self._blocked else 0)
        if relay := job.relay:
            for stream in relay.streams.values():
                if stream.fd >= 0 and not stream.full and job.phase in ("running", "dumping", "ended"):
                    wanted[stream.fd] = select.POLLIN
            entry = relay.input
            if entry.awaited and entry.fd >= 0 and job.phase == "running":
                wanted[entry.fd] = wanted.get(entry.fd, 0) | entry.awaited
        if channels := self._serving():
            wanted |= channels.watched()
        if wanted != self._watched:
            for fd in self._watched.keys() - wanted.keys():
                self._poll.unregister(fd)
            for fd, mask in wanted.items():
                if self._watched.get(fd) != mask:
                    self._poll.register(fd, mask)
            self._watched = wanted

    def _push(self) -> None:
        job, series = self._job, self._pod.series
        self._blocked = False
        if job.tracer.trapped and job.tracer.trapped.network:
            job.tracer.trapped.network.hold_output(job.phase == "running")
        result = series.advance()
        if series.is_silent:
            return
        self._engine.release(has_exited=result is not None)
        if result and self._engine.link:
            self._engine.link.tell_result(result)
        if self._engine.link:
            try:
                self._engine.tell_bugs()
                self._engine.link.tell_history(job.tracer.history)
                rest = job.root if job.leftovers.has_heir else 0, job.leftovers.daemons
                if rest != self._told_rest and job.phase in ("running", "ended"):
                    self._told_rest = rest
                    self._engine.link.tell_state(self._pod.state())
                root_end = job.leftovers.root_end(job.relay if job.phase == "running" else None)
                self._engine.link.family = (*job.family.report(job.leftovers.killed), root_end)
                self._engine.link.awaited, self._engine.link.shut_down = job.leftovers.awaited, job.shut_down
                self._engine.link.unprotected = job.calls.recorder.unprotected if job.calls.recorder else ""
                self._engine.link.question = job.tracer.home.question if job.tracer.home else None
                self._engine.link.remains = self._pod.recording.verdict()
                self._engine.link.use = job.use.report()
                quiet = job.phase in ("restored", "restoring") or series.is_open
                self._blocked = self._engine.link.send(job.relay, job.stopped, job.status, quiet, series.task)
            except OSError:
                self._engine.drop()

    # -- frozen for the machine's owner

    def _stay_paused(self) -> None:
        """Keep the job paused.  This blocks the main loop, so no other code has to know about the pause."""
        try:
            if self._job.phase == "running" and self._pause.left_ms() and self._job.forwarder.pid:
                self._pod.freezer.change_worker(lambda _: self._wait_paused())
            elif self._job.phase == "running" and self._pause.left_ms():
                self._pod.freezer.while_stopped(self._wait_paused)
        except Refused, OSError, SeizeError:  # the engine asks again
            pass
        except Exception as bug:
            failures.report(bug)
        waiting = self._pause.end()
        self._attempt(self._pod.reaper.reap)
        self._attempt(lambda: self._handle_frames(waiting), self._hang_up)

    def _wait_paused(self) -> None:
        self._pause.in_effect = True
        self._push()
        while self._engine.link and (left_ms := self._pause.left_ms()):
            poll = select.poll()
            poll.register(self._listener, select.POLLIN)
            poll.register(self._engine.link.fd, select.POLLIN | (select.POLLOUT if self._blocked else 0))
            if self._listener in dict(poll.poll(left_ms)) or procfs.state(self._job.root) in "ZX":
                return
            self._hear()
            self._push()

    # -- the engine's connection

    def _accept(self) -> None:
        try:
            fd = syscalls.accept(self._listener)
        except OSError:
            return
        # Inside a user namespace root shows as "not mapped"; the directory is 0700, so only root and the owner come
        allowed = (os.getuid(), _OVERFLOW_UID if self._userns else 0)
        if syscalls.peer_uid(fd) not in allowed:
            os.close(fd)
            return
        link = self._engine.connect(fd)
        self._pod.series.close()
        for stream in self._job.relay.streams.values() if self._job.relay else ():
            stream.rewind()
        if not self._pod.criu.run:
            link.greet(self._pod.state())

    def _hear(self) -> None:
        link = self._engine.link
        if link is None:
            return
        try:
            data = link.read()
            if not data:
                self._engine.drop()
                return
            self._handle_frames(link.splitter.feed(data))
        except BlockingIOError:
            return
        except (struct.error, frames.FrameError) as error:
            failures.log(f"bad frame: {error}")
            self._engine.drop()

    def _handle_frames(self, heard: Iterable[tuple[int, bytes]]) -> None:
        for kind, payload in heard:
            if not self._pause.defer(kind, payload):
                self._handle_frame(kind, payload)

    def _handle_frame(self, kind: int, payload: bytes) -> None:
        relay = self._job.relay
        if kind not in (frames.K_CALL, frames.K_IN_EOF):
            self._pod.series.close()
        if kind == frames.K_CALL:
            self._pod.call(call_in(payload))
        elif relay is None:
            return
        elif kind == frames.K_ACK:
            number, offset = frames.OUT.unpack(payload)
            if stream := relay.streams.get(frames.STREAMS[number]):
                stream.acknowledge(offset)
        elif kind == frames.K_PIECE:
            if channels := self._serving():
                channels.answered(payload, self._job.phase == "ended")
            if keyboard := self._keyboard():
                keyboard.answered(payload, self._job.phase == "ended")
            if self._job.phase in ("running", "ended"):
                relay.redirections.answered(payload)
            self._job.follow_deputy(payload)
        elif kind == frames.K_SIGNAL and self._job.phase == "ended":
            self._job.killed |= frames.SIGNAL.unpack_from(payload)[1] == KILL  # its end may be waiting for a channel
        elif self._job.phase in ("restored", "restoring", "ended"):
            return
        elif kind == frames.K_CLOSE:
            stream = relay.streams.get(frames.STREAMS[frames.OUT.unpack(payload)[0]])
            if stream and stream.name != "tty":
                stream.close()
        elif kind == frames.K_IN:
            (offset,) = frames.IN.unpack_from(payload)
            relay.input.accept(offset, payload[frames.IN.size :])
            if self._job.phase == "running" and relay.input.queue:
                relay.input.write()
        elif kind == frames.K_STAYS_AWAY:
            self._job.stay_away(records.unpack(payload, HomeAnswer))
        elif kind == frames.K_IN_EOF:
            relay.input.end(*frames.IN.unpack(payload))
        elif kind == frames.K_SIGNAL:
            self._job.queue_signal(payload)
        elif kind == frames.K_RESIZE and relay.pty and self._job.phase not in ("frozen", "ended"):
            relay.pty.resize(*frames.SIZE.unpack(payload))


def main(given: tuple[int, int] | None = None) -> None:
    """Read a pod's configuration from stdin, create the pod, write "ok" or the error to stdout, and run as its shim.

    `given` holds the two listening sockets.  By default their descriptors are taken from the configuration.
    """
    with open(0, "rb", closefd=False) as file:
        config = records.unpack(file.read(), PodConfig)
    serve(config, *(given or (config.listener, config.side)))


def serve(config: PodConfig, listener: int, side: int) -> None:
    """Run as PID 1 of a new pod, as the current user, until the pod ends."""
    for fd in (listener, side):
        os.set_inheritable(fd, False)
    try:
        held = lock(config.directory, config.lock)
        host, hardening = enter(config)
        os.open("/run", os.O_PATH | os.O_DIRECTORY)  # for `deputy_listeners.listen_in`
        pod = Pod(host, hardening, config.kdat, side, held, kind_of(config.processor))
        loop = Loop(pod, listener, hardening.userns, config.spool)
        syscalls.listen(listener)
        syscalls.listen(side)
        null = os.open("/dev/null", os.O_RDWR)
        os.dup2(null, 0)
        os.close(null)
    except OSError as error:
        os.write(1, f"{error.strerror}{f': {error.filename}' if error.filename else ''}".encode())
        os._exit(1)
    os.write(1, b"ok")
    os.dup2(0, 1)
    loop.run()
    os.close(held)
