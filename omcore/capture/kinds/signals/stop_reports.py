"""Carries the pending wait() reports about children that were stopped or continued.

A restore stops every process by SIGSTOP, and a SIGCONT ends the freeze.  So a parent would hear of a stop that it has
collected already, or hear of the wrong signal, and would miss that a child was continued.  That SIGCONT also discards
stop signals that are pending.
"""

from __future__ import annotations

import _thread
import os
import time

import msgspec

from omcore.capture import image_entries, pod_processes
from omcore.capture.criu_fields import Core, ProcessCore
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.kinds.memory import calls_inside
from omcore.capture.pod_processes import SIGCHLD, SIGSTOP
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.capture.tracing import holding, stops
from omcore.host.linux import kernel, procfs, ptrace
from omcore.host.linux.kernel import thread_starter
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.thread_hold import ThreadHold

_FROM_TERMINAL = (20, 21, 22)  # SIGTSTP, SIGTTIN, SIGTTOU
_EXIT_CODE = 52  # field of /proc/PID/stat: the stop signal, until the parent has collected it
_SHOWN_SINCE = (5, 17)


class StoppedChild(Row):
    """A stopped process, as its parent knows it."""

    pid: Unsigned
    signal: Unsigned  # to report; 0 if the parent has collected that
    told: Unsigned  # whether SIGCHLD was pending


class PendingStop(Row):
    """A stop signal that a process has not taken yet."""

    pid: Unsigned
    signal: Unsigned


class SavedReports(msgspec.Struct):
    """`StopReports` in relay.img."""

    stopped: list[StoppedChild]
    pending: list[PendingStop]
    continued: list[tuple[Unsigned]]
    heard: list[tuple[Unsigned]]
    unread: list[tuple[Unsigned]]


_REPORTS = RelayEntry("reports", SavedReports)
_ASLEEP = RelayEntry("asleep", list[int])


class StopReports(StateKind):
    """The pending wait() reports of a process tree.  None is kept for its root, whose parent will be the next shim."""

    def __init__(self) -> None:
        self.continued: list[int] = []  # children whose parent has not collected that they were continued
        self.pending: list[PendingStop] = []
        self.news = stops.ChildNews()
        self._stopped: list[StoppedChild] = []
        self._told: dict[int, bool] = {}

    def collect(self, tree: ProcessTree) -> None:
        """Record a tree's pending wait() reports and stop signals, before it is stopped."""
        self.continued = _continued([task.pid for task in tree.tasks if task.ppid > 1 and task.state not in "TZX"])
        self._told = {}
        self.collect_again(tree)

    def collect_again(self, tree: ProcessTree) -> None:
        """Record all but the reports of continued children, for which we cannot ask while CRIU traces them.

        A child that was stopped at the last look gets a report.  A second one does less harm than a missing one.
        """
        found, pids = tree.tasks, set(tree.living)
        children = [task for task in found if task.ppid in pids and not task.ended]
        maybe = {*self.continued, *self._told}
        self.continued = [task.pid for task in found if task.pid in maybe and task.state not in "TZX"]
        self._told = {task.pid: pod_processes.pending(task.ppid, SIGCHLD) for task in children if task.state == "T"}
        self.news = stops.ChildNews(found)
        self.pending = [
            PendingStop(pid, number) for pid in tree.living for number in pod_processes.waiting(pid, _FROM_TERMINAL)
        ]

    def save(self, tree: ProcessTree) -> None:
        """Save the wait() reports; a dump does not change the report of a stopped child."""
        stopped = [
            StoppedChild(task.pid, _report(task), int(self._told[task.pid])) for task in procfs.stats(self._told)
        ]
        saved = SavedReports(
            stopped=stopped,
            pending=self.pending,
            continued=[(pid,) for pid in self.continued],
            heard=[(pid,) for pid in self.news.heard],
            unread=[(pid,) for pid in self.news.unread],
        )
        _REPORTS.write(tree.saved, saved)

    def load(self, tree: ProcessTree) -> None:
        """Load the wait() reports from relay.img; raises ValueError."""
        saved = _REPORTS.read(tree.saved)
        self._stopped, self.pending = saved.stopped, saved.pending
        self.continued = [pid for (pid,) in saved.continued]
        self.news.heard = [pid for (pid,) in saved.heard]
        self.news.unread = [pid for (pid,) in saved.unread]
        if any(not 1 < one.pid < 1 << 31 or one.signal not in _FROM_TERMINAL for one in self.pending):
            raise ValueError("the stop reports are damaged")

    def give(self, tree: ProcessTree) -> None:
        """Correct the wait() reports of a restored, stopped tree; raises OSError or ValueError."""
        untold = set()
        try:
            for child in self._stopped:
                pid = child.pid
                parent = procfs.stat(pid).ppid
                if not (stops.wait_until_stopped(pid) and stops.wait_until_stopped(parent)):
                    raise SeizeError(f"process {pid} does not stop")
                if child.signal in _FROM_TERMINAL:
                    _stop_again(pid, child.signal)
                elif not child.signal:
                    holding.have_it_call(parent, "waitid", os.P_PID, pid, 0, os.WSTOPPED | os.WNOHANG | ptrace.WALL, 0)
                if not child.told:
                    untold.add(parent)
            for parent in untold:
                with ThreadHold() as hold:
                    hold.take_stopped([parent])
                    if stops.origin(parent, SIGCHLD)[0] in (os.CLD_STOPPED, os.CLD_CONTINUED):
                        stops.drop_child_signal(parent, self.news)
        except SeizeError as error:
            raise ValueError(f"a stopped child cannot be restored: {error}") from error


class UserStops(StateKind):
    """The processes that the user had stopped, and that stay stopped after the move."""

    def __init__(self) -> None:
        self.pids: list[int] = []

    def collect(self, tree: ProcessTree) -> None:
        """Find the stopped processes."""
        self.pids = pod_processes.stopped_by_user(tree.tasks)

    def prepare_images(self, tree: ProcessTree) -> None:
        """Make stops by SIGTTIN or SIGTTOU, which CRIU refuses, look like SIGSTOP."""
        make_plain(self.pids)

    def save(self, tree: ProcessTree) -> None:
        """Add the PIDs of the processes that the user had stopped to relay.img."""
        _ASLEEP.write(tree.saved, self.pids)

    def load(self, tree: ProcessTree) -> None:
        """Load the PIDs of the processes that the user had stopped from relay.img."""
        self.pids = _ASLEEP.read(tree.saved)


def as_saved(images: int, found: list[pod_processes.Task]) -> list[pod_processes.Task]:
    """Give these tasks the state that they had when CRIU stopped them, "T" or else "S", and return them."""
    saved = set(image_entries.threads(images))  # a daemon that has just left the tree has no image
    for task in (task for task in found if not task.ended and task.pid in saved):
        state = image_entries.read_one(images, Core, task.pid).process.state
        task.state = "T" if state == ProcessCore.STOPPED else "S"
    return found


def _report(child: procfs.Stat) -> int:
    """Return the signal that a stopped child's parent has yet to collect, or 0; raises OSError or ValueError."""
    if kernel.VERSION >= _SHOWN_SINCE:
        return child.field(_EXIT_CODE)
    return calls_inside.pending_report(child, os.WSTOPPED)[1]


def _continued(pids: list[int]) -> list[int]:
    """Return the processes whose parent has not yet collected their WCONTINUED report.

    Only the parent and a tracer can ask.  A tracer can let go of a process without stopping it only by ending, so a
    thread of its own does this.
    """
    found: list[int] = []
    tracer: list[int] = []
    done = _thread.allocate_lock()

    def ask() -> None:
        try:
            tracer.append(_thread.get_native_id())
            for pid in pids:
                try:
                    if procfs.status_or_empty(pid).get("TracerPid") != str(os.getpid()):
                        ptrace.ptrace(ptrace.SEIZE, pid)
                    news = os.waitid(os.P_PID, pid, os.WCONTINUED | os.WNOHANG | os.WNOWAIT | ptrace.WALL)
                except SeizeError, ChildProcessError:
                    continue  # it has ended, or CRIU will not be able to trace it either
                if news and news.si_code == os.CLD_CONTINUED:
                    found.append(pid)
        finally:
            done.release()

    if not pids:
        return []
    done.acquire()
    try:
        thread_starter.start(ask)
    except RuntimeError:  # a limit of tasks
        return []
    done.acquire()
    while os.path.exists(f"/proc/self/task/{tracer[0]}"):
        time.sleep(0.00005)
    return found


def _stop_again(pid: int, number: int) -> None:
    """Change the signal by which a process is stopped, without letting it execute anything."""
    fields = procfs.status(pid)
    if (int(fields["SigCgt"], 16) | int(fields["SigIgn"], 16)) >> number - 1 & 1:
        return  # another thread has changed the action since
    with ThreadHold() as hold:
        hold.take_stopped([pid])
        stops.continue_held(pid)
        if not _take_stop(pid, number):  # the kernel ignores it in a process group that has become an orphan
            _take_stop(pid, SIGSTOP)
    stops.wait_until_stopped(pid)


def _take_stop(pid: int, number: int) -> bool:
    """Have a held process take a stop signal and nothing else; True if that has stopped it."""
    blocked = ptrace.mask(pid)
    try:
        ptrace.mask(pid, ptrace.ALL_SIGNALS & ~(1 << number - 1))
        os.kill(pid, number)
        status = 0
        while not (status and ptrace.signalled(status)):
            ptrace.ptrace(ptrace.CONT, pid)
            status = stops.arrive(pid)
        ptrace.interrupt(pid)
        ptrace.let_on(pid, status)
        return os.WSTOPSIG(stops.arrive(pid)) == number
    finally:
        ptrace.mask(pid, blocked)


def make_plain(asleep: list[int]) -> None:
    """Let CRIU see SIGSTOP where SIGTTIN or SIGTTOU has stopped a process, because it refuses those.

    A further stop of a stopped process changes what a tracer is told, and nothing that the process or its parent sees.
    """
    for pid in asleep:
        try:
            ptrace.hold(pid)
            try:
                number = os.WSTOPSIG(stops.arrive(pid))
            finally:
                ptrace.let_go(pid)
            if number in _FROM_TERMINAL[1:] and stops.wait_until_stopped(pid):
                with ThreadHold() as hold:
                    hold.take_stopped([pid])
                    _take_stop(pid, SIGSTOP)
            stops.wait_until_stopped(pid)
        except SeizeError, OSError:
            continue  # it was killed, or CRIU will say why it cannot be traced
