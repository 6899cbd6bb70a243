"""`omview doctor --security`, second part: pods of jobs, privileges of the engine, and versions of libraries.

The kernel is asked about running processes.  Versions are compared with a dated list; nothing is downloaded.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from omcore.common.paths import Paths
from omcore.common.text import clean
from omcore.host.criu import Criu
from omcore.host.linux import procfs
from omcore.host.private_criu import MINIMUM
from omcore.types import DoctorLine

PROC = Path("/proc")
AS_OF = "2026-11"
OLDEST_CRYPTOGRAPHY = (47,)
MASK = "omview-mask"
HIDDEN = "omview-run"
SHOWN = 3
CAPABILITIES = {6: "setgid", 7: "setuid", 19: "sys_ptrace", 40: "checkpoint_restore"}
"""The capabilities that a system engine may have: to act as its users, and to inspect and adopt their programs."""
HOSTILE = "\x1b]52;c;eA==\x07\x9b2J\u202e\u200b\n\ud800"

Lines = Iterable[DoctorLine]


def pod_lines(
    jobs: Iterable[tuple[str, int]], places: Paths, uid: int | None = None, proc: Path = PROC, per_job: bool = False
) -> Lines:
    """Check that each job that runs here is confined as it should be.

    `jobs` holds names and PIDs; `per_job` says that each job has its owner's rights.
    """
    uid = os.geteuid() if uid is None else uid
    looked, wrong = 0, []
    for name, pid in jobs:
        try:
            uid = os.stat(proc / str(pid)).st_uid if per_job else uid
            faults = _faults(proc / str(pid), places, uid, proc)
        except OSError, KeyError, IndexError:
            continue  # it ended, or it is not ours to look at
        looked += 1
        if faults:
            wrong.append(f"{clean(name, 64)}: {', '.join(faults)}")
    for text in wrong[:SHOWN]:
        yield DoctorLine("bad", "pods", text, "move it away or end it, and report this; new jobs: omview run")
    if not looked:
        yield DoctorLine("ok", "pods", "no job runs here now; ask again when one does")
    elif not wrong:
        own = "a user namespace, no_new_privs, no capability"
        if per_job:
            own += ", unless they are root's"
        elif uid == 0:
            own = "no user namespace, as they are root's"
        yield DoctorLine("ok", "pods", f"{looked} checked: {own}; keys, sockets and images hidden")


def _faults(process: Path, places: Paths, uid: int, proc: Path) -> list[str]:
    faults = []
    if uid:
        status = _status(process)
        if os.readlink(process / "ns/user") == os.readlink(proc / "self/ns/user"):
            faults.append("no user namespace of its own")
        if status["NoNewPrivs"] != "1":
            faults.append("no_new_privs is not set")
        if int(status["CapEff"], 16) or int(status["CapBnd"], 16):
            faults.append("it has capabilities")
    mounts = procfs.parse_mounts((process / "mountinfo").read_bytes())
    hidden = [Path(mount.point) for mount in mounts if mount.source in (MASK, HIDDEN)]
    for place in (places.state, places.runtime, places.images):
        if place.is_dir() and not any(place.resolve().is_relative_to(path) for path in hidden):
            faults.append(f"it sees {place}")
    return faults


def _status(process: Path) -> dict[str, str]:
    return procfs.parse_table((process / "status").read_bytes())


def capability_lines(kind: str, pid: int, uid: int | None = None, proc: Path = PROC) -> Lines:
    """Check that the engine has the privileges documented for its kind, and no others."""
    uid = os.geteuid() if uid is None else uid
    try:
        have = int(_status(proc / str(pid))["CapEff"], 16)
    except OSError, KeyError, ValueError:
        yield DoctorLine("warn", "privileges", "the engine's cannot be read", "run this as its owner")
        return
    if kind != "system" and uid == 0:
        return  # root's own engine: `engine` has said so
    allowed = sum(1 << number for number in CAPABILITIES) if kind == "system" else 0
    over = [_capability(number) for number in range(64) if (have & ~allowed) >> number & 1]
    if over:
        meant = ", ".join(CAPABILITIES.values()) if kind == "system" else "none"
        text = f"the engine has {', '.join(over[:SHOWN])}{' and more' if len(over) > SHOWN else ''}; expected: {meant}"
        fix = "start it without: omview serve --stop, then omview serve --daemon"
        if kind == "system":
            fix = "only the service takes them away; as root: omview serve --system --stop; omview service install"
        yield DoctorLine("bad", "privileges", text, fix)
    else:
        named = ", ".join(_capability(number) for number in range(64) if have >> number & 1)
        yield DoctorLine("ok", "privileges", named or "none")


def _capability(number: int) -> str:
    return CAPABILITIES.get(number, f"capability {number}")


def part_lines(criu: Criu | None, cryptography: str | None = None) -> Lines:
    """Check the versions of third-party libraries and programs."""
    import importlib.metadata  # with email and zipfile, which every engine would keep in memory

    found = cryptography or importlib.metadata.version("cryptography")
    if _numbers(found) < OLDEST_CRYPTOGRAPHY:
        yield DoctorLine("bad", "cryptography", f"{found}: too old (list of {AS_OF})", "pip install -U cryptography")
    else:
        yield DoctorLine("ok", "cryptography", f"{found} (list of {AS_OF})")
    if criu is None:
        yield DoctorLine("ok", "CRIU", "none here, so no image is restored")
    elif criu.version < MINIMUM:
        text = f"{'.'.join(map(str, criu.version))}: too old (list of {AS_OF})"
        yield DoctorLine("bad", "CRIU", text, "omview doctor --fix")
    else:
        yield DoctorLine("ok", "CRIU", f"{'.'.join(map(str, criu.version))} (list of {AS_OF})")


def _numbers(version: str) -> tuple[int, ...]:
    words = version.split(".")
    return tuple(int(word) for word in words[: next((i for i, w in enumerate(words) if not w.isdigit()), None)])


def text_lines() -> Lines:
    """Check that malicious names and commands are sanitised before they reach the terminal."""
    if clean(HOSTILE, 200).isprintable():
        yield DoctorLine("ok", "foreign text", "control, bidirectional and invisible characters are escaped")
    else:
        yield DoctorLine("bad", "foreign text", "control characters pass", "report this")
