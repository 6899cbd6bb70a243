"""Shows a job the owner and the group of a file as it would see them at home: the user's own, or else nobody's.

An ordinary user's mount knows only the user's ids, and the kernel refuses to change, rename or remove a file that has
others.  So the kernel is told that such a file is the user's.  Only stat() gets the truth, in an answer that a notice
has overtaken: the kernel passes that on, but does not keep it.  Root's files need no such disguise if the user cannot
change them anyway, which lets the kernel cache the system.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable

from omcore.files.service.wire import Facts

Ids = tuple[int, int]
"""A user and a group."""
_UNKNOWN = (1 << 32) - 2  # no user namespace has this id
_KEPT = -1  # for chown()


class ShownOwners:
    """Translates between home's ids and this node's.  The mount knows the supplementary `groups` too."""

    def __init__(self, groups: Iterable[int] = ()) -> None:
        self._uid, self._gid = os.getuid(), os.getgid()
        self._groups = set(groups) - {self._gid}
        self.at_home: Ids = self._uid, self._gid  # the user's

    def for_job(self, facts: Facts) -> Ids:
        """Return what stat() tells a job."""
        if self._uid == 0:
            return facts.uid, facts.gid
        home_uid, home_gid = self.at_home
        uid = self._uid if facts.uid == home_uid else _UNKNOWN
        if facts.gid == home_gid:
            return uid, self._gid
        return uid, facts.gid if facts.gid in self._groups else _UNKNOWN

    def is_disguised(self, facts: Facts, directories: Iterable[Facts]) -> bool:
        """Return whether the kernel must be told other ids than the job.  `directories` have the file's names."""
        if _UNKNOWN not in self.for_job(facts):
            return False
        if stat.S_ISDIR(facts.mode) or facts.uid != 0:
            return True
        is_link = stat.S_ISLNK(facts.mode)  # whose mode means nothing
        return any(map(_may_be_changed, directories)) or (not is_link and _may_be_changed(facts))

    @property
    def disguise(self) -> Ids:
        """What the kernel is told of a file that `is_disguised`."""
        return self._uid, self._gid

    def for_home(self, uid: int, gid: int) -> Ids:
        """Translate the arguments of a job's chown()."""
        if self._uid == 0:
            return uid, gid
        home_uid, home_gid = self.at_home
        return _KEPT if uid == _KEPT else home_uid, home_gid if gid == self._gid else gid


def _may_be_changed(facts: Facts) -> bool:
    return facts.uid != 0 or bool(facts.may & os.W_OK or facts.mode & (stat.S_IWGRP | stat.S_IWOTH))
