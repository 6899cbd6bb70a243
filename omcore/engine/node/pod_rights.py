"""Follows whether this system lets the engine make pods, so that no job waits for a node that cannot run any."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import subprocess
import sys
import time
from collections.abc import Callable

from omcore.common import apparmor, remedies
from omcore.host.forking.client import standalone
from omcore.host.linux import inherited_filter, procfs
from omcore.users.namespace_trial import REFUSED

log = logging.getLogger(__name__)

NO_PODS = "this system forbids user namespaces, so no job can run here. See: omview doctor"
NO_MOVES = "a seccomp filter keeps jobs from moving to or from this node. See: omview doctor"
LOOK_S, LOOK_FORBIDDEN_S = 5.0, 1.0
_SETTLES_S = 10.0  # root's command writes the profile first, and loads it afterwards
_AGAIN_S = 60.0
_TRY_S = 30.0
_CAP_SYS_ADMIN = 21


class PodRights:
    """`forbidden` is what the latest trial showed.  There is none unless a setting or a filter gives a reason."""

    def __init__(self) -> None:
        self.forbidden = False
        self._seen: object = None
        self._changed = self._tried = 0.0

    def warnings(self, before: tuple[str, ...]) -> tuple[str, ...]:
        """Return an engine's warnings with those about its rights brought up to date."""
        own = (NO_PODS,) if self.forbidden else (NO_MOVES,) if inherited_filter.is_present() else ()
        return (*own, *(text for text in before if text not in (NO_PODS, NO_MOVES)))

    def look(self) -> None:
        """Mend what an update has undone, and try again if the answer may have changed; blocking."""
        if os.geteuid() == 0 and procfs.is_capable(_CAP_SYS_ADMIN):  # root's pods have no user namespace
            return
        if not ((setting := remedies.forbidding_setting()) or inherited_filter.is_present()):
            self.forbidden, self._seen = False, None
            return
        now = time.monotonic()
        if (seen := (setting, _changed_ns(apparmor.PROFILES), _changed_ns(sys.executable))) != self._seen:
            self._seen, self._changed = seen, now
        elif now - self._tried < _AGAIN_S and not (self.forbidden and now - self._changed < _SETTLES_S):
            return
        if copy := apparmor.renew_copy():
            log.info("python copied for its AppArmor profile path=%s", copy)
        self._tried = now
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            trial = standalone("users.namespace_trial")
            done = subprocess.run(trial, capture_output=True, timeout=_TRY_S, check=False)
            self.forbidden = done.returncode == REFUSED

    async def follow(self, changed: Callable[[], None]) -> None:
        """Call `changed` whenever `forbidden` has changed."""
        while True:
            await asyncio.sleep(LOOK_FORBIDDEN_S if self.forbidden else LOOK_S)
            before = self.forbidden
            await asyncio.to_thread(self.look)
            if self.forbidden != before:
                changed()


def _changed_ns(path: os.PathLike[str] | str) -> int:
    try:
        return os.lstat(path).st_ctime_ns
    except OSError:
        return 0
