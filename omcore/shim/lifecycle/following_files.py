"""The files that follow a job: its temporary files, and its changes on network file systems."""

from __future__ import annotations

import os
import time

from omcore.capture import pod_processes
from omcore.capture.failures import Refused
from omcore.capture.nfs import image as network_paths
from omcore.capture.nfs import used
from omcore.capture.nfs.network_mounts import NetworkMounts, refresh
from omcore.capture.nfs.watch import SKEW_S, PathWatch
from omcore.capture.temp_files import places as scratch
from omcore.capture.temp_files.home_search import TempSelection, look_ahead
from omcore.capture.temp_files.listings import Listings
from omcore.capture.temp_files.places import Scratch
from omcore.capture.transaction import Transaction
from omcore.host.linux import procfs
from omcore.shim import answers, protocol
from omcore.shim.lifecycle.engine import Engine
from omcore.shim.namespaces import Hardening, Host
from omcore.shim.protocol import ImagesCall, JobStart


class UsedFiles:
    """Tracks which files the job has used here, saves them among its images, and puts those that arrive in place."""

    def __init__(self, engine: Engine, host: Host, hardening: Hardening) -> None:
        self._engine, self._host = engine, host
        self.scratch = Scratch(hardening.apart, host.read(procfs.BOOT_ID).decode().strip())
        self._listings = Listings()
        self.watch = PathWatch()
        self.watching = True  # False: the watch has failed, and lists its directories only when it is asked
        self._named: list[str] = []  # paths on network file systems that the job is known to have used here
        self.changed: dict[str, None] = {}  # paths there that a worker's trapped calls have changed
        self._made_at = time.time()
        self._table, self._mounts = b"", NetworkMounts([])  # parsed once for all tasks of a series

    def open_images(self, call: ImagesCall) -> int:
        """Open the host's directory of images that a call names."""
        return self._host.open(call.images, os.O_RDONLY | os.O_DIRECTORY)

    def before_start(self, run: JobStart) -> None:
        """Refresh cached attributes of the paths on network file systems in a command submitted on another node."""
        if self.scratch.apart:
            if (table := procfs.read("self", "mountinfo")) != self._table:
                self._table, self._mounts = table, NetworkMounts(procfs.parse_mounts(table))
            outputs = (one.path for one in run.descriptors if one.kind == "output")
            refresh(named := used.by_command(run.cwd, [*run.command, *outputs], self._mounts))
            self._named = list(dict.fromkeys((*self._named, *named)))

    def watch_directories(self) -> None:
        """Start watching for changes in the directories that the job uses on network file systems."""
        mounts = NetworkMounts()
        self.watch.add(used.by_processes(pod_processes.pids(), mounts), mounts)

    def stop_watching(self, _: Exception) -> None:
        """Switch off the watch that runs beside the job."""
        self.watching = False
        self.watch.close()

    def look_ahead(self, dump: Transaction, call: protocol.DumpCall) -> None:
        """Look at the files in shared temporary directories before the job is frozen, and until it runs again."""
        dump.on_rollback("the watch of its temporary files", self._listings.close)
        look_ahead(self.scratch.apart, self._wanted(call))

    def _wanted(self, call: protocol.DumpCall) -> TempSelection:
        selection = call.scratch or protocol.Scratch()
        wanted = TempSelection(selection.elsewhere, selection.since, selection.others, selection.returns_for)
        wanted.listings = self._listings
        return wanted

    def save(self, images: int, found: list[pod_processes.Task], call: protocol.DumpCall, moves: bool) -> None:
        """Save the selected temporary files and the network paths of a stopped job.  `moves`: it is no checkpoint."""
        if call.scratch:
            wanted = self._wanted(call)
            wanted.look((task.pid for task in found), locks=lambda: self._host.read("/proc/locks"))
            self.scratch.save(images, wanted)
        if self.watch.mounts or not moves:
            living = [task.pid for task in found if not task.ended]
            network_paths.save(images, living, self.watch.changed() if moves else [], same_files=moves)

    def load_network_paths(self, images: int, same_files: bool, outsider: bool) -> None:
        """Refresh cached attributes of the paths on network file systems that an arriving job has used or changed."""
        changed, self._named = network_paths.load(images, same_files=same_files)
        # Those of a part are dated before its pod: its parent knows them, and need not be told at its end.
        self.watch.note(changed, self._made_at - 2 * SKEW_S if outsider else time.time())

    def after_resume(self) -> None:
        """Watch for changes to the paths on network file systems that the job used on its previous node."""
        if self._named and self.scratch.apart:
            self.watch.add(self._named, NetworkMounts())

    def bring(self, call: ImagesCall) -> None:
        """Save the scratch files of a job that ended away from home, so that they can be sent home."""
        images = self.open_images(call)
        try:
            listed = network_paths.save(images, [], [*self._named, *self.changed, *self.watch.changed(self._made_at)])
            size = listed + self.scratch.save(images, TempSelection(), ended=True)
            no_files = self.scratch.is_empty
            self._engine.succeed(call, answers.Brought(size, empty=no_files and not listed, no_files=no_files))
        finally:
            os.close(images)

    def merge(self, call: ImagesCall) -> None:
        """Put the scratch files of a part that has ended where this job sees them."""
        images = self.open_images(call)
        try:
            self.watch.note(network_paths.load(images)[0], time.time())
            told, conflict = scratch.bring(images)
            self._engine.succeed(call, answers.Merged(tuple(told), conflict))
        except (ValueError, KeyError, TypeError) as error:
            raise Refused(f"its files arrived damaged: {error}") from error
        finally:
            os.close(images)
