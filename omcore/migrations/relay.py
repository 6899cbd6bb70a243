"""relay.img, in checkpoints (from 9fb4ecb on), and in saved files and suspended jobs (from e597673c on).

9fb4ecb wrote versions 1 to 3, e597673c up to 7, and 1b011be7 and 0.2.0 up to 8.  Each wrote the lowest version that
could hold the job, so the entries tell an image's age, and its version does not.
"""

from __future__ import annotations

from typing import Any

_LISTS = (
    "busy_ports", "connections", "datagrams", "epolls", "exit_words", "leases", "libraries", "limits", "listings",
    "loopback", "masks", "owed", "peers", "queues", "readers", "reuse", "rings", "socket_options", "terminals",
    "timers", "trapless", "unread_pipes", "unreadable", "vdso", "waits", "writers",
)  # fmt: skip
_TABLES = ("attributes", "file_locks", "memory", "settings", "socket_names", "socket_times")
_REPORTS = ("stopped", "continued", "heard", "unread", "pending")


def upgrade(old: dict[str, Any]) -> dict[str, Any]:
    """Return the entries in today's form; raises ValueError.  A kind of state that a release did not carry is empty."""
    state: dict[str, Any] = {
        **{name: [] for name in _LISTS},
        **{name: {} for name in _TABLES},
        "system_v": [[], []],
        "starts": None,
        "processor": "",  # 9fb4ecb did not record it
        "robust_lists": None,  # nor these, so they must be looked for in the copy
        "widest": None,  # recorded from 1b011be7 on; the images of all processes must be searched
        "has_fingerprint": True,  # see `of_checkpoint`
        **old,
    }
    try:
        state["reports"] = {name: [] for name in _REPORTS} | state.get("reports", {})
        state = _of_trapped_clocks(state) | state
        state["loopback"] = [_with_shutdowns(pair) for pair in state["loopback"]]
        state["waits"] = _with_sleeps(state["waits"], dict(state.pop("sleeps", [])))
        if state.get("alarms"):
            state["alarms"] = {"dated": []} | state["alarms"]
    except (TypeError, ValueError) as error:
        raise ValueError("relay.img has a damaged entry") from error
    return state


def of_checkpoint(old: dict[str, Any]) -> dict[str, Any]:
    """Say in a stored checkpoint of 9fb4ecb, which took no fingerprints, that its copy cannot be compared.

    `upgrade` must not do this: the images of a move pass through it too, and no move may skip the comparison.
    """
    is_of_9fb4ecb = "outsider" not in old
    return old | {"has_fingerprint": False} if is_of_9fb4ecb else old


def _of_trapped_clocks(state: dict[str, Any]) -> dict[str, Any]:
    """Up to 0.2.0 only a worker had CPU times, by thread, and perhaps a clock_gettime() of omview's in its memory."""
    trapped = dict(dict(state.get("worker", {})).get("trapped") or {})
    owners = {int(thread): int(pid) for pid, thread in (str(name).split("/") for name in state.get("papers", ()))}
    rows = []
    for thread, *times in trapped.get("times", ()):
        pid = owners.get(thread, thread)
        keys = [8 * thread + 1, 0, 2] if thread == pid else [8 * thread + 1]  # the thread, its process, the children
        for key, user, system in zip(keys, times[::2], times[1::2], strict=False):
            rows.append([pid, key, user, system, user + system, 0, user, system])
    return {"cpu_times": rows, "clock_functions": [[address] for address in trapped.get("clocks", ())]}


def _with_shutdowns(pair: list[Any]) -> list[Any]:
    """Up to 0.2.0, a connection had no row of shutdowns if neither of its ends was shut down."""
    return [*pair, [0, 0]] if len(pair) == 2 else pair


def _with_sleeps(waits: list[list[int]], deadlines: dict[int, int]) -> list[list[int]]:
    """1b011be7 and 0.2.0 kept the deadlines of some sleeps in an entry of their own."""
    return [[thread, deadlines.get(thread, ends), *call] for thread, ends, *call in waits]
