"""`omview doctor`: what this machine can do for omview, one finding a line, each with a remedy.

Features are tested directly where that is cheap and leaves no trace.  "bad" means that something a user
expects will not work; "warn" that it works less well, or is worth knowing.
"""

from __future__ import annotations

import contextlib
import locale
import os
import platform
import re
import shutil
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from omcore.common import apparmor, remedies
from omcore.common.paths import (
    ASIDE,
    SHARED_MEMORY,
    Paths,
    find_paths,
    is_taken,
    is_tmpfs,
    places_in_use,
    private_fault,
)
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.files.home_mount import prefix_of
from omcore.forwarding import fuse
from omcore.host.criu import check, find_criu
from omcore.host.forking.client import standalone
from omcore.host.linux import cgroups, inherited_filter, kernel, quota
from omcore.host.linux.kernel import rseq
from omcore.host.linux.user_name import user_name
from omcore.host.private_criu import MINIMUM, dotted
from omcore.jobs.store import volatile_directory
from omcore.setup.local.criu.fetch import get_criu, get_passt, way_to_criu
from omcore.setup.local.doctor_filter import filter_lines
from omcore.setup.local.doctor_network import network_lines, wants_passt
from omcore.setup.local.doctor_ports import port_lines
from omcore.setup.local.doctor_security import memory_lines, read_or_empty
from omcore.setup.local.doctor_site import account_lines, sharing_lines, site_lines
from omcore.setup.local.doctor_trial import why_no_move
from omcore.setup.local.doctor_versions import release_lines, update_criu, version_lines
from omcore.setup.local.node_map import map_lines
from omcore.types import DoctorLine

PROC = Path("/proc")
TRY_SECONDS = 120.0
ROOM_BYTES = 512 * 1024 * 1024  # below this a move of an ordinary program may not fit
SMALLEST = (60, 16)  # columns and rows of the app's full screens
MAY_WORK = "programs that do not use it can still move"
KERNEL = (5, 10)  # the oldest that is tested; CAP_CHECKPOINT_RESTORE came with 5.9
PROGRAMS = {"ip": "iproute2", "nft": "nftables", "unshare": "util-linux", "nsenter": "util-linux"}

Say = Callable[[str], None]
Lines = Iterator[DoctorLine]


def examine(paths: Paths | None = None) -> tuple[DoctorLine, ...]:
    """Return all findings about this machine and user; changes nothing, and takes a second or two."""
    places = paths if paths is not None else find_paths()
    in_use = paths or places_in_use()
    return tuple(
        line
        for lines in (
            criu_lines(in_use),
            filter_lines(in_use),
            pod_lines(),
            kernel_lines(),
            cgroup_lines(),
            image_lines(in_use, own=in_use == places),
            ptrace_lines(),
            fuse_lines(),
            program_lines(),
            place_lines(places, in_use),
            aside_lines(in_use),
            site_lines(in_use),
            sharing_lines(in_use),
            account_lines(),
            port_lines(in_use),
            map_lines(in_use),
            network_lines(in_use),
            logout_lines(places),
            terminal_lines(),
        )
        for line in lines
    )


def mend(say: Say, paths: Paths | None = None) -> None:
    """Repair what needs neither root nor a decision: get CRIU and passt, close directories that others can read.

    Continues after a failure, and reports each in a line.
    """
    places = paths if paths is not None else find_paths()
    shared = paths is None and places_in_use() != places  # root's runtime directory may be that of all users
    for path in (places.state,) if shared else (places.state, places.runtime):
        if path.is_dir() and not path.is_symlink() and path.stat().st_uid == os.geteuid():
            os.chmod(path, 0o700)
    if copy := apparmor.renew_copy():
        say(f"copied Python to {copy} again, for its AppArmor profile")
    in_use = places_in_use() if shared and os.geteuid() == 0 else places
    try:
        if _wants_criu():
            get_criu(places.criu, say)
        if wants_passt(in_use):
            get_passt(in_use.criu, say)
        update_criu(in_use, say)
    except OmError as error:
        say(f"{error.text}; {error.hint}")


def _wants_criu() -> bool:
    """Test if omview should install its own CRIU.  `--files home` cannot use the system's, however new."""
    criu = find_criu()
    return criu is None or criu.version < MINIMUM or not (prefix_of(criu) or os.environ.get("OMVIEW_CRIU"))


def criu_lines(in_use: Paths | None = None) -> Lines:
    """Check that there is a CRIU, that it is new enough, and that it can save and restore a program."""
    criu = find_criu(private=in_use.criu if in_use else None) or find_criu()
    if criu is None:
        named = os.environ.get("OMVIEW_CRIU")
        text = f"OMVIEW_CRIU={named} does not run" if named else "not found: jobs run here, but none can move"
        yield _bad("CRIU", text, "unset OMVIEW_CRIU" if named else way_to_criu())
        return
    version = dotted(criu.version)
    if criu.version < MINIMUM:
        yield _bad("CRIU", f"{version} is too old to move programs", way_to_criu())
        return
    yield _ok("CRIU", f"{version} in {criu.command[-1]}")
    yield from version_lines(criu, in_use or find_paths())
    if inherited_filter.is_present():  # `filter_lines` says why the trial would fail
        return
    if why := why_no_move(criu):
        fix = "fix the other bad lines first; otherwise report this output"
        yield _bad("CRIU check", f"a program could not be saved and restored: {clean(why, 200)}", fix)
        return
    yield _ok("CRIU check", "a program was saved and restored in a pod")
    for problem in check(criu):
        yield _warn("CRIU check", problem[:200], MAY_WORK)


def fuse_lines() -> Lines:
    """Check that /dev/fuse is usable, which guests need for their home's files, and the workers of a process pool."""
    if fuse.may_mount():
        yield _ok("/dev/fuse", "guests can use their home's files here, and workers of a pool can come and leave")
    else:
        text = "missing or closed: by default this node takes no job of another, and balancing spreads none of its own"
        yield _warn("/dev/fuse", text, "as root: modprobe fuse; chmod 666 /dev/fuse")


def pod_lines(proc: Path = PROC) -> Lines:
    """Check that a pod can be made without root: namespaces for users, processes and mounts, and a /proc of its own."""
    done = _try([*standalone("users.namespace_trial")])
    if done is not None and done.returncode == 0:
        yield _ok("rootless pods", "user, pid and mount namespaces can be made")
        return
    if (found := remedies.user_namespaces(proc)) is not None:
        fix = "omview doctor --fix" if apparmor.has_lost_copy() else found[1]
        yield _bad("rootless pods", f"{found[0]} forbids user namespaces", fix)
        return
    where = " (in a container? it must allow them)" if os.path.exists("/.dockerenv") else ""
    yield _bad("rootless pods", f"{_complaint(done)}{where}", "omview works as root here; jobs of others do not")


def kernel_lines(proc: Path = PROC) -> Lines:
    """Check the features of the kernel."""
    release = platform.release()
    if kernel.VERSION < KERNEL:
        yield _bad("kernel", f"{release} is older than {dotted(KERNEL)}", "boot a newer kernel")
    elif not rseq.can_be_saved():
        text = f"{release} cannot save programs that use rseq; omview switches it off in glibc, and others do not move"
        yield _warn("kernel", text, f"boot Linux {dotted(rseq.READABLE_FROM)} or newer")
    else:
        yield _ok("kernel", release)
    absent = [
        name
        for name, there in (
            ("pidfd", _has_pidfd()),
            ("time namespaces", (proc / "self/ns/time").exists()),
            ("userfaultfd", _has_userfaultfd(proc)),
        )
        if not there
    ]
    if absent:
        yield _warn("kernel features", f"missing: {', '.join(absent)}", "some programs will not move")
    if not (proc / "pressure/cpu").exists():
        yield _warn("kernel features", "no pressure metrics (PSI): wait is not shown", "boot with psi=1")


def cgroup_lines(proc: Path = PROC, mount: Path = Path("/sys/fs/cgroup"), run: Path = Path("/run")) -> Lines:
    """Check the version of control groups, and whether this user may create some."""
    unified = (mount / "cgroup.controllers").exists()
    hybrid = (mount / "unified/cgroup.controllers").exists()
    kind = "v2" if unified else "v1 and v2" if hybrid else "v1" if mount.is_dir() else "none"
    own = cgroups.parse_memberships(read_or_empty(proc / "self/cgroup").strip()).get("", "/")
    home = (mount if unified else mount / "unified") / own.lstrip("/")
    if os.access(home, os.W_OK) and home.is_dir():
        yield _ok("cgroup", f"{kind}, delegated to you")
    else:
        ours = unified and (run / "systemd/system").is_dir()  # systemd gives each user a part of v2, and of v1 nothing
        fix = "systemd-run --user --scope bash, and the lab from there" if ours else "make the lab as root"
        yield _warn("cgroup", f"{kind}, not delegated to you: no CPU limits for lab hosts", fix)


def image_lines(paths: Paths, own: bool = True) -> Lines:
    """Check that there is a place in memory for images of moving programs, and room in it."""
    place = paths.images if paths.images.exists() and not is_taken(paths.images) else paths.images.parent
    if not is_tmpfs(place):
        yield _bad("images", f"{place} is not in memory: nothing can be moved", "mount a tmpfs on /dev/shm")
        return
    fault, fix = private_fault(place, os.lstat(place)) if own and place == paths.images else ("", "")
    if fault:
        yield _bad("images", f"{place} {fault}", fix)
        return
    mount = _mount_of(place)
    room = quota.free_bytes(mount)
    text, fix = f"{mount}, {room / (1 << 30):.1f} GiB free", f"mount -o remount,size=50% {mount}"
    if room == quota.left_bytes(mount):
        text, fix = f"{text} in your quota", f"delete files of yours in {mount}, or have root raise the quota"
    if room < ROOM_BYTES:
        yield _warn("images", f"{text}: large programs will not fit", fix)
    else:
        yield _ok("images", text)
    yield from (line for line in memory_lines() if line.subject == "swap" and line.level != "ok")


def ptrace_lines(proc: Path = PROC) -> Lines:
    """Check that Yama lets CRIU trace programs of the same user."""
    scope = read_or_empty(proc / "sys/kernel/yama/ptrace_scope").strip() or "0"
    if scope == "3":
        fix = "as root: remove kernel.yama.ptrace_scope=3 from /etc/sysctl.conf and /etc/sysctl.d, and reboot"
        yield _bad("ptrace", "switched off until the next boot: nothing can be moved", fix)
    else:  # scope 2 asks for a capability in the program's own user namespace, which CRIU has in a pod
        limits = {"1": "; to adopt running programs, see: omview shell", "2": "; users cannot adopt running programs"}
        yield _ok("ptrace", f"allowed (scope {scope}){limits.get(scope, '')}")


def program_lines() -> Lines:
    """Check that the programs exist which the lab calls."""
    packages = sorted({PROGRAMS[name] for name in PROGRAMS if _which(name) is None})
    if packages:
        yield _warn("lab", f"programs are missing for it: {', '.join(packages)}", remedies.install(*packages))
    else:
        yield _ok("lab", "its programs are here")


def place_lines(paths: Paths, in_use: Paths | None = None) -> Lines:
    """Check that directories and keys are private, and that an engine answers."""
    service = in_use if in_use not in (None, paths) else None
    for path in (paths.state,) if service else (paths.state, paths.runtime):
        try:
            what = os.lstat(path)
        except OSError:
            continue  # made at the first start
        fault, fix = private_fault(path, what)
        if fault:
            yield _bad("files", f"{path} {fault}", fix)
        elif stat.S_IMODE(what.st_mode) & 0o077:
            yield _warn("files", f"{path} can be read by others", "omview doctor --fix")
    for key in sorted(paths.state.glob("*.key")):
        if stat.S_IMODE(os.lstat(key).st_mode) & 0o077:
            yield _bad("files", f"{key} can be read by others", f"chmod 600 {key}")
    if service is not None:
        yield _ok("engine", f"the one for all users; its socket is {service.socket}")
    elif paths.socket.exists():
        yield _ok("engine", f"its socket is {paths.socket}")
    else:
        yield _ok("engine", "none runs; omview starts one automatically")
    yield from release_lines(service or paths)
    if service is not None:  # hints send the user here for it
        yield _ok("engine log", f"{service.engine_log}, which only root may read")
    elif paths.engine_log.exists():
        yield _ok("engine log", str(paths.engine_log))


def aside_lines(paths: Paths) -> Lines:
    """Report how much data, visible to this user, job restarts have cut from files and kept; nothing deletes it."""
    shared = paths.data / ASIDE
    for top in (paths.state / ASIDE, shared / str(os.geteuid()) if os.geteuid() else shared):
        size = 0
        for directory, _, names in os.walk(top):
            with contextlib.suppress(OSError):
                size += sum(os.lstat(f"{directory}/{name}").st_size for name in names)
        if size:
            yield _ok("set aside", f"restarts have kept {-(-size // 2**20)} MiB in {top}; delete what you do not need")


def logout_lines(paths: Paths, run: Path = Path("/run"), lingers: Path = Path("/var/lib/systemd/linger")) -> Lines:
    """Check whether systemd deletes the records of jobs at logout, without which they cannot be reached."""
    deleted = paths.runtime.is_relative_to(run / "user") or volatile_directory(paths).is_relative_to(SHARED_MEMORY)
    if os.geteuid() == 0 or not (run / "systemd/system").is_dir() or not deleted:
        return
    user = user_name(os.geteuid())
    if (lingers / user).exists():
        yield _ok("logout", "jobs and engine outlive your login")
    else:
        fix = f"loginctl enable-linger {user}"
        yield _warn("logout", "systemd removes what the engine needs to find its jobs when you log out", fix)


def terminal_lines() -> Lines:
    """Check that the app can draw on this terminal; no finding where there is none."""
    if not sys.stdout.isatty():
        return
    size = shutil.get_terminal_size()
    kind = os.environ.get("TERM", "")
    if kind in ("", "dumb", "unknown"):
        yield _bad("terminal", f"TERM={kind or '(unset)'} cannot draw", "export TERM=xterm-256color")
        return
    colours = "16 million colours" if os.environ.get("COLORTERM") in ("truecolor", "24bit") else "few colours"
    text = f"{kind}, {size.columns}x{size.lines}, {'no colours (NO_COLOR)' if os.environ.get('NO_COLOR') else colours}"
    if size.columns < SMALLEST[0] or size.lines < SMALLEST[1]:
        yield _warn("terminal", text, f"at least {SMALLEST[0]}x{SMALLEST[1]} shows the full screens")
    else:
        yield _ok("terminal", text)
    if locale.getencoding().upper().replace("-", "") != "UTF8":
        yield _warn("terminal", "the locale is not UTF-8: ASCII characters are used", "export LANG=C.UTF-8")


def _ok(subject: str, text: str) -> DoctorLine:
    return DoctorLine("ok", subject, text)


def _warn(subject: str, text: str, fix: str) -> DoctorLine:
    return DoctorLine("warn", subject, text, fix)


def _bad(subject: str, text: str, fix: str) -> DoctorLine:
    return DoctorLine("bad", subject, text, fix)


def _try(command: list[str]) -> subprocess.CompletedProcess[str] | None:
    """Run a program whose failure must not matter; None if it could not start, or hung."""
    try:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=TRY_SECONDS,
            check=False,
        )
    except OSError, subprocess.TimeoutExpired:
        return None


def _complaint(done: subprocess.CompletedProcess[str] | None) -> str:
    if done is None:
        return "could not be tried"
    lines = [line.strip() for line in (done.stderr + done.stdout).splitlines() if line.strip()]
    errors = [line for line in lines if "Error" in line or "rror:" in line] or lines or ["it failed without a message"]
    return re.sub(r"^\(?\d+\.\d+\)?\s*|^(Error|Warn)\s*\([^)]*\):\s*", "", errors[-1])[:160]


def _which(name: str) -> str | None:
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin:/usr/bin:/bin")


def _has_pidfd() -> bool:
    try:
        os.close(os.pidfd_open(os.getpid()))
    except OSError:
        return False
    return True


def _has_userfaultfd(proc: Path) -> bool:
    return (proc / "sys/vm/unprivileged_userfaultfd").exists() or Path("/dev/userfaultfd").exists()


def _mount_of(path: Path) -> str:
    while not os.path.ismount(path) and path != path.parent:
        path = path.parent
    return str(path)
