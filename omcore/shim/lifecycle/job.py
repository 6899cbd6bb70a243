"""The job in a pod: its phase, root process, streams, signals and exit status."""

from __future__ import annotations

import os

from omcore.capture import clocks, failures, pod_processes
from omcore.forwarding.forwarder import Forwarder
from omcore.protocol import frames, pieces
from omcore.protocol.home_needs import HomeAnswer
from omcore.shim import answers
from omcore.shim.lifecycle.daemons import Daemons, end_outputs
from omcore.shim.lifecycle.family import Family
from omcore.shim.lifecycle.leftovers import Leftovers
from omcore.shim.lifecycle.other_groups import OtherGroups, signal_steps
from omcore.shim.lifecycle.use import UseCounter
from omcore.shim.processor.tracer import Tracer
from omcore.shim.protocol import Phase
from omcore.shim.side_socket import SideSocket
from omcore.shim.stdio import Relay

KILL = 9
_OF_KEYS = (2, 3, 20)  # SIGINT, SIGQUIT, SIGTSTP
_MAX_WAITING_SIGNALS = 256


class Job:
    """A job's processes and their optional helpers: the tracer and the system call forwarder."""

    def __init__(self, tracer: Tracer, side_socket: SideSocket) -> None:
        self.tracer, self.side_socket, self.forwarder = tracer, side_socket, Forwarder()
        self.calls = tracer.job_calls
        self.family = Family()
        self.leftovers = Leftovers()
        self.daemons = Daemons()
        self.use = UseCounter()
        self.phase: Phase = "empty"
        self.root = 0
        self.stopped = 0  # signal that stopped the root; 0: it runs
        self.status: int | None = None
        self.last_status: int | None = None  # of a worker whose server still delivers, or of a job that has lost memory
        self.killed = False  # by its user
        self.shut_down = False  # the shim has told it to end, because the machine goes down
        self.relay: Relay | None = None
        self.own_time = clocks.offset()
        self._began: dict[str, int] = {}  # what each output stream had made when this copy began to run
        self._nice: int | None = None  # the last that its deputy had
        self._signals: list[tuple[int, int, int, bool]] = []  # numbered signals that wait for the end of a dump
        self._other_groups = OtherGroups()

    def history(self) -> str:
        """Return the job's processor history as text."""
        return str(self.tracer.history or "")

    def state(self) -> answers.PodState:
        """Return the job's share of the state that is sent to an engine."""
        state = answers.PodState(
            phase=self.phase,
            root=self.root,
            stopped=self.stopped,
            began=self._began,
            processor=self.history(),
            has_daemons=bool(self.leftovers.daemons),
            is_worker=bool(self.forwarder.pid),
            lender=self.forwarder.places.lender,
            use=self.use.report(),
        )
        if relay := self.relay:
            state.key = relay.pty.key if relay.pty and relay.pty.slave >= 0 else ""
            state.tty, state.taken, state.signals = relay.tty, relay.input.taken, relay.signals_taken
            state.streams = {s.name: answers.StreamCount(s.made, s.base, s.fd < 0) for s in relay.streams.values()}
        return state

    def tasks(self) -> list[pod_processes.Task]:
        """Return the job's processes: all in the pod except PID 1."""
        return pod_processes.tasks()

    def tasks_to_save(self) -> list[pod_processes.Task]:
        """Return `tasks` without the shim's own children that have ended, such as one that has sent a part."""
        return [task for task in self.tasks() if task.pid == self.root or not (task.ended and task.ppid == 1)]

    def needs_no_deputy(self) -> bool:
        """Return whether all of a part is stopped, and it holds no socket data or memory that its job may wait for."""
        if self.forwarder.relays or self.forwarder.pages:
            return False
        if self.tracer.traced:
            return all(task.state in "TZX" for task in self.tracer.as_untraced(self.tasks()))
        return pod_processes.all_stopped()

    def clock(self) -> clocks.Clock:
        """Return the clock of the job's time namespace."""
        return clocks.Clock(self.own_time, self.root)

    def tell_user(self, text: str) -> None:
        """Add a message from omview to the job's standard error."""
        if self.relay:
            self.relay.add_error(f"omview: {text}")

    def queue_signal(self, payload: bytes) -> None:
        """Accept the payload of a signal frame, and send the signal as soon as the job runs."""
        if len(self._signals) < _MAX_WAITING_SIGNALS:
            seq, number = frames.SIGNAL.unpack_from(payload)
            others, steps = payload[frames.SIGNAL.size :].ljust(2, b"\0")[:2]
            self._signals.append((seq, number, others, bool(steps)))
        self.apply_signals()

    def apply_signals(self) -> None:
        """Send the waiting signals, each once and in order; none unless the job runs."""
        if self.phase != "running" or self.relay is None:
            return
        waiting, self._signals = self._signals, []
        for seq, number, others, steps in waiting:
            if seq == self.relay.signals_taken + 1:
                self.relay.signals_taken = seq
                if steps and signal_steps(self.tasks(), others):
                    continue
                self.leftovers.tell_all(others)
                if self.leftovers.root_status is None and number != KILL:  # else `_signal` reaches all that is left
                    self._other_groups.signal(self.tasks, self.root, number, others)
                self._signal(number)

    def _signal(self, number: int) -> None:
        if number & ~frames.ALONE == pod_processes.SIGCONT:
            self.stopped = 0  # before wait() says so, or the old stop would pass for one that followed this signal
        self.leftovers.signalled(number & ~frames.ALONE)
        try:
            if number == KILL:
                self.killed = True
                kill_all()
            elif self.leftovers.root_status is not None:
                os.kill(-1, number & ~frames.ALONE)
            elif number & frames.ALONE:
                os.kill(self.root, number & ~frames.ALONE)
            else:
                os.killpg(self._group_for(number), number)
        except ProcessLookupError, PermissionError:
            return  # it ended

    def _group_for(self, number: int) -> int:
        """Return the process group for a signal.  The deputy's terminal stands for that of an adopted job."""
        relay = self.relay
        if relay and relay.pty and relay.keyboard and number in _OF_KEYS:
            front = relay.pty.foreground()
            if any(task.pgid == front for task in self.tasks()):
                return front
        return os.getpgid(self.root)

    def follow_deputy(self, piece: bytes) -> None:
        """Handle a piece that has the result of a call of its deputy, or a new nice value of that."""
        if self.calls.deputy_files and self.phase == "running":
            self.calls.deputy_files.answered(piece)
            self.tracer.serve()
        fd, offset, _, _ = pieces.unpack(piece) or (-1, 0, 0, b"")
        if fd != pieces.NICE or self.phase != "running" or not 0 <= offset < 40 or offset - 20 == self._nice:
            return
        self._nice = offset - 20
        try:
            os.setpriority(os.PRIO_PROCESS, self.root, self._nice)
        except OSError:
            return  # it has ended, or may not have a lower value here

    def stay_away(self, answer: HomeAnswer) -> None:
        """Let a held call go on, because the job does not return home for it."""
        if self.tracer.home and self.phase == "running":
            self.tracer.home.answered(answer)
            self.tracer.retry()

    def runs_again(self) -> None:
        """Return to the phase "running" after a dump or a restore."""
        self.phase = "running"

    def push_back_input(self) -> None:
        """Give the input that the job has not read back to it."""
        if self.relay:
            self.relay.input.push_back(self.relay.pty)

    def note_beginning(self) -> None:
        """Note the offsets at which this copy's output begins."""
        if self.relay:
            self._began = {stream.name: stream.made for stream in self.relay.streams.values()}

    def abort(self, reason: str) -> None:
        """Kill the job and tell its user why, unless the user has killed it already."""
        kill_all()
        if not self.killed:
            self.last_status = -KILL
            self.tell_user(reason)

    def abort_for(self, bug: Exception) -> None:
        """Kill a job that would get wrong results without the tracer or pager that has just failed."""
        failures.report(bug)
        if self.last_status is None:
            why = f"the job was ended, because omview has a bug ({failures.summary(bug)})."
            self.abort(f"{why} {failures.where_to_look()}")

    def end(self, status: int) -> None:
        """Kill the rest of the pod but its daemons, after the root has exited.  The remaining output is still read."""
        self.status, self.stopped = status, 0
        self.use.close(self.tasks() if self.leftovers.killed or self.leftovers.daemons else [])
        if self.phase == "running":
            self.phase = "ended"
        if self.relay:
            self.relay.redirections.close_shared_outputs()
        if self.leftovers.daemons and self.relay:
            end_outputs(self.relay)
        else:
            self.leftovers.daemons = ""
            kill_all()
        self.forwarder.places.drop()
        self.calls.job_has_ended()

    def forget(self) -> None:
        """Close the streams of a copy that never ran, and return to the phase "empty"."""
        relay, self.relay = self.relay, None
        self.root, self.phase = 0, "empty"
        if relay:
            relay.close()


def kill_all() -> None:
    """Kill everything in the pod but PID 1."""
    try:
        os.kill(-1, KILL)
    except ProcessLookupError:
        return
