"""Finds sockets and other objects of the kernel that a tree shares with processes outside of it.

A part or an adopted process would get a copy, and neither side would see what the other does with it any more.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable

from omcore.host.linux import kcmp, procfs
from omcore.preflight.descriptors import object_kind
from omcore.preflight.job_facts import Findings
from omcore.preflight.outsiders import Members

WITH_STATE = ("socket", "eventfd", "eventpoll", "timerfd", "inotify")  # pipes have rules of their own


def add_shared_objects(found: Findings, own: Collection[int], others: Iterable[int]) -> None:
    """Record sockets, eventfds and the like that `own` processes share with `others`; reads all their descriptors."""
    objects: dict[str, list[tuple[int, int]]] = {}  # by link, which is the same for all eventfds
    for pid, fd, link in procfs.descriptors(own):
        if object_kind(link) in WITH_STATE:
            objects.setdefault(link, []).append((pid, fd))
    members = Members(found.root_pid)
    for other, its, link in procfs.descriptors(pid for pid in others if pid not in own):
        for pid, fd in objects.get(link, ()):
            if (link.startswith("socket:") or kcmp.same_file(pid, fd, other, its)) and other not in members:
                with contextlib.suppress(OSError):  # one of them has ended
                    owner, sharer = (f"{procfs.stat(one).name} {one}" for one in (pid, other))
                    found.hold("shared_object", owner, f"descriptor {fd} ({object_kind(link)}) with {sharer}")
