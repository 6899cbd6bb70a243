"""Holds the calls that only the job's home can serve, and asks home to take the job.

A held call has had no effect.  Its thread stands in front of it, and tries again from time to time, so that it takes
its signals.  At home nothing is trapped, and the call just runs.  This pod hears an answer only if the job stays.
"""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Callable

from omcore.host.linux import seccomp
from omcore.protocol.home_needs import HomeAnswer, HomeNeed, HomeQuestion
from omcore.shim.home_root import HomeRoot
from omcore.shim.trapped import access_lists, call_filter
from omcore.shim.trapped.appends import Appends
from omcore.shim.trapped.caller import HELD, Caller
from omcore.shim.trapped.home_rules import HomeRules
from omcore.shim.trapped.tripwires import Tripwires

_GIVEN_UP_S = 1.0  # a thread that has not tried again for so long has left its call, as by a timeout
_BELIEVED_S = 5.0
_MOST_TOLD = 20


class _Wait:
    """One thread's wait for an answer."""

    def __init__(self, question: HomeQuestion) -> None:
        self.question = question
        self.tried_at = 0.0
        self.answer: HomeAnswer | None = None


class HomeCalls:
    """The held calls of one pod.  `tell_user` writes a line to the job's standard error."""

    def __init__(self, home: HomeRoot, own_net: bool, tell_user: Callable[[str], None]) -> None:
        self.rules = HomeRules(home, own_net)
        self.tripwires = Tripwires(home.in_memory)
        self.appends = Appends(home, self.error_for)
        self._tell_user = tell_user
        self.has_job = True  # False: only its daemons are left, which cannot move
        self._serials = itertools.count(int.from_bytes(os.urandom(6)))  # unlike any of an earlier pod
        self._waits: dict[int, _Wait] = {}  # by thread, the oldest first
        self._obstacle, self._obstacle_until = "", 0.0
        self._silent_until: dict[HomeNeed, float] = {}  # UDP ports; asking for each datagram would take too long
        self._told: set[HomeNeed] = set()

    def rows(self) -> dict[str, seccomp.Condition]:
        """Return the calls to trap on this node."""
        acls = access_lists.AWAY if os.geteuid() else {}
        return call_filter.joined(self.rules.rows(), self.appends.rows(), self.tripwires.rows(), acls)

    def error_of(self, caller: Caller) -> int:
        """Like `error_for`, for a thread in front of a trapped call."""
        for number in self.tripwires.in_the_way_of(caller, self.rules.leaves_alone):
            if error := self.error_for(caller.thread, self.tripwires.need_of(number)):
                return error
            self.tripwires.remove(number)
        error = self.error_for(caller.thread, self.rules.need(caller))
        return error or self.appends.error_of(caller, self.rules.leaves_alone)

    def error_for(self, thread: int, need: HomeNeed | None) -> int:
        """Return the error with which a call fails, 0 if it may run, or `HELD`."""
        if need is None:
            return 0
        if not self.has_job:
            return 0 if need.depends_on_listener else need.error
        now = time.monotonic()
        if now < self._silent_until.get(need, 0.0):
            return 0
        if now < self._obstacle_until and not need.depends_on_listener and need.kind != "memory":
            return self._refuse(need, self._obstacle)
        wait = self._waits.get(thread)
        if wait is None or wait.question.need != need:
            self._waits.pop(thread, None)
            wait = self._waits[thread] = _Wait(HomeQuestion(next(self._serials), need))
        wait.tried_at = now
        if wait.answer is None:
            return HELD
        del self._waits[thread]
        return self._refuse(need, wait.answer.obstacle) if wait.answer.obstacle else 0

    def _refuse(self, need: HomeNeed, obstacle: str) -> int:
        error = need.error
        if error and need not in self._told and len(self._told) < _MOST_TOLD:
            self._told.add(need)
            self._tell_user(f"only at its home can the job {need.words}, so that fails. {obstacle}")
        return error

    @property
    def question(self) -> HomeQuestion | None:
        """What home has to answer next."""
        return next((wait.question for wait in self._waits.values() if wait.answer is None), None)

    def answered(self, answer: HomeAnswer) -> None:
        """Take home's answer.  It holds for one call only: a server may start there at any time."""
        now = time.monotonic()
        for wait in self._waits.values():
            if wait.question.serial != answer.serial:
                continue
            wait.answer, wait.tried_at = answer, now
            if answer.obstacle:
                self._obstacle, self._obstacle_until = answer.obstacle, now + _BELIEVED_S
            elif wait.question.need.kind == "udp":
                self._silent_until[wait.question.need] = now + _BELIEVED_S

    def tick(self) -> int | None:
        """Forget the calls that were given up; return the milliseconds until the next call, or None."""
        if not self._waits:
            return None
        long_ago = time.monotonic() - _GIVEN_UP_S
        self._waits = {thread: wait for thread, wait in self._waits.items() if wait.tried_at > long_ago}
        return int(_GIVEN_UP_S * 1000)

    def ended(self, thread: int) -> None:
        """Forget a thread that has ended."""
        self._waits.pop(thread, None)
