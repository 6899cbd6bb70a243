"""Turns a plan for the temporary files into changes, and leaves the private ones to the job's pod.  Raises OSError."""

from __future__ import annotations

import contextlib
import errno
import os

from omcore.capture.temp_files import image
from omcore.capture.temp_files.home_search import place_of
from omcore.capture.temp_files.put_back import PutBack
from omcore.checkpoints.recovery.files.executor import Executor, Name
from omcore.checkpoints.recovery.files.tmp.plan import Plan, TmpPlanner, some_paths, way_to
from omcore.common.text import clean

_MOST_STATES, _MOST_DELETED = 16, 50_000  # that a job remembers of each file, and of files that it no longer has
_OF_RACES = (None, errno.ENOENT, errno.ENOTDIR, errno.EEXIST)
"""Why a file cannot be placed if another program writes, deletes or takes its name at that moment."""


def carry_out(planner: TmpPlanner, plan: Plan, executor: Executor) -> str:
    """Give the job's temporary files their saved state, and return a note for the user."""
    executor.clear([_as_found(planner, path) for path in reversed(plan.aside)])
    gone = [path for path in plan.aside if not os.path.lexists(path)]
    told = [f"What this node had as {some_paths(gone)} is set aside in {executor.aside}"] if gone else []
    told += _put(planner, plan, executor) if plan.put else []
    if planner.shared:
        _hand_over(planner, plan)
    return " ".join([*(f"{clean(one, 700)}." for one in told[:3]), plan.warning]).strip()


def _as_found(planner: TmpPlanner, path: str) -> Name:
    """The plan has judged the owners."""
    owners = {}
    for way in way_to(path):
        try:
            owners[way] = os.lstat(way).st_uid
        except OSError:  # it is yet to be made
            owners[way] = planner.entries[way].uid if way in planner.entries else -1
    return Name.of(path, owners)


def _put(planner: TmpPlanner, plan: Plan, executor: Executor) -> list[str]:
    """Place the planned files, and return notices for the user."""
    put, same, revived = set(plan.put), set(plan.same), set(plan.revived)
    entries = [entry for path, entry in planner.entries.items() if path in put or path in same]
    # A file takes only the place of its base.  So the base is the local state where the image is to win.
    bases: image.History = {}
    for entry in entries:
        if entry.path in revived:
            bases[entry.path] = [entry.state(), None]  # it is made only if its name is still free
            with contextlib.suppress(FileNotFoundError):
                if not os.path.lexists(entry.path):
                    executor.expect_change(_as_found(planner, entry.path))
        elif base := entry.state() if entry.path in same else executor.expect_change(_as_found(planner, entry.path)):
            bases[entry.path] = [base]
    with open(planner.image, "rb") as file:
        put_back = PutBack(file.fileno(), entries, bases)
        try:
            put_back.run()
        except ValueError as error:
            raise OSError(errno.EIO, str(error)) from error
    for entry, problem in put_back.failed:
        if not (planner.may_be_theirs(entry.path) and problem.cause in _OF_RACES):
            raise problem
    raced = [entry.path for entry, _ in put_back.failed]
    return [*put_back.told, *([f"Changed during the resume, and left as it is: {some_paths(raced)}"] if raced else [])]


def _hand_over(planner: TmpPlanner, plan: Plan) -> None:
    """Take the shared places out of the pod's image, and give the pod the states that other nodes may still have."""
    earlier = {path: seen for path, seen in planner.earlier.items() if path not in planner.entries}
    earlier = dict(list(earlier.items())[-_MOST_DELETED:])
    # A file that stays as another program has written it is forgotten, or it would count as the job's next time.
    for path in (*plan.put, *plan.same, *(path for path, entry in planner.entries.items() if entry.used)):
        state = planner.entries[path].state()
        earlier[path] = [*(one for one in planner.earlier.get(path, ()) if not state.same(one)), state][-_MOST_STATES:]
    with open(planner.image, "r+b", buffering=0) as file:
        entries, history = image.read(file.fileno())
        entries = [entry for entry in entries if place_of(entry.path) not in planner.shared]
        history = {path: seen for path, seen in history.items() if place_of(path) not in planner.shared}
        image.write_list(file.fileno(), entries, history, {path: seen for path, seen in earlier.items() if seen})
