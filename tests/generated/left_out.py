"""What cases leave out, because a job is known to differ from a plain run there.  There is no other such place."""

import os
import select
from collections import defaultdict

from tests.generated.program.table import OPERATIONS, Makes
from tests.generated.steps import child_of, is_operation, process_of, traits, within

_TAKE_NAMES = ("remove", "unlink", "rename", "put", "directory", "symlink")
_SETTINGS = {"sharing": ("OMVIEW_SHARE_MEMORY", "1")}
_OF_WORKERS = (
    ("capacity", "EBADF"),
    ("pipe_size", "EBADF"),
    ("map_file", "ENODEV"),
    ("locks", []),
    ("seal_file", "EINVAL"),
)
_OF_HOMES_FILES = (("seal_file", "EPERM", "EINVAL"), ("rename", "EACCES", "ENOENT"))


def comparable(steps):
    """The steps without those that the rules below leave out."""
    kept = _without_what_a_restart_cannot_repeat(_without_unseen_state_of_timers(steps))
    kept = _with_one_connection_over_a_restart(kept)
    for rule in (_faults_of_parts_not_fixed_yet, _what_is_different_for_a_part):
        kept = [step for step, left, leaving in _with_parts(kept) if not (leaving and rule(step, left, leaving, kept))]
    return kept


def environment(steps):
    """what-is-carried.md: a job keeps its start times only if it asks, or is known to need them."""
    found = {"OMVIEW_START_TIMES": "1"} if any(step[1:2] == ("same_start",) for step in steps) else {}
    return found | dict(setting for option, setting in _SETTINGS.items() if ("start", option) in steps)


def port_outlived_the_reboot(reason):
    """A lab's power failure leaves the kernel running, so a connection that the job had closed may hold its port."""
    return "of a TCP connection inside it: Address already in use" in reason


def may_be_refused(steps):
    """what-is-carried.md: a job with System V objects has no parts, and an ordinary user's does not move."""
    return any(step[1:] == ("begin_change", "system_v") for step in steps)


def object_came_after_the_check(reason, steps):
    """System V objects come and go in such a case, so one may be there at the freeze that no earlier check saw."""
    return may_be_refused(steps) and ("uses System V" in reason or "has System V" in reason)


def documented(name, expected, got, steps):
    """The row of docs/reference/what-is-carried.md that allows this difference in an operation's answer, or ""."""
    in_tmp = name != "locks" or any(map(_in_tmp, filter(is_operation, steps)))
    if any(step[0] == "part" for step in steps) and (name, got) in _OF_WORKERS and in_tmp:
        return "what is different for a worker, in docs/reference/behaviour/workers.md"
    if (name, got) == ("locks", []) and in_tmp and "LEASE" not in str(expected):
        return "/proc does not list a lock that home keeps, in docs/reference/behaviour/file-rules.md"
    if any(step[0] == "part" for step in steps) and (name, expected) == ("lease", "EINVAL"):
        return "a worker's pipes are regular files, in docs/reference/behaviour/workers.md"
    if ("start", "adopted") in steps and name == "family" and (expected[2], got) == ("first", [*expected[:2], "other"]):
        return "the session of an adopted process, in docs/reference/what-may-differ.md"
    leaves = ("start", "adopted") in steps or any(step[0] == "part" for step in steps)
    if leaves and any(words in str(got) for words in ("a continuation is not reported", "a report while it runs")):
        return "a child that is continued in the last milliseconds before the freeze"
    if (name, expected, got) in _OF_HOMES_FILES and any(map(_in_tmp, filter(is_operation, steps))):
        return "the error of a call on home's files that fails in any case, in docs/design/file-service.md"
    if "ECONNRESET" in str(expected) or (name in ("ready", "events") and _without_reset(expected) == got):
        return "an unread reset of a unix connection"
    if (expected, got) == (["EINTR"], [1]) and any(step[1:2] == ("stop",) for step in steps):
        return "the `EINTR` of `epoll_wait()` and a few other calls after a stop, in a process that moves stopped"
    if (name, expected, got) == ("no_new_privs", False, True) and ("prctl", "no_new_privs") in (
        one[1:3] for one in steps
    ):
        return "in root's jobs, that a thread lacks the `no_new_privs` of its main thread"
    if (expected, got) == ("ECONNREFUSED", "ENOTCONN"):
        return "a unix datagram socket whose peer is closed"
    if ("restart",) in steps and any(step[1:2] == ("tcp_pair",) for step in steps) and _hung_up(name, expected, got):
        return "TCP connections, with `--tcp close`"
    if name in ("content", "load", "store") and got == "EFAULT" and os.getuid() and _grows_private_mapping(steps):
        return "the unmapped part of a closed, deleted file that is mapped only privately"
    no_lease = (name, expected, got) == ("lease", None, "EAGAIN") and _leases_what_it_mapped(steps)
    lock_free = name in ("flock", "lock_range") and (expected, got) == ("EAGAIN", None)
    if no_lease or (lock_free and _closes_what_it_locked_and_mapped(steps, name)):
        return "through which descriptor a file was mapped, which Linux does not show"
    edges = {step[3] for step in steps if step[1:2] == ("watch",) and step[5] == "edge"}
    edges &= {step[2] for step in steps if step[1:2] == ("timerfd",)}
    if name == "events" and isinstance(got, list) and isinstance(expected, list):
        once = [event for event in got if event in expected or str(event[0]) not in edges]
        return "an epoll event that was reported, and whose file is still ready" if once == expected else ""
    return ""


def _leases_what_it_mapped(steps):
    mapped = set()
    for step in filter(is_operation, steps):
        if step[1] == "map_file" or (step[1] == "dup" and mapped & {*step[2:]}):
            mapped.update(step[2:] if step[1] == "dup" else step[6:7])
        elif step[1] == "lease" and step[2] in mapped and step[3] == "write":
            return True
    return False


def _closes_what_it_locked_and_mapped(steps, lock):
    """Whether only a mapping may be left to keep a lock of this operation."""
    done = defaultdict(set)  # to the open file of each descriptor
    for _, name, *words in filter(is_operation, steps):
        made = [word for word, kind in zip(words, OPERATIONS[name].arguments, strict=True) if isinstance(kind, Makes)]
        for fd in words[:1] if name == "close" else () if name.startswith("map_") else made:
            if done.pop(fd, None) == {"map_file", lock}:
                return True
        if name == "dup":
            done[words[1]] = done[words[0]]
        elif name == "map_file" or (name == lock and not {"process", "unlock"} & {*words}):
            done[words[4 if name == "map_file" else 0]].add(name)
    return False


def _grows_private_mapping(steps):
    private = any(step[1:2] == ("map_file",) and step[4] == "private" for step in steps)
    return private and any(step[1:2] == ("remap",) and step[4] != "1" for step in steps)


def _hung_up(name, expected, got):
    """Whether a connection whose other end had been closed is now closed at both."""
    if name == "ready":
        return isinstance(expected, int) and expected & select.POLLRDHUP and got == expected | select.POLLHUP
    return name == "write" and isinstance(expected, int) and got == "EPIPE"


def _without_reset(events):
    if isinstance(events, list):
        return [[fd, _without_reset(mask)] for fd, mask in events]
    return events & ~select.POLLERR if isinstance(events, int) and events & select.POLLHUP else events


def _without_unseen_state_of_timers(steps):
    """what-is-carried.md: the pending signal of a deleted POSIX timer, and the ignored one of a periodic timer."""
    expired = [step for step in steps if step[1:2] == ("timer",) and step[4] == "0"]
    unseen = {(step[0], "timer_delete", step[2]) for step in expired}
    unseen |= {(step[0], "handle", step[6], how) for step in expired if step[5] != "0" for how in ("ignore", "default")}
    return [step for step in steps if step not in unseen]


def _with_one_connection_over_a_restart(steps):
    """checkpoints.md: if one TCP connection has no other end in the job, a restart resets all of them."""
    last = max((at for at, step in enumerate(steps) if step == ("restart",)), default=0)
    further = [at for at, step in enumerate(steps[:last]) if step[1:2] == ("tcp_pair",)][1:]
    return [step for at, step in enumerate(steps) if at not in further]


def _faults_of_parts_not_fixed_yet(step, left, leaving, steps):
    """Faults of children that have left their job.  Take a rule out when its fault is fixed."""
    if step[1] in (
        "kill",
        "stop",
    ):  # a stop reaches all processes below a part; so does any signal if it left childless
        target = child_of(process_of(step), step[2])
        forks = [at for at, one in enumerate(steps) if one[1:2] == ("fork",) and one[0] == target]
        if target not in left or not forks:
            return False
        return step[1] == "stop" or step[3] == "CONT" or forks[0] > [one[:2] for one in steps].index(("part", target))
    if _in_live_tmp(step, steps):
        return False
    if step[1] == "named_pipe":  # part and job each get a pipe of their own
        users = (process_of(one) for one in filter(is_operation, steps) if step[2] in one[2:])
        return _in_tmp(step) or len({tuple(within(user, part) for part in leaving) for user in users}) > 1
    # Both can lock one file in /tmp, and a file that the job has open does not follow a part's rename.
    return "holds" in traits(step) and _in_tmp(step) and not within(process_of(step), leaving[0])


def _what_is_different_for_a_part(step, left, leaving, steps):
    """The section of that name in docs/reference/behaviour/."""
    if ("start", "sharing") in steps and step[1:2] + step[4:] == ("advise", "remove"):
        # That gathers the workers, and waits for one that has since locked the memory or made it code.
        return any(one[1:2] == ("lock_page",) or one[-1] == "rx" for one in steps)
    if "trapped" in traits(step):  # only with a live /tmp, and without shared memory
        return bool(left) and (("start", "live") not in steps or ("start", "sharing") in steps)
    if "family" in traits(step):  # it has a process group of its own, and cannot set the terminal's mode
        return bool(left)
    if step[1] == "stop" and step[3] != "STOP":  # its parent cannot give it a process group
        return child_of(process_of(step), step[2]) in left
    if step[1] == "open_input" or (step[1] in ("create", "open") and step[4] in ("r", "append")):
        heirs = {child_of(process_of(one), one[2]) for one in steps if one[1:2] + one[3:] == ("fork", "inheriting")}
        if any(part in heirs and not within(process_of(step), part) for part in leaving):
            return True  # it gets a position of its own in an inherited file that is read or appended to
    if _in_live_tmp(step, steps):
        return False
    if step[1] in _TAKE_NAMES and any(_held_on_both_sides(path, part, steps) for path in step[2:4] for part in left):
        return True  # the one that moves next gets a copy of the deleted file
    if _in_tmp(step) and left:  # part and job do not see each other's changes in /tmp
        return len(left) > 1 or not within(process_of(step), left[0]) or not within(left[0], leaving[0])
    return False


def _held_on_both_sides(path, part, steps):
    opening = (one for one in filter(is_operation, steps) if one[1] in ("create", "open", "open_input"))
    sides = {within(process_of(one), part) for one in opening if f"{one[3]}/".startswith(f"{path}/")}
    return len(sides) == 2


def _without_what_a_restart_cannot_repeat(steps):
    """checkpoints.md: closed files do not go back, also in home's /tmp; a job with checkpoints has no parts."""
    kept, since = [], None
    for step in steps:
        if step[0] == "restart" and since is None:
            continue
        if step[0] == "restart":
            in_tmp = any(map(_in_tmp, filter(is_operation, kept)))
            kept[since:] = [one for one in kept[since:] if not _stays_on_disk(one, in_tmp)]
        elif step[0] == "checkpoint":
            since = len(kept)
        kept.append(step)
    return [step for step in kept if since is None or step[0] != "part"]


def _stays_on_disk(step, in_tmp):
    """`in_tmp`: the job has files in /tmp, which any move may bring to its home."""
    return "disk" in traits(step) if is_operation(step) else in_tmp and step[0] in ("move", "rollback")


def _in_tmp(step):
    return step[1] != "nameless" and any(word.partition("/")[0] == "tmp" for word in step[2:])


def _in_live_tmp(step, steps):
    return ("start", "live") in steps and _in_tmp(step)


def _with_parts(steps):
    """Each step, the processes that have left by then and still live, and for an operation all that ever leave."""
    leaving, left = [step[1] for step in steps if step[0] == "part"], []
    for step in steps:
        yield step, left, leaving if is_operation(step) else []
        if step[0] == "part" and step[1] not in left:
            left = [*left, step[1]]
        elif step[:2] == ("/", "end"):  # the first process is never stopped, so this always works
            left = [one for one in left if not within(one, f"/{step[2]}")]
