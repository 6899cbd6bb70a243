"""Serves the trapped file calls of a job for the pod's tracer, and begins and ends the segments of its log.

No error here may harm the job.  Its call runs in any case, and the log then says that it is incomplete.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable

from omcore.capture import failures, pod_processes
from omcore.capture.kinds.descriptors import rings
from omcore.capture.temp_files.home_search import is_private, place_of
from omcore.host.linux import ptrace, seccomp
from omcore.host.linux.call_numbers import X86_64
from omcore.shim.trapped import call_filter, file_calls
from omcore.shim.trapped.caller import IS_POSTPONED, RUNS, RUNS_TO_ITS_END, TrappedThread
from omcore.shim.trapped.file_calls import FileCall
from omcore.shim.undo_log import holders, records
from omcore.shim.undo_log.bursts import Bursts
from omcore.shim.undo_log.changes import TOO_LARGE, Changes
from omcore.shim.undo_log.other_writers import OtherWriters
from omcore.shim.undo_log.records import Record, Segment
from omcore.shim.undo_log.remains import Remains
from omcore.shim.undo_log.segment_writer import SegmentWriter

MOST_TEMPORARY = 500
NO_TRAP = "one of its programs cannot be trapped"
_NAMES = {X86_64[name]: name for name in file_calls.TRAPPED}
_CONDITIONS = {name: condition for name, (_, condition) in file_calls.TRAPPED.items()}
_NO_FILES = ("/proc/", "/sys/", "/dev/")
_FAILS_TOO = (errno.ENAMETOOLONG, errno.ELOOP, errno.EACCES, errno.ENOENT, errno.EIO)
"""If we cannot read a call's path, or look at it, for one of these reasons, the kernel will refuse the call."""


def can_trap(pids: list[int]) -> bool:
    """Return whether these processes can be given the filter."""
    return os.uname().machine == "x86_64" and all(call_filter.fits(pid) and not _is_32_bit(pid) for pid in pids)


class _Open:
    """The segment that is being written."""

    def __init__(self, journal: SegmentWriter, inherited: set[str]) -> None:
        self.journal, self.changes, self.others = journal, Changes(journal), OtherWriters(journal, inherited)
        self.bursts = Bursts(journal)
        self.gaps: set[str] = set()
        self.has_unprotected = False


class Recorder:
    """The trap of one job.  `apart` are the pod's own temporary directories, which are in its images anyway."""

    def __init__(
        self,
        apart: list[str],
        temporary: list[str],
        further: dict[str, seccomp.Condition],
        must_wait: Callable[[], bool] = lambda: False,
    ) -> None:
        """`further` calls are trapped for somebody else.

        While `must_wait` is true, no trapped call runs.
        """
        self.rows = call_filter.joined(further, _CONDITIONS)
        self._must_wait = must_wait
        self.remains: Remains | None = None  # of a task's first run
        self.temporary = dict.fromkeys(temporary)  # what the job has made or written in /tmp and the like
        self.unprotected = ""  # says which file a restart could not put back
        self.disks: dict[int, str] = {}  # a directory on each file system that the job has written to
        self._last_directory = ""
        self._apart = apart
        self._mounts = os.readlink("/proc/self/ns/mnt")
        self._running: dict[int, tuple[TrappedThread, FileCall, list[Record], range]] = {}  # by thread
        self._open: _Open | None = None
        self._is_everywhere = False

    def install(self, pids: list[int]) -> None:
        """Give the stopped processes the filter.  They must be traced from then on, even if this has failed."""
        os.makedirs(pod_processes.TRAP_NOTE, exist_ok=True)
        try:
            call_filter.install_in_all(pids, call_filter.for_calls(seccomp.TRACE, self.rows, file_calls.OF_I386))
        except (ptrace.SeizeError, OSError) as error:
            failures.log(f"its file calls cannot be trapped: {error}")
        else:
            self._is_everywhere = True

    def watch(self, remains: Remains) -> None:
        """Have the calls of the stopped job judged as those of a second run."""
        self.remains = remains
        if not self._is_everywhere:
            remains.miss(NO_TRAP)

    # -- segments; the job is stopped

    @property
    def journal(self) -> SegmentWriter | None:
        """The segment that is being written, if any."""
        return self._open.journal if self._open else None

    def begin(self, directory: str, segment: Segment, after: str, room: int) -> None:
        """Begin a segment, and end the one before.  If this raises OSError, that one goes on."""
        journal, pids = SegmentWriter(directory, segment, after, room), pod_processes.pids()
        if not (self._open and self._open.has_unprotected):
            self.unprotected = ""
        self._guarded(lambda now: now.others.pause())
        self._guarded(lambda now: now.bursts.end())
        if self._open:
            self._open.others.close()
            self._open.journal.close()
        self._open = _Open(journal, set(filter(self._counts, holders.of())))
        self._running.clear()
        if not self._is_everywhere or any(map(_is_32_bit, pids)):
            self._note_gap(NO_TRAP)
        if rings.used(pids):
            self._note_gap("it uses io_uring")

    def note(self, kind: str) -> None:
        """Record on the disk that the job `LEAVES` or `STAYS`."""

        def write(now: _Open) -> None:
            now.others.pause()
            now.journal.add(Record(kind))
            now.bursts.sync()

        self._guarded(write)

    # -- for the tracer

    @property
    def is_busy(self) -> bool:
        """Whether the job is in a trapped call or in a burst, and so will stop again at once."""
        return bool(self._running or (self._open and self._open.bursts.is_lagging))

    def intercepts(self, thread: int) -> int | None:
        """Handle a trapped call that nobody may decode or run, like `enters`; None for any other."""
        if self._must_wait():
            TrappedThread(thread, {}).postpone()
            return IS_POSTPONED
        if ptrace.message(thread) == call_filter.OF_I386:
            self._note_gap("it has made a system call of 32-bit programs")
            return RUNS
        return None

    def enters(self, thread: int) -> int:
        """Handle a thread in front of a trapped call; raises SeizeError or OSError if it has been killed."""
        caller = TrappedThread(thread, _NAMES)
        action = file_calls.TRAPPED[caller.name][0] if caller.name else file_calls.ESCAPES
        if action == file_calls.ESCAPES:
            self._note_gap(f"it has called {caller.name or f'system call {caller.number}'}")
            return RUNS
        try:
            call = self._decode(caller)
            if call and place_of(call.path) in self._apart:  # a move can bring that to its home
                self._note_temporary(call)
            if call is None or not self._counts(call.path):
                return RUNS
            if self.remains:
                self.remains.before(call)
            made, indexes = self._record(call)
            if call.action == file_calls.SETS_MODE and not made and self._open:  # as tar does with each new file
                return RUNS
            self._running[thread] = (caller, call, made, indexes)
        except Exception as error:
            if getattr(error, "errno", 0) not in _FAILS_TOO:
                self._give_up(error)
                self._note_gap("one of its calls could not be read")
            return RUNS
        return RUNS_TO_ITS_END

    def leaves(self, thread: int) -> bool:
        """Handle a thread behind a call; False if `enters` has not asked for that."""
        if thread not in self._running:
            return False
        caller, call, made, indexes = self._running.pop(thread)
        succeeded = not caller.result() >> 63
        if succeeded:
            self._note_disk(call.path.rpartition("/")[0] or "/")
            self._note_temporary(call)
            if self.remains:
                self.remains.after(call)
        self._guarded(lambda now: _finish(now, call, made, indexes, succeeded))
        if succeeded and self._open:
            for record in (one for one in made if one.kind == records.UNPROTECTED):
                more = ": raise checkpoint_files" if record.other == TOO_LARGE else ""
                self.unprotected, self._open.has_unprotected = f"{record.path} {record.other}{more}", True
        return True

    def missed_truncation(self) -> None:
        """Note an ftruncate() that the filter of `trapped/seeks.py` has kept from us."""
        self._note_gap("it has truncated a file that it had as its standard output")

    def executed(self, thread: int) -> None:
        """Note that a thread runs another program."""
        if self._open and _is_32_bit(thread):
            self._note_gap(NO_TRAP)

    def ended(self, thread: int) -> None:
        """Forget a thread that has ended."""
        self._running.pop(thread, None)

    def missed_debugged_call(self) -> None:
        """Note a call of a process that the shim has left to a debugger."""
        self._note_gap("one of its programs was debugged")

    def tick(self) -> int | None:
        """Do what is due; return the milliseconds until the next call, or None."""
        due = self._guarded(lambda now: now.others.tick()), self._guarded(lambda now: now.bursts.tick())
        return min((one for one in due if one is not None), default=None)

    # -- recording

    def _decode(self, caller: TrappedThread) -> FileCall | None:
        try:
            if os.readlink(f"/proc/{caller.thread}/ns/mnt") == self._mounts:
                return file_calls.decode(caller)
            self._note_gap("it has run a container or a sandbox")  # in which paths lead elsewhere
        except PermissionError:  # the user may run its program, but not read it
            self._note_gap("one of its programs cannot be read")
        except file_calls.NotUnderstood:
            self._note_gap(f"it has called {caller.name} with a flag that omview does not follow")
        return None

    def _counts(self, path: str) -> bool:
        if place_of(path):
            return not is_private(path, self._apart) and f"/{records.PREFIX}" not in path
        return path.startswith("/") and not path.startswith(_NO_FILES) and f"/{records.PREFIX}" not in path

    def _record(self, call: FileCall) -> tuple[list[Record], range]:
        if (now := self._open) is None:
            return [], range(0)
        made = now.changes.before(call)
        appends = call.action == file_calls.APPENDS
        signs = [sign for path in _changed_by(call) for sign in now.others.before(path, appends)]

        def write(now: _Open) -> int:
            return now.bursts.add([*signs, *made], now.changes.tree_of([*signs, *made])).start + len(signs)

        first = (self._guarded(write) if made or signs else 0) or 0
        return made, range(first, first + len(made))

    def _note_disk(self, directory: str) -> None:
        if directory == self._last_directory:
            return
        try:
            self.disks.setdefault(os.stat(directory).st_dev, directory)
            self._last_directory = directory
        except OSError:
            return  # another thread has removed it

    def _note_temporary(self, call: FileCall) -> None:
        if place_of(path := call.path if call.creates else call.other) in ("", path):
            return
        above = os.path.dirname(path)
        while above not in self.temporary and above != "/":
            above = os.path.dirname(above)
        if above == "/" and path not in self.temporary:
            if len(self.temporary) >= 2 * MOST_TEMPORARY:
                self.temporary = dict.fromkeys(self.existing_temporary())
            self.temporary[path] = None

    def existing_temporary(self) -> list[str]:
        """Return what is left of the files and directories that the job has made in /tmp and the like."""
        return list(filter(os.path.lexists, self.temporary))[:MOST_TEMPORARY]

    def _note_gap(self, why: str) -> None:
        def write(now: _Open) -> None:
            now.gaps.add(why)
            now.journal.add(Record(records.GAP, other=why))
            now.journal.flush()

        if self.remains:
            self.remains.miss(why)
        if self._open and why not in self._open.gaps:
            self._guarded(write)

    def _guarded(self, work: Callable[[_Open], int | None]) -> int | None:
        try:
            return work(self._open) if self._open else None
        except Exception as error:
            self._give_up(error)
            return None

    def _give_up(self, error: Exception) -> None:
        """Stop recording until the next checkpoint."""
        if isinstance(error, OSError):
            failures.log(f"its undo log is given up: {error}")
        else:
            failures.report(error)
        if now := self._open:
            self._open, why = None, getattr(error, "strerror", "") or "omview has a bug"
            self.unprotected = f"its changes to files are not recorded until the next checkpoint ({why})"
            try:
                now.others.close()
                now.journal.close(is_complete=False)
            except OSError as another:
                failures.log(f"its log cannot be marked as incomplete: {another}")


def _changed_by(call: FileCall) -> list[str]:
    return [] if call.action == file_calls.SETS_MODE else [path for path in (call.path, call.other) if path]


def _finish(now: _Open, call: FileCall, made: list[Record], indexes: range, succeeded: bool) -> None:
    for path in _changed_by(call):
        now.others.after(path, call.action == file_calls.APPENDS, succeeded)
    if succeeded:
        now.changes.after(call, made)
        for record in made:
            if record.kind == records.SWAPPED or (record.kind == records.RENAMED and stat.S_ISDIR(record.mode)):
                now.others.forget_below(record.path)
                now.others.forget_below(record.other)
    elif made:  # a neighbour may have been first to make that name
        now.journal.add(*(Record(records.FAILED, size=index) for index in indexes))
        for record in made:
            if record.other.startswith(f"{record.store}/"):
                os.unlink(record.other)


def _is_32_bit(pid: int) -> bool:
    try:
        with open(f"/proc/{pid}/exe", "rb", buffering=0) as program:
            return program.read(5) == b"\x7fELF\1"
    except OSError:
        return False
