"""Gives a job its traps, and carries its undo log through checkpoints, moves and restarts."""

from __future__ import annotations

import os
from typing import Any

import msgspec

from omcore.capture import failures
from omcore.capture.nfs.network_mounts import refresh
from omcore.capture.stored import OptionalEntry, Row
from omcore.capture.temp_files.home_search import RUN, place_of
from omcore.capture.temp_files.run_places import OF_HOME
from omcore.capture.transaction import Transaction
from omcore.host.linux import procfs
from omcore.shim import answers
from omcore.shim.lifecycle.engine import Engine
from omcore.shim.lifecycle.freezer import Freezer
from omcore.shim.lifecycle.job import Job
from omcore.shim.protocol import JobStart, RecordCall
from omcore.shim.stdio import Relay
from omcore.shim.trapped import deputy_files
from omcore.shim.trapped.notifying_trap import NotifyingTrap
from omcore.shim.trapped.seeks import Seeks
from omcore.shim.undo_log import recorder, records, segment_writer
from omcore.shim.undo_log.recorder import Recorder
from omcore.shim.undo_log.remains import Remains, SavedRemains


class LogPlace(Row):
    """Where the job's next pod continues its undo log."""

    directory: str
    segment: records.Segment
    after: str  # the name of the segment before it
    room: int


class Recorded(msgspec.Struct):
    """The entry of relay.img for a job whose file calls are trapped."""

    temporary: list[str] = []  # what it has made in /tmp and the like
    disks: list[str] = []
    log: LogPlace | None = None


ENTRY = OptionalEntry("undo_log", Recorded)
_REMAINS = OptionalEntry("remains", SavedRemains)


def guards_acls() -> bool:
    """Return whether this pod needs `trapped/access_lists.py`, and can have it."""
    return os.geteuid() != 0 and os.uname().machine == "x86_64"


class Recording:
    """The undo log of the pod's job.  A job that cannot have one runs without it."""

    def __init__(self, job: Job, engine: Engine, freezer: Freezer, apart: list[str], has_view: bool = False) -> None:
        self._job, self._engine, self._freezer, self._apart = job, engine, freezer, apart
        self._has_view = has_view
        self._room = 0
        self._remains: Remains | None = None
        self.notices: NotifyingTrap | None = None

    def trap_for_start(self, run: JobStart, relay: Relay) -> NotifyingTrap | None:
        """Return the trap that a job at home can set itself, if it needs one for its ACLs and nothing else."""
        is_traced = self._job.tracer.home or run.checkpoints or run.remains_since_ns
        if is_traced or relay.redirections.needs_trap or not guards_acls():
            return None
        self.notices = self.notices or NotifyingTrap(None, guards_acls=True)
        return self.notices

    def trap_calls(self, is_recorded: bool) -> None:
        """Give the stopped job the filter that it needs, if possible.  `is_recorded`: `trap` follows."""
        job = self._job
        home = None if job.forwarder.pid else job.tracer.home  # a worker has a filter of its own
        relay = job.relay if job.relay and job.relay.redirections.needs_trap else None
        for_acls = guards_acls() and not (is_recorded or job.forwarder.pid)  # their filters have those calls
        pids = [task.pid for task in job.tasks() if not task.ended]
        if not (home or relay or for_acls) or not recorder.can_trap(pids):
            return
        seeks = Seeks(relay, self._missed_truncation, self._has_view) if relay else None
        if seeks:
            seeks.write_note()
        if home:
            job.calls.trap_away(pids, home, seeks)
        else:
            self.notices = NotifyingTrap(seeks, for_acls)
            self.notices.install(pids)

    def _missed_truncation(self) -> None:
        if found := self._job.calls.recorder:
            found.missed_truncation()

    def trap(self, temporary: list[str]) -> Recorder | None:
        """Trap the file calls of the stopped job, unless that is done or impossible."""
        calls, pids = self._job.calls, [task.pid for task in self._job.tasks() if not task.ended]
        has_other_filter = self._job.forwarder.pid or calls.debugged.is_in_use
        if calls.recorder is None and not has_other_filter and recorder.can_trap(pids):
            further = calls.deputy_files.conditions() if calls.deputy_files else {}
            calls.recorder = Recorder(self._apart, temporary, further, lambda: self._freezer.lease.expired)
            calls.note_filters()
            calls.recorder.install(pids)
        return calls.recorder

    def watch(self, remains: Remains) -> None:
        """Have the stopped job judged as the second run of a task."""
        self._remains = remains
        if found := self.trap([]):
            found.watch(remains)
        else:
            remains.miss("its node cannot trap calls on files")

    def verdict(self) -> str:
        """Return why a second run that has ended cannot count as done, or ""."""
        return self._remains.verdict() if self._remains and self._job.status is not None else ""

    def record(self, call: RecordCall) -> None:
        """Begin a segment for the checkpoint that the job is frozen for, and tell the engine where it is."""
        if self._job.calls.recorder is None:
            try:
                self._freezer.leave_stopped()
                self.trap([])
            finally:
                self._freezer.hold()
        if (found := self._job.calls.recorder) is None:
            self._engine.succeed(call, answers.Recorded())
            return
        last = found.journal if found.journal and os.path.isdir(found.journal.directory) else None
        generation, number = call.serial or (0, last.segment[1] + 1 if last else 1)
        self._room = call.room
        try:
            directory = last.directory if last else self._new_directory(call.within)
            found.begin(directory, (generation, number, 0), records.name_of(last.segment) if last else "", self._room)
        except OSError as error:
            found.unprotected = f"its changes to files are not recorded ({error.strerror})"
            self._engine.succeed(call, answers.Recorded())
        else:
            self._engine.succeed(call, answers.Recorded(directory, (generation, number, 0)))

    def _new_directory(self, within: str) -> str:
        """Choose the file system of the job's working directory: any node that can resume the job sees that."""
        name, root = os.urandom(8).hex(), self._job.root
        if within:
            return f"{within}/{records.PREFIX}-{name}"
        places = [os.readlink(f"/proc/{root}/cwd"), os.path.realpath(procfs.environment(root).get("HOME", "/"))]
        for place in sorted(places, key=lambda one: bool(place_of(one))):  # a reboot may empty /tmp
            for top in () if place_of(place) in (*self._apart, RUN, *OF_HOME) else segment_writer.tops_of(place):
                try:
                    os.makedirs(directory := segment_writer.place_in(top, name), 0o700)
                except OSError:
                    continue  # on its home's files, only trying tells
                return directory
        raise OSError(0, "it may write neither to its working directory nor to its home directory")

    def save(self, dump: Transaction, moves: bool) -> dict[str, Any]:
        """Return the entries of relay.img for the frozen job.  If it `moves`, its next pod continues the log."""
        saved: dict[str, Any] = {}
        if self._remains:
            _REMAINS.write(saved, self._remains.save())
        if (found := self._job.calls.recorder) is None:
            return saved
        entry = Recorded(found.existing_temporary(), [*found.disks.values()])
        if moves and (last := found.journal):
            dump.on_rollback("its undo log", lambda: found.note(records.STAYS))
            found.note(records.LEAVES)
            generation, number, count = last.segment
            following = generation, number, count + 1
            entry.log = LogPlace(last.directory, following, records.name_of(last.segment), self._room)
        ENTRY.write(saved, entry)
        return saved

    def load(self, restore: Transaction, saved: dict[str, Any]) -> None:
        """Trap the file calls of a restored copy if its original had the trap."""
        restore.on_rollback("its trapped calls", self._forget)
        if self._job.relay:
            self._job.relay.redirections.named.share_again()
        if (home := self._job.tracer.home) and not self._job.forwarder.pid:  # a worker has its job's /dev/shm
            restore.on_rollback("the names of its home's /dev/shm", home.tripwires.remove_all)
            home.tripwires.lay()
        files, recorded, remains = deputy_files.ENTRY.read(saved), ENTRY.read(saved), _REMAINS.read(saved)
        self.trap_calls(is_recorded=bool(files or recorded or remains))
        if files and self._job.relay:
            self._job.calls.deputy_files = deputy_files.DeputyFiles(self._job.relay, files)
        if recorded or files:
            self.trap(recorded.temporary if recorded else [])
        if remains:
            self.watch(Remains.load(remains))

    def _forget(self) -> None:
        if self.notices:
            self.notices.close()
        self._remains = self.notices = None
        self._job.calls.forget()

    def resume(self, saved: dict[str, Any]) -> None:
        """Continue the log of a copy that is about to run, if it is on a disk that this node sees."""
        if not ((recorded := ENTRY.read(saved)) and (log := recorded.log)):
            return
        directory, segment, after, self._room = log.directory, log.segment, log.after, log.room
        found = self._job.calls.recorder
        try:
            refresh([directory])
            present = records.segments_in(directory)
            if segment not in present and after not in map(records.name_of, present):
                return
            _discard(directory, [one for one in present if one >= segment])
            if found:
                found.begin(directory, segment, after, self._room)
            else:
                segment_writer.SegmentWriter(directory, segment, after, 0).close(is_complete=False)
        except OSError as error:
            failures.log(f"its undo log is not continued: {error}")


def _discard(directory: str, undone: list[records.Segment]) -> None:
    """Delete the segments that a restart has undone."""
    for segment in reversed(undone):
        records.remove(directory, segment)
    if os.path.lexists(progress := f"{directory}/{records.PROGRESS}"):
        records.sync(directory)  # or they could be undone a second time
        os.unlink(progress)
