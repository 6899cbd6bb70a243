"""A part of `make fuzz`: series of requests against the file server's operations, in a root directory of their own.

A request may fail, but it must not show or change a hidden file, and its answer must fit into a message.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import tempfile
import threading
import typing
from pathlib import Path
from typing import Any

import msgspec
from msgspec import inspect

from omcore.files.service.server.watch_budget import WatchBudget

SECRET = b"a hidden content"
HIDDEN = ("/top/keys", "/top/netrc", "/top/later")
NAMES = b"top keys key netrc later link file dir new . .. keys/key ../top user.a \0".split() + [b"x" * 300]
NUMBERS = (0, 1, 2, 3, 4, 0o102, 0o1002, 0o40700, 0o100600, 0o120777, 0o140600, 4096, (1 << 31) - 1, (1 << 63) - 1)


def confine() -> None:
    """Leave this process nothing of the machine but /proc, which the server hides."""
    from omcore.host.linux import syscalls

    uid, gid = os.getuid(), os.getgid()
    syscalls.unshare(syscalls.CLONE_NEWUSER | syscalls.CLONE_NEWNS)
    for name, text in (("setgroups", "deny"), ("uid_map", f"0 {uid} 1"), ("gid_map", f"0 {gid} 1")):
        Path("/proc/self", name).write_text(text)
    syscalls.mount("fuzz", root := tempfile.gettempdir(), "tmpfs", 0, "size=8m")
    os.mkdir(f"{root}/proc")
    syscalls.mount("/proc", f"{root}/proc", flags=syscalls.MS_BIND | syscalls.MS_REC)
    os.chroot(root)
    os.chdir("/")


def furnish() -> None:
    """Undo what the last series has done."""
    for name in set(os.listdir("/")) - {"proc", "top"}:
        _remove(f"/{name}")
    for name in set(os.listdir("/top")) - {"keys", "netrc"}:
        _remove(f"/top/{name}")
    os.mkdir("/top/dir")
    os.symlink("keys/key", "/top/link")
    Path("/top/file").write_text("open")


def _remove(path: str) -> None:
    (shutil.rmtree if os.path.isdir(path) and not os.path.islink(path) else os.unlink)(path)


def hidden_state() -> object:
    """Return all that a change of the hidden places would change."""
    times = [os.lstat(path).st_ctime_ns for path in (*HIDDEN[:2], "/top/keys/key")]
    return times, os.path.lexists(HIDDEN[2])


def value(kind: inspect.Type, pick: Any, places: list[Any]) -> Any:
    """Return something of a field's type.  Places are mostly true, or no request would get far."""
    match kind:
        case inspect.StructType():
            one, two = pick(places), pick(places)
            return pick([one, one, one, kind.cls(one.key, two.key, (*two.path, pick(NAMES)))])
        case inspect.UnionType():
            return value(pick(list(kind.types)), pick, places)
        case inspect.TupleType():
            return tuple(value(item, pick, places) for item in kind.item_types)
        case inspect.VarTupleType():
            return tuple(value(kind.item_type, pick, places) for _ in range(pick([0, 1, 2])))
        case inspect.IntType():
            return pick([number for number in NUMBERS if (kind.ge or 0) <= number <= (kind.le or number)])
        case inspect.BytesType():
            return pick(NAMES)
        case inspect.BoolType():
            return pick([False, True])
        case inspect.StrType():
            return pick(["", "grant"])
    return None


def fuzz(seconds: int) -> None:
    """Inside the environment of `fuzz.py`: does not return."""
    import signal  # noqa: F401 (atheris wants it when no module is in reach any more)

    import atheris
    import atheris.core_with_libfuzzer

    with atheris.instrument_imports(include=["omcore.files.service"]):
        from omcore.files.service import wire
        from omcore.files.service.server import hidden, loans, locks, operations, tree
        from omcore.files.service.server.peer import Peer

    calls: list[Any] = [inspect.type_info(one) for one in typing.get_args(typing.get_type_hints(wire.Request)["call"])]
    decode = msgspec.msgpack.Decoder(wire.Request).decode
    confine()
    os.makedirs(HIDDEN[0])
    for path in ("/top/keys/key", HIDDEN[1]):
        Path(path).write_bytes(SECRET)
    files = tree.LaneHandles(hidden.Hidden(HIDDEN), hidden.MountTable(), 60.0)
    budget = WatchBudget()
    budget.watches = threading.Semaphore(8)
    lent, peer, before = loans.Loans(files, budget), Peer(b"", b""), hidden_state()
    server, top = (
        operations.Operations(files, lent, locks.Locks(locks.Escrow())),
        wire.Place(files.root().key, None, ()),
    )
    peer.end()  # so that it keeps no recalls

    def serve(request: wire.Request, places: list[wire.Place]) -> None:
        with contextlib.suppress(OSError, ValueError, OverflowError):
            lent.drain()
            sent = wire.frame(answer := server.perform(peer, request, "job"))
            assert SECRET[4:] not in sent, request
            assert len(sent) <= wire.MOST_FRAME, request
            if (place := getattr(request.call, "place", None)) and place.path is not None:
                found = ((entry.facts.key, entry.name) for entry in answer.entries if entry.facts and entry.name)
                places += [wire.Place(key, place.key, (*place.path, name)) for key, name in found]

    def one(data: bytes) -> None:
        furnish()
        source, places = atheris.FuzzedDataProvider(data), [top]
        serve(wire.Request(0, 0, "", wire.Look(top, b"top")), places)
        serve(wire.Request(0, 0, "", wire.List(places[1])), places)
        with contextlib.suppress(msgspec.DecodeError, ValueError):
            serve(decode(data), places)
        while source.remaining_bytes():
            kind = source.PickValueInList(calls)
            call = kind.cls(*(value(field.type, source.PickValueInList, places) for field in kind.fields))
            with contextlib.suppress(msgspec.DecodeError):
                serve(decode(wire.frame(wire.Request(0, 0, "grant", call))[4:]), places)
        for _, handle in list(server.opened):
            server.close(peer, handle)
        lent.end_all(peer)
        files.trim(0)
        assert hidden_state() == before, "a hidden file has changed"
        assert not lent.borrowers, "something is still lent"
        assert not files.files, "something is still open"

    atheris.Setup([sys.argv[0], f"-max_total_time={seconds}", "-max_len=200", "-print_final_stats=1"], one)
    atheris.Fuzz()
