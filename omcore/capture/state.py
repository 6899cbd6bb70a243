"""What omview carries beside CRIU's images, in the same way for a whole job, a part and an adopted process.

`CarriedState` lists the kinds of state, and takes each through the steps of `kind.StateKind`:

    at the source       `collect`, `prepare_images` and `take_out` before CRIU runs; `fix_images` and `save` after it
    at the destination  `before_restore`; `load` and `give` on the stopped copy; `before_resume` when it may run

Any step may raise any exception.  The caller's `Transaction` then undoes what each kind has done.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from omcore.capture import clocks, criu_images, image_entries, pod_processes
from omcore.capture.clocks import Clock
from omcore.capture.compare import clock_patch
from omcore.capture.compare.check import Original
from omcore.capture.criu_fields import Core
from omcore.capture.file_locks import unlisted
from omcore.capture.kind import (
    Changed,
    Pids,
    ProcessTree,
    SingleAction,
    StateKind,
    UndoneValueKind,
    ValueKind,
    WholeJob,
)
from omcore.capture.kinds.descriptors import (
    connections,
    datagrams,
    deleted_files,
    epoll_sets,
    eventfds,
    file_leases,
    home_locks,
    inner_terminals,
    inotify,
    listings,
    named_pipes,
    nfs_links,
    proc_files,
    proc_reads,
    reuse,
    rings,
    terminal_files,
    timers,
    unix_connections,
    unnamed_files,
    unread_pipes,
)
from omcore.capture.kinds.memory import calls_inside, library_numbers, queues
from omcore.capture.kinds.memory.carried_memory import CarriedMemory
from omcore.capture.kinds.network import loopback, socket_names, socket_options, tcp
from omcore.capture.kinds.proc_view import start_times, stat_files
from omcore.capture.kinds.process import exit_statuses, labels, landlock, settings, soft_limits
from omcore.capture.kinds.signals import early_signals, ignored_traps, stop_reports, waking
from omcore.capture.kinds.time import alarms, signal_timers
from omcore.capture.kinds.time.cpu.cpu_clocks import CpuClocks
from omcore.capture.tracing import interrupted_calls, stops
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.capture.transaction import Repair, Transaction
from omcore.host.linux import procfs


def criu_words(found: list[pod_processes.Task], root: int, mode: str = "") -> list[str]:
    """Return the extra CRIU options for dumping this tree; `mode` says how TCP connections are handled."""
    closing = not mode and tcp.finished(found)
    return terminal_files.criu_words(root) + (["--tcp-close"] if closing else [])


class CarriedState:
    """The state of one process tree that CRIU leaves behind or restores inexactly.

    `rootless`: CRIU runs in a user namespace.  `verify`: the fingerprint covers all memory.  `whole`: None
    where a part or an `adopted` process is dumped.  The methods raise OSError or ValueError; those of the destination
    also KeyError or TypeError for a damaged image.
    """

    def __init__(
        self,
        root: int = 0,
        rootless: bool = False,
        verify: bool = False,
        whole: WholeJob | None = None,
        adopted: bool = False,
    ) -> None:
        self.root = root
        self.rootless = rootless
        self.memory = CarriedMemory(rootless)
        self._original = Original(rootless, verify)
        self.reports = stop_reports.StopReports()
        self._asleep = stop_reports.UserStops()
        self._owed = Pids(
            "owed", lambda tree: waking.owed(tree.tasks), lambda tree: waking.owed_in_images(tree.images, tree.living)
        )
        self._trapless = Pids("trapless", lambda tree: ignored_traps.find(tree.living))
        self._calls = interrupted_calls.InterruptedCalls()
        self._settings = settings.ThreadSettings()
        self.cpu_clocks = CpuClocks(clock_patch.watch, stat_files.unedited, stat_files.add_times)
        self.adopted = adopted
        self.terminals = inner_terminals.InnerTerminals()
        self._kinds = self._list_kinds(whole)

    def _list_kinds(self, whole: WholeJob | None) -> list[StateKind]:
        """Return all kinds of state.  Every step takes them in this order."""
        memory, original = self.memory, self._original  # a closure over `self` would be a reference cycle

        def save_memory(tree: ProcessTree) -> None:
            mapped = original.mappings(tree.tasks)
            memory.save(tree.images, tree.saved, mapped)
            library_numbers.ENTRY.write(tree.saved, library_numbers.look(mapped))

        return [
            SingleAction(StateKind.before_restore, _prepare_named_pipes),
            SingleAction(StateKind.before_restore, _prepare_deleted_files),
            SingleAction(StateKind.before_restore, lambda tree: unnamed_files.prepare(tree.images, tree.hold)),
            SingleAction(StateKind.before_restore, lambda tree: start_times.prepare(tree.images, tree.saved)),
            SingleAction(StateKind.before_restore, lambda tree: clocks.go_on(tree.images) if tree.rootless else None),
            # Early: leaving repair mode resets SO_REUSEADDR.
            *(_kinds_of_a_whole_job(whole, self.terminals) if whole else ()),
            *((connections.InnerConnections("inner", adopted=True), self.terminals) if self.adopted else ()),
            SingleAction(StateKind.give, lambda tree: memory.give(tree.images, tree.saved, tree.living)),
            SingleAction(StateKind.fix_images, lambda tree: memory.correct_names(tree.images, tree.living)),
            SingleAction(StateKind.before_restore, lambda tree: memory.before_restore(tree.images, tree.saved)),
            SingleAction(StateKind.save, lambda tree: proc_files.correct_names(tree.images, tree.living)),
            SingleAction(StateKind.save, _save_identities),
            early_signals.SignalMasks(),
            ValueKind(soft_limits.ENTRY, lambda tree: soft_limits.look(tree.living), soft_limits.give),
            ValueKind(listings.ENTRY, lambda tree: listings.look(tree.living), listings.go_on),
            socket_names.SocketNames(),
            nfs_links.NfsLinks(),  # after the socket names, which may refuse a restore
            UndoneValueKind(reuse.ENTRY, lambda tree: reuse.look(tree.living), reuse.give),
            timers.Timers(),
            signal_timers.SignalTimers(),
            SingleAction(
                StateKind.save, lambda tree: clocks.advance_to(tree.images, tree.clock.now())
            ),  # after all timers
            self._asleep,
            self._owed,
            self.reports,
            self._trapless,
            self._calls,
            SingleAction(StateKind.prepare_images, inotify.prepare_images),
            SingleAction(StateKind.fix_images, lambda tree: stops.drop_continue(tree.images)),
            SingleAction(StateKind.fix_images, lambda tree: alarms.keep(tree.images, tree.living)),
            SingleAction(StateKind.fix_images, lambda tree: unix_connections.fix_images(tree.images)),
            self._settings,
            SingleAction(StateKind.fix_images, lambda tree: labels.drop(tree.images, labels.own())),
            ValueKind(deleted_files.ENTRY, lambda tree: deleted_files.look(tree.living), deleted_files.give),
            ValueKind(file_leases.ENTRY, lambda tree: file_leases.take_out(tree.images), file_leases.break_again),
            named_pipes.PipeEnds(),
            ValueKind(unread_pipes.ENTRY, lambda tree: unread_pipes.look(tree.living), unread_pipes.give),
            ValueKind(datagrams.ENTRY, lambda tree: datagrams.look(tree.living), datagrams.give),
            # After the datagrams, which UDP_SEGMENT would cut.  Undone, as a peek at unread bytes advances SO_PEEK_OFF.
            UndoneValueKind(socket_options.ENTRY, lambda tree: socket_options.look(tree.living), socket_options.give),
            ValueKind(epoll_sets.ENTRY, _epoll_sets, epoll_sets.give),
            ValueKind(queues.ENTRY, lambda tree: _queues_of_pod(tree) if whole else [], queues.give),
            start_times.StartTimes(),
            SingleAction(StateKind.give, lambda tree: home_locks.give(tree.images, tree.living)),
            SingleAction(StateKind.save, exit_statuses.correct),
            SingleAction(StateKind.save, _hold_for_questions),  # three of the kinds below make calls in it
            SingleAction(StateKind.save, save_memory),
            self.cpu_clocks,
            # Last: these may refuse, and the kinds above repair what CRIU did to the original.
            SingleAction(StateKind.save, lambda tree: eventfds.refuse_semaphores(tree.living)),
            proc_reads.ProcReads(),
            SingleAction(StateKind.save, lambda tree: unlisted.refuse(tree.living)),
            SingleAction(StateKind.save, landlock.refuse),
        ]

    def _run(self, step: Callable[[StateKind, ProcessTree], None], **known: Any) -> None:
        tree = ProcessTree(self.root, self.rootless, **known)
        for kind in self._kinds:
            getattr(kind, step.__name__)(tree)

    def _repairs(
        self, step: Callable[[StateKind, ProcessTree], None], clock: Callable[[], Clock] | None = None
    ) -> list[Repair]:
        """Return a step as one action for each kind, so that a kind that fails does not skip the others."""

        def of(kind: StateKind) -> Repair:
            def action() -> None:
                tree = ProcessTree(self.root, self.rootless, clock=clock() if clock else None)
                getattr(kind, step.__name__)(tree)

            return f"its {kind.name}", action

        return [of(kind) for kind in self._kinds if kind.has(step)]

    # -- at the source

    def on_rollback(self, dump: Transaction) -> None:
        """Register how each kind undoes what a dump, or the restore of a copy, changes for the original."""
        for one in reversed(self._repairs(StateKind.roll_back)):
            dump.on_rollback(*one)

    def look_while_running(self, found: list[pod_processes.Task]) -> None:
        """Record how the tree is before the freeze, where that is compared with the frozen tree."""
        self._run(StateKind.look_while_running, tasks=found)

    def collect(self, found: list[pod_processes.Task], waits: Waits) -> None:
        """Record the state that SIGSTOP or CRIU would hide or change.  If the tree runs, call `collect_again` too."""
        self._calls.waits = waits
        self._run(StateKind.collect, tasks=found)

    def collect_again(self, images: int, found: list[pod_processes.Task]) -> None:
        """Correct what was collected of a running tree, now that CRIU has saved it.

        Raises `Changed` if a process has stopped or continued meanwhile, since what wait() reports of it is unknown.
        """
        before = self.asleep
        self._run(StateKind.collect_again, tasks=stop_reports.as_saved(images, found), images=images)
        if self.asleep != before:
            raise Changed("one of its processes has just stopped or continued")

    def correct_stops(self, asleep: list[int]) -> bool:
        """Note which processes were stopped already when we stopped the rest; return whether `collect` found those."""
        same, self._asleep.pids = sorted(self.asleep) == asleep, asleep
        return same

    def prepare_images(self, images: int, found: list[pod_processes.Task], running: bool) -> None:
        """Prepare the tree and the directory of images for CRIU.  `running`: CRIU will stop the tree."""
        self._run(StateKind.prepare_images, tasks=found, images=images, running=running)

    def take_out(self, found: list[pod_processes.Task]) -> None:
        """Look at the stopped tree, and then remove or silence what CRIU cannot save."""
        self.look_at_original(found, early=True)
        self._run(StateKind.take_out, tasks=found)

    def look_at_original(self, found: list[pod_processes.Task], early: bool = False) -> None:
        """Record the stopped tree's state, to compare the copy with.  Only the first call counts; `save` calls it.

        Call it before anything is done to the tree, with `early` if that is before CRIU has run.
        """
        if not self._original.seen:
            self._original.look(found, early)
            self._run(StateKind.look_at_original, tasks=found)

    def add_locks(self, locks: list[home_locks.HomeLock]) -> None:
        """Add the locks that /proc does not show to what `look_at_original` has recorded."""
        self._original.home_locks = locks

    def fix_images(
        self,
        images: int,
        found: list[pod_processes.Task],
        usual: settings.Settings,
        missing: settings.Missing | None = None,
    ) -> None:
        """Correct the images that CRIU has written.

        Settings of threads are carried if they differ from `usual`, or are `missing` because this node lacks them.
        """
        self._settings.wanted = settings.of_tree([task.pid for task in found], usual)
        if missing:
            missing.add(self._settings.wanted)
        self._run(StateKind.fix_images, tasks=found, images=images)

    def save(self, images: int, found: list[pod_processes.Task], clock: Clock, own: dict[str, Any]) -> int:
        """Write the fingerprint and relay.img for the stopped tree, and return the size of all images.

        `own` has the caller's entries: at least "relay" and "last".  The defaults are those of a tree without a pod.
        """
        self.look_at_original(found)
        self._original.write(images, found)
        state: dict[str, Any] = {
            "root": self.root,
            "outsider": True,
            "stopped": 0,
            "orphans": pod_processes.has_orphans(found, self.root) and _is_subreaper(images, self.root),
            "tcp": "",
            "connections": [],
        }
        with ExitStack() as until_saved:
            self._run(StateKind.save, tasks=found, images=images, clock=clock, saved=state, until_saved=until_saved)
        state |= own
        state |= _finished_connections(found, state)
        state["version"] = criu_images.RELAY_VERSION
        criu_images.write_relay(images, state)
        return criu_images.sum_of_images(images)

    # -- at the destination

    def on_discard(self, restore: Transaction) -> None:
        """Register how each kind undoes `before_restore` once the copy has been killed."""
        for one in reversed(self._repairs(StateKind.drop_copy)):
            restore.on_rollback(*one)

    def before_restore(
        self,
        images: int,
        saved: dict[str, Any],
        last_copy: bool,
        until_restored: Transaction,
        hold: Callable[[list[int]], int],
    ) -> None:
        """Prepare the images, and set aside other programs' files that CRIU would delete.  See `ProcessTree`."""
        self._run(
            StateKind.before_restore,
            images=images,
            saved=saved,
            last_copy=last_copy,
            until_restored=until_restored,
            hold=hold,
        )

    def load(self, images: int, saved: dict[str, Any], clock: Clock) -> None:
        """Load the carried state from relay.img."""
        self._run(StateKind.load, images=images, saved=saved, clock=clock)

    def give(
        self, images: int, saved: dict[str, Any], found: list[pod_processes.Task], missing: settings.Missing
    ) -> None:
        """Give the restored copy what CRIU has left out; `missing` remembers what this node cannot give."""
        self._run(StateKind.give, tasks=found, images=images, saved=saved)
        for thread, wanted in self.settings.items():
            missing.note(thread, settings.give(thread, wanted))

    def before_resume(self, clock: Callable[[], Clock]) -> list[Repair]:
        """Return what must be done just before the copy resumes, such as refilling terminals and rearming timers."""
        return self._repairs(StateKind.before_resume, clock)

    # -- for the code that stops and resumes the tree

    @property
    def asleep(self) -> list[int]:
        """The processes that the user had stopped."""
        return self._asleep.pids

    @property
    def owed(self) -> list[int]:
        """The processes that had a SIGCONT pending."""
        return self._owed.pids

    @property
    def trapless(self) -> list[int]:
        """The processes that ignore SIGTRAP."""
        return self._trapless.pids

    @property
    def waits(self) -> Waits:
        """The blocking call of each thread."""
        return self._calls.waits

    @property
    def settings(self) -> dict[int, settings.Settings]:
        """The settings of each thread that differ from the shim's."""
        return self._settings.wanted


def _kinds_of_a_whole_job(job: WholeJob, terminals: StateKind) -> list[StateKind]:
    """Return the kinds that a part cannot have, or for which `outsider.py` does otherwise."""
    return [
        connections.InnerConnections(job.tcp),
        connections.KeptConnections(job),
        rings.Rings(),
        terminals,
        SingleAction(StateKind.fix_images, lambda tree: terminal_files.correct(tree.images, tree.living, job.terminal)),
        SingleAction(StateKind.fix_images, lambda tree: terminal_files.free_terminal(tree.images)),
    ]


def _prepare_named_pipes(tree: ProcessTree) -> None:
    named_pipes.prepare(tree.images, named_pipes.READERS.read(tree.saved))


def _prepare_deleted_files(tree: ProcessTree) -> None:
    left = deleted_files.prepare(tree.images)
    tree.until_restored.on_rollback("what CRIU makes for deleted files", lambda: deleted_files.remove_left(left))


def _hold_for_questions(tree: ProcessTree) -> None:
    calls_inside.keep_held(tree.living, tree.until_saved)


def _queues_of_pod(tree: ProcessTree) -> list[queues.Queue]:
    return queues.describe(queues.table()) if tree.rootless else []  # root's CRIU saves them


def _is_subreaper(images: int, pid: int) -> bool:
    """Return whether a saved process takes in the orphans of its descendants."""
    return bool(image_entries.read_one(images, Core, pid).process.is_subreaper)


def _save_identities(tree: ProcessTree) -> None:
    tree.saved.update(pids=pod_processes.numbers(tree.tasks), papers=pod_processes.credentials(tree.tasks))


def _epoll_sets(tree: ProcessTree) -> list[epoll_sets.SetEntry]:
    return epoll_sets.look(tree.living, tree.images, lambda: _beside(tree.root))


def _finished_connections(found: list[pod_processes.Task], state: dict[str, Any]) -> dict[str, Any]:
    """Return the relay.img entries for finished TCP connections, which no engine counts as open."""
    if state["tcp"] == "close":
        return {"loopback": loopback.as_stored(loopback.save_complete(found))}
    if state["tcp"] not in ("", "inner") or not (finished := tcp.finished(found)):
        return {}
    tcp.mend(found, finished)  # one may have ended after `criu_words`
    if not state["tcp"] and tcp.connections(found):
        raise loopback.InFlux("it has just opened a TCP connection")
    more = loopback.as_stored(loopback.save_finished(finished))
    return {"tcp": "inner", "loopback": [*state.get("loopback", []), *more]}


def _beside(root: int) -> list[int]:
    """Return the parent and the siblings of a tree's root, which may share what it has inherited."""
    parent = procfs.stat(root).ppid
    return [parent, *(pid for pid in procfs.children(parent) if pid != root)]
