"""Each allowed difference, beside its nearest neighbour that must roll a move back."""

import os

import pytest

from omcore.capture.compare.expected import (
    DESCRIPTOR,
    MAPPING,
    PROCESS,
    STACK_POINTER,
    THREAD,
    Difference,
    Surroundings,
    is_expected,
)
from omcore.capture.temp_files.home_search import SERVED

PROXY = {"file": f"{SERVED}/3", "flags": oct(os.O_WRONLY)}
EPOLL, INOTIFY = {"file": "anon_inode:[eventpoll]"}, {"file": "anon_inode:inotify"}
KEPT = "/nowhere/.nfs00000000000000ab"


def change(kind, fact, before, after, old=None, new=None, process=None):
    old, new = {"file": "/nowhere/a", **(old or {}), fact: before}, {**(new or {}), fact: after}
    return Difference(2, kind, "3", fact, before, after, old=old, new=new, process=process or {})


def flag(word, before, after, file="/nowhere/a", flags="rd,mw", new=None):
    return change(MAPPING, f"flag {word}", before, after, {"file": file, "VmFlags": flags}, new)


def handler(blocked, handled):
    old, new = {"blocked signals": "0"}, {"blocked signals": blocked}
    return change(THREAD, STACK_POINTER, "0x7000", "0x6000", old, new, {"handled signals": handled})


PAIRS = {
    "a worker's file becomes a proxy": (
        change(DESCRIPTOR, "file", "/nowhere/a", PROXY["file"]),
        change(DESCRIPTOR, "file", "/nowhere/a", "/nowhere/b"),
    ),
    "a worker's mapping becomes private": (
        flag("sh", "there", "absent", new=PROXY),
        flag("lo", "there", "absent", new=PROXY),
    ),
    "a worker's terminal stays behind": (
        change(DESCRIPTOR, "position", "0", "5", {"type": "c"}, PROXY),
        change(DESCRIPTOR, "flags", "0o2", "0o1", {"type": "c"}, PROXY),
    ),
    "a worker's log has no position": (
        change(DESCRIPTOR, "position", "9", "0", new=PROXY),
        change(DESCRIPTOR, "position", "9", "0", new=PROXY | {"flags": oct(os.O_RDWR)}),
    ),
    "a worker's flock stays behind": (
        change(DESCRIPTOR, "locks", "FLOCK ADVISORY WRITE 0 EOF", "", new=PROXY),
        change(DESCRIPTOR, "locks", "POSIX ADVISORY WRITE 0 EOF", "", new=PROXY),
    ),
    "a deleted file gets its other name": (
        change(DESCRIPTOR, "file", "/nowhere/a (deleted)", "/nowhere/b"),
        change(PROCESS, "working directory", "/nowhere/a (deleted)", "/nowhere/b"),
    ),
    "NFS counts anew": (
        change(DESCRIPTOR, "file", f"{KEPT}00000001", f"{KEPT}00000002"),
        change(DESCRIPTOR, "file", f"{KEPT}00000001", f"{KEPT[:-1]}c00000001"),
    ),
    "the kernel sets a flag": (flag("zz", "absent", "there"), change(PROCESS, "ignored signal 2", "absent", "there")),
    "the kernel drops a flag": (flag("ac", "there", "absent"), flag("dc", "there", "absent")),
    "a read-only segment": (
        flag("sh", "there", "absent", "/SYSV0000 (deleted)", "rd,sh"),
        flag("sh", "there", "absent", "/SYSV0000 (deleted)", "rd,sh,mw"),
    ),
    "a spent epoll entry": (
        change(DESCRIPTOR, "entries", "4 events: 40000000 data: 4", "4 events: 40000018 data: 4", EPOLL),
        change(DESCRIPTOR, "entries", "4 events: 19 data: 4", "4 events: 1c data: 4", EPOLL),
    ),
    "an inotify flag": (
        change(DESCRIPTOR, "entries", "1 mask:4000002", "1 mask:2", INOTIFY),
        change(DESCRIPTOR, "entries", "1 mask:6", "1 mask:2", INOTIFY),
    ),
    "a signal of the pause": (
        change(PROCESS, "pending signal 17", "there", "absent"),
        change(PROCESS, "pending signal 15", "there", "absent"),
    ),
    "a handler has begun": (handler(blocked="200", handled="200"), handler(blocked="200", handled="2")),
    "a listing has ended": (
        change(DESCRIPTOR, "position", "7", "9", {"type": "d"}),
        change(DESCRIPTOR, "position", "7", "0", {"type": "d"}),
    ),
    "an exit status is hidden": (
        change(PROCESS, "exit status", "9", "hidden"),
        change(PROCESS, "exit status", "9", "0"),
    ),
}


@pytest.mark.parametrize(("allowed", "forbidden"), PAIRS.values(), ids=PAIRS)
def test_a_move_may_change_this_and_not_that(allowed, forbidden):
    assert is_expected(allowed, Surroundings())
    assert not is_expected(forbidden, Surroundings())


@pytest.mark.parametrize(
    ("difference", "around"),
    [
        (change(DESCRIPTOR, "capacity", "4096", "65536", new={"identity": "ours"}), Surroundings(streams={"ours"})),
        (change(PROCESS, "session", "30", "1"), Surroundings(outsider=40)),
        (change(DESCRIPTOR, "locks", "FLOCK ADVISORY WRITE 0 EOF", ""), Surroundings(rehearsal=True)),
    ],
)
def test_some_changes_need_their_circumstances(difference, around):
    assert is_expected(difference, around)
    assert not is_expected(difference, Surroundings())


def test_a_soft_limit_does_not_drop_without_its_hard_one():
    assert not is_expected(change(PROCESS, "limit on stack size", "8192:unlimited", "4096:unlimited"), Surroundings())


def test_without_a_stack_pointer_either_side_may_have_entered_a_handler():
    facts = {"blocked signals": "200"}, {"blocked signals": "0"}, {"handled signals": "200"}
    assert is_expected(change(THREAD, "blocked signal 10", "there", "absent", *facts), Surroundings())
    facts[0][STACK_POINTER] = "0x7000"
    assert not is_expected(change(THREAD, "blocked signal 10", "there", "absent", *facts), Surroundings())
