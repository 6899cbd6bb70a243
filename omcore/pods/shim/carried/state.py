"""What omview carries beside CRIU's images, in the same way for a whole job, a part and an adopted process.

The steps, in their order:

    at the source       `collect` and `prepare_images` before CRIU runs; `fix_images` and `save` after it
    at the destination  `load` and `give` on the restored, stopped copy; `before_resume` when it may run

What only a whole job can have (connections, io_uring, terminals of its own) stays with `dump.py`.
"""

from __future__ import annotations

from omcore.host.linux import procfs
from omcore.pods.shim import criu_images, limits, processes, socket_options
from omcore.pods.shim.carried import (
    alarms,
    early_signals,
    ignored_traps,
    inotify,
    interrupted_calls,
    labels,
    listings,
    loopback,
    reuse,
    settings,
    socket_names,
    start_times,
    stop_reports,
    stops,
    tcp,
    timers,
    waking,
)
from omcore.pods.shim.carried.descriptors import (
    datagrams,
    deleted_files,
    epoll_sets,
    leases,
    named_pipes,
    nfs_links,
    proc_files,
    proc_reads,
    terminal_files,
    unix_connections,
    unread_pipes,
)
from omcore.pods.shim.carried.interrupted_calls import Waits
from omcore.pods.shim.carried.memory.state import Memory
from omcore.pods.shim.proof.check import Original

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from omcore.pods.shim.carried.clocks import Clock


def criu_words(found: list[processes.Task], root: int, connections: str = "") -> list[str]:
    """Return the extra CRIU options for dumping this tree; `connections` says how TCP connections are handled."""
    closing = not connections and tcp.finished(found)
    return terminal_files.criu_words(root) + (["--tcp-close"] if closing else [])


class CarriedState:
    """The state of one process tree that CRIU leaves behind or restores inexactly.

    `rootless`: CRIU runs in a user namespace.  `verify`: the fingerprint covers all memory.  The methods raise OSError
    or ValueError; those of the destination also KeyError or TypeError for a damaged image.
    """

    def __init__(self, root: int = 0, rootless: bool = False, frozen: bool = False, verify: bool = False) -> None:
        self.root = root
        self.rootless = rootless
        self.frozen = frozen  # a cgroup holds the original, so that it cannot make calls for us
        self.memory = Memory(rootless)
        self._original = Original(rootless, verify)
        self.asleep: list[int] = []  # processes that the user had stopped
        self.owed: list[int] = []  # processes that had a SIGCONT pending
        self.trapless: list[int] = []  # processes that ignore SIGTRAP
        self.reports = stop_reports.StopReports()
        self.waits = Waits()
        self.settings: dict[int, settings.Settings] = {}
        self._limits: list[list[int]] = []
        self._timer_fds: list[tuple[int, int]] = []
        self._timers: list[timers.Timer] = []
        self._listings: list[listings.Listing] = []
        self._epolls: list[epoll_sets.Row] = []
        self._leases: list[leases.Lease] = []
        self._attributes: deleted_files.Attributes = {}
        self._masks: list[early_signals.Mask] = []
        self._reuse: list[reuse.Row] = []
        self._options: list[list[Any]] = []
        self._socket_names: socket_names.Names = {}
        self._namesakes: dict[str, int] = {}
        self._forbidden_names: list[str] = []
        self._readers: list[named_pipes.Reader] = []
        self._unread_pipes: list[list[Any]] = []
        self._datagrams: list[list[Any]] = []
        self._links: list[bytes] = []
        self._positions: proc_reads.Positions = set()
        self._starts: Any = {}
        self._restarted: list[int] = []  # threads whose call is repaired when the job is resumed

    # -- at the source

    def collect(self, found: list[processes.Task], waits: Waits, usual: settings.Settings) -> None:
        """Record the process state that a stop would hide or change; the tree may still be running."""
        pids = [task.pid for task in found]
        self.waits = waits
        self.settings = settings.of_tree(pids, usual)
        self._timer_fds = timers.find(pids)
        self.asleep, self.owed = processes.stopped_by_user(found), waking.owed(found)
        self.reports.collect(found)
        self._positions = proc_reads.at_rest(found)
        self.trapless = ignored_traps.find(pids)

    def prepare_images(self, images: int, found: list[processes.Task]) -> None:
        """Write what CRIU must find among the images when it starts."""
        pids = [task.pid for task in found]
        stop_reports.make_plain([] if self.frozen else self.asleep)
        if self.rootless and (watched := inotify.watched(pids)):
            inotify.write(images, inotify.names(watched, pids))

    def look_at_original(self, found: list[processes.Task], early: bool = False) -> None:
        """Take the fingerprint of the stopped tree.  Only the first call counts, and `save` makes one.

        Call it before anything is done to the tree, with `early` if that is before CRIU has run.
        """
        if not self._original.seen:
            self._original.look(found, early)
            pids = [task.pid for task in found]
            self._reuse, self._options = reuse.look(pids), socket_options.look(pids)

    def fix_images(self, images: int, found: list[processes.Task]) -> None:
        """Correct the images that CRIU has written."""
        self.memory.correct_names(images, [task.pid for task in found])
        self._links = nfs_links.make_unique(images)
        self._restarted = interrupted_calls.note(images, self.waits)
        stops.drop_continue(images)
        alarms.keep(images, [task.pid for task in found if not task.ended], self.frozen)
        unix_connections.fix_images(images)
        if self.rootless:
            settings.hold_back_priorities(images, self.settings, found)
        labels.drop(images, labels.own())

    def save(self, images: int, found: list[processes.Task], clock: Clock, own: dict[str, Any]) -> int:
        """Write the fingerprint and relay.img for the stopped tree, and return the size of all images.

        `own` has the caller's entries: at least "relay" and "last".  The defaults are those of a tree without a pod.
        """
        pids = [task.pid for task in found]
        self.look_at_original(found)
        self._original.write(images, found)
        proc_files.correct_names(images, pids)
        self._socket_names = socket_names.look(images, pids)
        state: dict[str, Any] = {
            "version": 1,
            "root": self.root,
            "pids": processes.numbers(found),
            "papers": processes.credentials(found),
            "outsider": True,
            "stopped": 0,
            "orphans": True,  # it takes in daemons from now on, as the roots of other jobs do
            "tcp": "",
            "lazy": False,
            "connections": [],
            "asleep": self.asleep,
            "owed": [[pid] for pid in self.owed],
            "trapless": [[pid] for pid in self.trapless],
            "waits": self.waits.save(self._restarted),
            "settings": {str(thread): values for thread, values in self.settings.items()},
            "limits": limits.look([task.pid for task in found if not task.ended]),
            "timers": timers.look(self._timer_fds, clock),
            "listings": listings.look(pids),
            "leases": leases.take_out(images),
            "attributes": deleted_files.look(pids),
            "masks": early_signals.look(found),
            "reuse": self._reuse,
            "socket_options": self._options,
            "socket_names": self._socket_names,
            "socket_times": socket_names.change_times(self._socket_names),
            "readers": named_pipes.look(images, pids),
            "writers": named_pipes.without_reader(pids),
            "unread_pipes": unread_pipes.look(pids),
            "datagrams": datagrams.look(pids),
            "reports": self.reports.save(),
            "epolls": epoll_sets.look(pids, images, lambda: _beside(self.root)),
            "starts": start_times.look(self.root, pids),
            **self.memory.save(images, self._original.mappings(found), self.frozen),
        }
        proc_reads.check(found, self._positions)  # last: the steps above also repair what CRIU did to the original
        state |= own
        state |= _finished_connections(found, state)
        if state["unreadable"] or any(data for *_, data in state["unread_pipes"]):
            state["version"] = max(4, state["version"])  # an older pod would leave these pages and pipes empty
        criu_images.write_relay(images, state)
        return criu_images.sum_of_images(images)

    def roll_back(self) -> None:
        """Undo what the dump, or the restore of a copy, has changed for the original."""
        nfs_links.remove(self._links)
        reuse.give(self._reuse)
        socket_options.give(self._options)  # a peek at unread bytes advances SO_PEEK_OFF
        socket_names.put_back(self._socket_names)

    # -- at the destination

    def before_restore(self, images: int, saved: dict[str, Any], last_copy: bool) -> None:
        """Prepare the images, and protect what CRIU would take from others; `drop_copy` gives that back.

        `last_copy`: to refuse the restore would lose the job.
        """
        self.memory.exits.disarm_images(images, saved)
        self._masks = criu_images.rows(saved.get("masks", []), early_signals.SAVED)
        early_signals.block(images, self._masks)
        self._socket_names = socket_names.load(saved.get("socket_names", {}))
        if not last_copy:
            socket_names.check_numbers(self._socket_names, socket_names.load(saved.get("socket_times", {})))
        files = socket_names.in_the_way(images, self._socket_names)
        in_use = socket_names.used_by_others(self._socket_names) | files
        self._socket_names, self._forbidden_names = self._socket_names | in_use, [] if last_copy else list(in_use)
        self._namesakes = socket_names.keep(self._socket_names, files)
        self._links = nfs_links.prepare(images)

    def drop_copy(self) -> None:
        """Remove NFS links and put socket files back, after a restored copy has been killed."""
        nfs_links.remove(self._links)
        socket_names.put_back(self._socket_names)

    def load(self, saved: dict[str, Any], clock: Clock) -> None:
        """Load the carried state from relay.img; an older engine writes fewer entries."""
        self.asleep = saved["asleep"]
        self.owed = [pid for (pid,) in criu_images.rows(saved.get("owed", []), 1)]
        self.trapless = [pid for (pid,) in criu_images.rows(saved.get("trapless", []), 1)]
        self.waits = Waits.load(criu_images.rows(saved.get("waits", []), interrupted_calls.SAVED), clock)
        self.settings = settings.load(saved.get("settings", {}))
        self._limits = criu_images.rows(saved.get("limits", []), limits.SAVED)
        self._timers = criu_images.rows(saved.get("timers", []), timers.SAVED)
        self._listings = criu_images.rows(saved.get("listings", []), listings.SAVED)
        self._reuse = criu_images.rows(saved.get("reuse", []), reuse.SAVED)
        self._options = saved.get("socket_options", [])
        self.reports.load(saved.get("reports", {}))
        self._epolls = criu_images.rows(saved.get("epolls", []), epoll_sets.SAVED)
        self._leases = criu_images.rows(saved.get("leases", []), leases.SAVED)
        self._attributes = saved.get("attributes", {})
        self._readers = criu_images.rows(saved.get("readers", []) + saved.get("writers", []), named_pipes.SAVED)
        self._unread_pipes = saved.get("unread_pipes", [])
        self._datagrams = saved.get("datagrams", [])
        self._starts = saved.get("starts")

    def give(self, missing: settings.Missing) -> None:
        """Give the restored copy what CRIU has left out; `missing` remembers what this node cannot give."""
        early_signals.unblock(self._masks)
        limits.give(self._limits)
        listings.go_on(self._listings)
        reuse.give(self._reuse)
        socket_names.check_unbound(self._forbidden_names, self._socket_names)
        socket_names.make_again(self._socket_names, self._namesakes)
        self.reports.give()
        deleted_files.give(self._attributes)
        leases.break_again(self._leases)
        named_pipes.give(self._readers)
        unread_pipes.give(self._unread_pipes)
        datagrams.give(self._datagrams)
        socket_options.give(self._options)  # afterwards: UDP_SEGMENT would cut those datagrams
        epoll_sets.give(self._epolls)
        start_times.give(self._starts)
        for thread, wanted in self.settings.items():
            missing.note(thread, settings.give(thread, wanted))

    def before_resume(self, clock: Clock) -> None:
        """Finish socket files, timers and start times at the last moment before the copy resumes."""
        socket_names.forget(self._socket_names)
        timers.set_again(self._timers, clock)
        start_times.before_resume(self._starts)


def _finished_connections(found: list[processes.Task], state: dict[str, Any]) -> dict[str, Any]:
    """Return the relay.img entries for finished TCP connections, which no engine counts as open."""
    if state["tcp"] == "close":
        return {"loopback": loopback.save_complete(found)}
    if state["tcp"] not in ("", "inner") or not (finished := tcp.finished(found)):
        return {}
    tcp.mend(found, finished)  # one may have ended after `criu_words`
    if not state["tcp"] and tcp.connections(found):
        raise loopback.InFlux("it has just opened a TCP connection")
    return {"tcp": "inner", "loopback": [*state.get("loopback", []), *loopback.save_finished(finished)]}


def _beside(root: int) -> list[int]:
    """Return the parent and the siblings of a tree's root, which may share what it has inherited."""
    parent = procfs.stat(root).ppid
    return [parent, *(pid for pid in procfs.children(parent) if pid != root)]
