"""Carries open files and working directories in /proc/PID.

CRIU 4.2 saves the directory of a living process with stray bytes after its name.  For a process that has ended it forks
a stand-in during the restore, which often fails to join a process group that does not exist yet.  So the pod corrects
the name, and makes the stand-ins itself.
"""

from __future__ import annotations

import os

from omcore.capture import criu_images, image_entries, pod_processes
from omcore.capture.criu_fields import FileEntry, Remap
from omcore.host.linux import procfs, syscalls

_NOTE = "ended-processes.img"  # the PIDs taken out of the remaps, for another restore from the same images
_KILL = 9


def correct_names(images: int, pids: list[int]) -> None:
    """Strip the stray bytes from /proc/PID directory names in the images; raises OSError or ValueError."""
    links = {target for _, _, target in procfs.descriptors(pids)}
    for pid in pids:
        try:
            links.add(os.readlink(f"/proc/{pid}/cwd"))
        except FileNotFoundError, ProcessLookupError:
            continue  # it was killed
    if not any(link.startswith("/proc/") and link[6:].isdigit() for link in links):
        return
    true = {os.fsencode(link.removesuffix(" (deleted)")) for link in links}
    with image_entries.editing(images, FileEntry) as files:
        for file in image_entries.regular_files(files):
            directory = b"/".join(file.name.split(b"/")[:3])
            if file.name not in true and file.name.startswith(b"/proc/") and directory in true:
                file.name = directory


class StandIns:
    """Placeholder processes through whose /proc directories CRIU opens files; most reuse an exited process's PID."""

    def __init__(self) -> None:
        self._pids: list[int] = []

    def begin(self, images: int, used: list[int]) -> None:
        """Fork placeholders for exited processes in an empty pod, avoiding `used` PIDs; raises OSError, ValueError."""
        remaps = image_entries.read(images, Remap)
        wanted = {remap.stand_in for remap in remaps if remap.kind == Remap.PROCESS}
        if _NOTE in os.listdir(images):
            wanted.update(map(int, criu_images.read(images, _NOTE).split()))
        for pid in wanted.difference(used):
            pod_processes.count_from(pid - 1)
            self.hold([])
        left = [remap for remap in remaps if remap.kind != Remap.PROCESS or remap.stand_in not in self._pids]
        if len(left) < len(remaps):
            criu_images.write(images, _NOTE, " ".join(map(str, wanted)).encode())
            image_entries.write(images, Remap, left)

    def hold(self, files: list[int]) -> int:
        """Start a stand-in process that has these of our descriptors open, and return its PID."""
        self._pids.append(_fork_idle(files))
        return self._pids[-1]

    def end(self) -> None:
        """Kill the stand-in processes, so that the job's /proc files refer to exited processes again."""
        pids, self._pids = self._pids, []
        for pid in pids:
            try:
                os.kill(pid, _KILL)
                os.waitpid(pid, 0)
            except ProcessLookupError, ChildProcessError:
                continue  # a failed restore has emptied the pod


def _fork_idle(files: list[int]) -> int:
    ready, tell = os.pipe2(os.O_CLOEXEC)
    if (pid := os.fork()) == 0:
        try:
            syscalls.set_dumpable()  # or its files would be root's; nothing of the job runs while it lives
            edges = [-1, *sorted(files), os.sysconf("SC_OPEN_MAX")]
            for low, high in zip(edges, edges[1:], strict=False):
                syscalls.close_range(low + 1, high)
            os.read(os.pipe()[0], 1)
        finally:
            os._exit(0)
    os.close(tell)
    os.read(ready, 1)
    os.close(ready)
    return pid
