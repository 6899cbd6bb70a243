"""Converts CRIU's image of an adopted process into one that a pod can restore.

Such an image needs the changes of `capture/outsider.py`, and may have privileges that no user's job can have.
Blocking.
"""

from __future__ import annotations

import os
import signal
from random import Random

from omcore.adoption import system_v
from omcore.capture import clocks, image_entries, outsider, pod_processes, saved_streams
from omcore.capture.criu_fields import Core
from omcore.capture.file_locks import listed
from omcore.capture.kinds.descriptors import fish_notifier, terminal_files
from omcore.capture.kinds.memory import queues
from omcore.capture.kinds.process import settings
from omcore.capture.pod_terminal import in_line_mode
from omcore.capture.saved_streams import SavedKeyboard, SavedStreams
from omcore.capture.state import CarriedState
from omcore.host.linux import procfs
from omcore.host.linux.process_numbers import LOWEST, choose_first, limit
from omcore.shim.protocol import AdoptedTree
from omcore.shim.trapped import deputy_files

_FIFO_DATA = "fifo-data.img"
_NO_NEW_PRIVS_COLUMN = pod_processes.PAPERS.index("NoNewPrivs")


def convert(images: int, found: list[procfs.Stat], carried: CarriedState, tree: AdoptedTree, rootless: bool) -> int:
    """Complete the image of a frozen tree, whose root is first in `found`; return its size.

    `rootless`: the pod has a user namespace, where no job can gain privileges.  Raises OSError or ValueError.
    """
    root, names = found[0], os.listdir(images)
    terminal_files.replace_dead(images)
    fish_notifier.make_private(images, root.pid)
    terminal_files.correct(images, [task.pid for task in found], tree.key)
    outsider.join_pod(images, root.pid, root.sid, root.pgid, has_terminal=bool(root.tty))
    if _FIFO_DATA in names:  # what is in them is still there for the restored program
        os.truncate(f"/proc/self/fd/{images}/{_FIFO_DATA}", image_entries.HEADER_BYTES)
    credentials = pod_processes.credentials(found)
    if rootless:
        for thread in image_entries.threads(images):
            _take_rights(images, thread)
        for row in credentials.values():
            row[_NO_NEW_PRIVS_COLUMN:] = ["1"] if row else []
    last = choose_first(procfs.pids(), (LOWEST, limit()), Random())  # the next ones here are for others
    own = {"last": last, "papers": credentials, "processor": tree.history, "is_adopted": True}
    saved_streams.ENTRY.write(own, relay_state(found, tree))
    living = [task.pid for task in found if not task.ended]
    own[listed.ENTRY] = listed.describe(listed.stamped(listed.held_by(living)), late=True)
    queues.ENTRY.write(own, queues.describe(system_v.idle_queues(living, os.getuid(), root.start)))
    if seekable := tree.seekable:
        deputy_files.ENTRY.write(own, deputy_files.SavedCalls(seekable))
    if root.pid in carried.asleep:
        own["stopped"] = int(signal.SIGTSTP)
    carried.fix_images(images, found, settings.usual())
    return carried.save(images, found, clocks.Clock(clocks.offset(), root.pid), own)


def relay_state(found: list[procfs.Stat], tree: AdoptedTree) -> SavedStreams:
    """Describe the streams and the terminal for the shim.  A tree in the background gets the foreground in its pod."""
    tty, pty, keyboard = tree.tty, None, None
    if tty:
        root, front = found[0], front_group(found)
        pid, fd = tree.terminal
        pty = outsider.terminal(pid, fd, tree.key, root.pid if front in (0, root.pgid) else front)
        if not front:  # the terminal has the mode of the shell, or of another program
            pty.mode = in_line_mode(pty.mode)
        keyboard = SavedKeyboard(typed=0, first_mode=pty.mode)
    streams = outsider.streams_at_rest(tty, tree.names, pty, tree.shared)
    streams.channels, streams.keyboard = tree.channels, keyboard
    return streams


def front_group(found: list[procfs.Stat]) -> int:
    """Return the process group of a tree that has its terminal's foreground; 0: none has."""
    return next((task.pgid for task in found if task.pgid == found[0].front), 0)


def _take_rights(images: int, thread: int) -> None:
    """Give a saved thread an empty bounding set and no_new_privs, as in all pods of ordinary users."""
    with image_entries.editing(images, Core, thread) as (core,):
        credentials = core.thread.credentials
        credentials.bounding_set = [0] * len(credentials.bounding_set)
        credentials.no_new_privs = 1
