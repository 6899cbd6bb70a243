"""Saves a running process tree, holds it by ptrace so that no signal resumes it, and replaces it with a deputy.

Its parent must not see a child that was stopped, or a shell would say so.  So the parent is held too, but only
from the moment in which CRIU has read all of the tree until we hold that: some milliseconds.

Any failure before the deputy's execve() is rolled back: if the engine disconnects or we die, the tree resumes.
Only after `keep` does it wait for a verdict instead, and die with us.
"""

from __future__ import annotations

import os
import select
from collections.abc import Callable, Sequence
from typing import Any

from omcore.capture import clocks, criu_images, failures, pod_processes
from omcore.capture.failures import Refused
from omcore.capture.kinds.descriptors.inner_terminals import WhileHeld
from omcore.capture.kinds.memory.criu_calls import filtered
from omcore.capture.kinds.process import landlock
from omcore.capture.kinds.signals import early_signals, ignored_traps, waking
from omcore.capture.state import CarriedState, criu_words
from omcore.capture.tracing import interrupted_calls, stops
from omcore.capture.transaction import Repair, Transaction, repair
from omcore.host.linux import ptrace
from omcore.host.linux.polling import events
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.seizure import NotAProgram, Seizure
from omcore.host.linux.thread_hold import ThreadHold
from omcore.protocol import frames, records
from omcore.shim import answers
from omcore.shim.leaving.parent_hold import ParentHold, Tasks, forget_stops
from omcore.shim.leaving.scripted_criu import ScriptedCriu
from omcore.shim.protocol import Call

Handler = tuple[type[Call], Callable[[Any], answers.Answer | None]]
"""The fields of a call, and what carries it out."""

_PARENT_S, STOPS_S = 2.0, 5.0


def serve(line: int, handlers: dict[str, Handler], finish: Callable[[], object]) -> None:
    """Serve the engine's calls on the socket `line` until it disconnects, and then call `finish` whatever happened."""
    splitter = frames.Splitter()
    try:
        while data := os.read(line, frames.MAX_DATA):
            for _, payload in splitter.feed(data):
                fields = frames.unpack(payload)
                try:
                    kind, handler = handlers[fields["op"]]
                    answer = records.plain(handler(call := records.convert(fields, kind)) or answers.Answer())
                    answer |= records.plain(answers.Reply(ok=True, confirmed=call.confirmed))
                except Exception as error:
                    answer = failures.reply_to(error)
                    answer["bugs"] = failures.unsent
                os.write(line, frames.frame(frames.K_REPLY, frames.pack(answer)))
    except ConnectionError, frames.FrameError:
        return
    finally:
        finish()


def _machine() -> ptrace.Architecture:
    if (machine := ptrace.MACHINES.get(os.uname().machine)) is None:
        raise Refused(f"this processor architecture is not supported: {os.uname().machine}")
    return machine


class HeldTree:
    """The tree at `root`, from its dump until it is replaced or `undo` is rolled back.

    `rootless`: CRIU has no capability on the machine.  `around` lists at least the tree, its parent and its siblings.
    """

    def __init__(self, root: int, rootless: bool, around: Tasks = pod_processes.tasks, adopted: bool = False) -> None:
        self.root = root
        self.clock = clocks.Clock(clocks.offset(), root)  # a fork has the clocks of PID 1's children, not its own
        self.pids: list[int] = []  # once it is held
        self.carried = CarriedState(root, rootless, adopted=adopted)
        self.signals: list[int] = []  # pending for the root, and in its image
        self.undo = Transaction(self.tell_user)
        self.shim = -1  # as in `ParentHold`
        self._around = around
        self._held = ThreadHold()
        self._seizure = Seizure(root, self.pids, self._held)
        self._stopping = False  # CRIU leaves the tree stopped, and we do not hold all of it yet

    def tasks(self) -> list[pod_processes.Task]:
        """Return the root's task, followed by its descendants."""
        every = self._around()
        found = [task for task in every if task.pid == self.root]
        for task in found:  # grows
            found += [other for other in every if other.ppid == task.pid]
        return found

    def tell_user(self, text: str) -> None:
        """Write a message from omview to the root's standard error."""
        if (fd := pod_processes.borrow(self.root, 2)) >= 0:
            with open(fd, "wb", buffering=0) as stream:
                if events(fd, select.POLLOUT, 0) & select.POLLOUT:
                    stream.write(f"omview: {text}\n".encode())

    # -- saving

    def dump(
        self, criu: ScriptedCriu, images: int, parent: int, patience: int, may_stop: Callable[[], bool]
    ) -> float | None:
        """Dump the tree and hold it; returns for how many seconds `parent` was stopped.

        `may_stop` is asked just before CRIU stops the tree.  If it says no, nothing is touched, and the result is None.
        The tree runs until CRIU stops it: if we did, and then died, nobody would resume it.
        """
        found = self.tasks()
        self.carried = CarriedState(self.root, self.carried.rootless, adopted=self.carried.adopted)
        self._resume_on_rollback()
        self.carried.look_while_running(found)
        self.carried.collect(found, interrupted_calls.Waits((task.pid for task in found), self.clock))
        self.carried.prepare_images(images, found, running=True)
        above = ParentHold(parent, _PARENT_S * patience, self._around, self.shim)

        def take_over() -> bool:
            return self._take_over(criu, above, STOPS_S * patience)

        with Transaction() as run:
            run.on_rollback("the waiting calls of its parent", above.release)
            run.on_rollback("the stop of its processes", criu.end)
            lookups = self.carried.memory.lookups(self.root, found, thorough=True)
            criu.start(criu_words(found, self.root), images, lookups, self._terminals(found))
            if criu.reaches_next_step():
                self.carried.collect(self.tasks(), self.carried.waits)  # as late as possible
                if not may_stop():
                    run.roll_back()
                    self.undo.commit()
                    return None
                criu.go_on()
            run.on_rollback("its waiting calls", take_over)  # a CRIU that fails resumes the tree with those interrupted
            if criu.reaches_next_step():
                self.carried.collect_again(images, self.tasks())
            if not take_over():
                self._refuse_landlock()
                raise Refused("criu could not save it", log=criu_images.log_of(images, "dump.log"))
        run.roll_back()
        return above.held_s

    def _refuse_landlock(self) -> None:
        """Raise Refused if CRIU has failed because the tree, which runs again, is confined."""
        hold = ThreadHold()
        try:
            hold.take(lambda: [task.pid for task in self.tasks()])
            landlock.explain_failure(self.tasks())
        except SeizeError, OSError:
            return  # CRIU's own words must do
        finally:
            try:
                forget_stops(hold, self.carried.asleep, self.carried.waits, self.carried.reports.news)
            finally:
                hold.release()

    def _terminals(self, found: list[pod_processes.Task]) -> WhileHeld | None:
        """Return what guards the terminals that an adopted program has made, if CRIU's calls can be trapped for it."""
        if not self.carried.adopted:
            return None
        terminals = WhileHeld(self.carried.terminals, lambda: [task.pid for task in self.tasks() if not task.ended])
        if not filtered(found):
            return terminals
        if terminals.expected:
            raise Refused("it has made a terminal, and one of its threads has a seccomp filter")
        return None

    def _take_over(self, criu: ScriptedCriu, above: ParentHold, within_s: float) -> bool:
        """Let criu leave the saved tree stopped, and hold it by ptrace instead; False if criu has failed.

        If this raises, another call continues the work.
        """
        if criu.reaches_next_step():
            try:
                above.hold()
            except SeizeError:
                criu.end()
                raise
            self._stopping = True
            early_signals.stop_first([task.pid for task in self.tasks() if task.pid not in self.carried.asleep])
            criu.go_on()
        if criu.wait():
            return False
        if self._stopping:
            self.pids[:] = [task.pid for task in self.tasks()]
            self._held.take_stopped(self.pids, within_s)
            for pid in reversed(self.pids):
                if pid not in self.carried.asleep and pid in self._held.threads:
                    # Do this while the parent is held, or the parent would be notified later.
                    stops.continue_held(pid, reported=pid in self.carried.reports.continued)
            self._stopping = False
        return True

    # -- replacing or resuming

    def disarm(self) -> None:
        """Keep the end of the saved processes from marking their robust mutexes.  Call this before `replace`."""
        if not self._held.threads:
            raise Refused("it has not been saved")
        self.undo.on_rollback("its robust mutexes", self.carried.memory.exits.arm)
        self.carried.memory.exits.disarm_original()

    def keep(self, no_program: bytes, words: list[bytes], environment: list[bytes]) -> None:
        """Prepare for a `replace` that comes only when the copy runs, and so must not fail.  Raises Refused.

        `no_program` is an executable file beside the deputy, which the kernel rejects only after all other checks.
        """
        try:
            try:
                self._seizure.replace(no_program, words, environment, _machine())
            except NotAProgram:
                self._seizure.tie_to_us()
        except SeizeError as error:
            raise Refused(str(error)) from error

    def replace(
        self,
        program: bytes,
        words: list[bytes],
        environment: list[bytes],
        *then: Repair,
        code: bytes = b"",
        keeps: Sequence[Sequence[int]] = (),
    ) -> None:
        """Make the root execute its deputy, and kill the rest.  On failure the tree is unchanged and still held.

        `code` and `keeps` are for an adopted program: see `Seizure.replace`.
        """
        seizure = self._seizure
        try:
            seizure.replace(program, words, environment, _machine(), code=code, keeps=keeps)
        except SeizeError as error:
            raise Refused(str(error)) from error
        self.undo.commit()
        last_steps: list[Repair] = [
            *then,
            ("its pending signals", lambda: seizure.drop_signals(self.signals)),
            ("its processes", seizure.kill_others),
            *([("the name of its deputy", lambda: seizure.run_until_named(_machine()))] if code else []),
            ("the stop of its deputy", seizure.leave),
        ]
        repair(last_steps, self.tell_user)  # the tree is gone from here, so the move must continue

    def _resume_on_rollback(self) -> None:
        """Register how the tree resumes unchanged.  Each undo does nothing if the dump has not come that far."""
        carried, held = self.carried, self._held
        self.undo.on_rollback("the stop of its processes", self._continue_unheld)
        self.undo.on_rollback("the stop of its processes", held.release)
        self.undo.on_rollback("its pending signals", self._send_signals_again)
        self.undo.on_rollback(
            "its signals and waiting calls",
            lambda: forget_stops(held, carried.asleep, carried.waits, carried.reports.news),
        )
        self.undo.on_rollback("its SIGTRAP", lambda: ignored_traps.ignore_again(carried.trapless, held.threads))
        carried.on_rollback(self.undo)

    def _send_signals_again(self) -> None:
        held = self._held.threads
        pod_processes.resume([pid for pid in self.carried.owed if pid in held])
        waking.send_again([row for row in self.carried.reports.pending if row.pid in held])

    def _continue_unheld(self) -> None:
        if self._stopping:
            asleep = self.carried.asleep
            pod_processes.resume([task.pid for task in reversed(self.tasks()) if task.pid not in asleep])
            self._stopping = False
