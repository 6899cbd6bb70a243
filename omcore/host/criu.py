"""Finds CRIU, builds its command lines and explains its errors.  Only a pod's PID 1 runs it."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import msgspec

from omcore.common.paths import find_paths
from omcore.common.text import clean
from omcore.errors import IN_A_MOMENT, OTHER_FILES
from omcore.host.private_criu import MINIMUM, dotted, prefix_command, version
from omcore.protocol.frames import IMAGES_FD, JOB_FDS, PAGES_FD, TTY_FD

SAME_VERSION = "Install the same version on both nodes."
SAME_SIZE = "If another program writes it, wait until that has ended. Else have the same file on both nodes."
SAME_FILES = "Have the same files on both nodes: same system, shared home."
COMMON = (
    "--no-default-config",
    "-v2",
    "--manage-cgroups=ignore",
    "--leave-stopped",
    "--file-locks",
    "--link-remap",
    "--ghost-limit=256M",
    # To keep connections we take the job's network link down instead, and both ends of an internal connection are
    # frozen; setting up nftables costs 10 ms a call, and CRIU would leave its rules with the stopped source.
    "--network-lock=skip",
)
TCP = {"": (), "close": ("--tcp-close", "--skip-in-flight"), "keep": ("--tcp-established",), "inner": ("--tcp-close",)}
"""CRIU's options for each TCP mode: no connections allowed, closed, kept, or reopened by the pod."""
TO_PAGE_SERVER = ("--page-server", f"--ps-socket={PAGES_FD}")
TESTED_VERSIONS = ((4, 2),)
"""`transfer/page_server.py` and `capture/kinds/memory/inherited.py` rely on the insides of these versions."""
_SYSTEM_PLACES = ("/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin")


class Criu(msgspec.Struct, frozen=True):
    """An installed CRIU: the command that runs it, and its version, such as (4, 2, 1)."""

    command: tuple[str, ...]
    version: tuple[int, ...]


class Stdio(msgspec.Struct, frozen=True):
    """The details of a dumped job's stdio that CRIU needs for the restore; read from relay.img."""

    tty: tuple[int, ...] = ()
    inodes: tuple[int | str, ...] = (0, 0, 0)  # of the pipes at the source, or paths of files; 0: that one is the pty
    key: str = ""  # the pty's slave: hexadecimal rdev:dev
    at_end: tuple[int, ...] = ()  # pipes that no task has open any more
    tcp: str = ""  # what the dump did with TCP connections, see `TCP`


def find_criu(environ: Mapping[str, str] | None = None, private: Path | None = None) -> Criu | None:
    """Return the first working CRIU of: $OMVIEW_CRIU (a program or `get_criu` directory), the user's, the system's.

    `private` overrides the directory of the user's.  Runs `criu --version` once per candidate (10 ms).
    If $OMVIEW_CRIU is set but does not work, the result is None rather than another CRIU.
    """
    env = os.environ if environ is None else environ
    if named := env.get("OMVIEW_CRIU"):
        return _try(_command(Path(named)))
    for command in _candidates(env, private or find_paths(env).criu):
        if found := _try(command):
            return found
    return None


def stamp(criu: Criu | None, private: Path) -> tuple[int, ...]:
    """Return numbers that change when this CRIU is replaced, or one is installed in `private`."""
    found: list[int] = []
    for program in (f"{private}/root/usr/sbin/criu", *(criu.command[-1:] if criu else ())):
        with contextlib.suppress(OSError):
            what = os.stat(program)
            found += what.st_ino, what.st_ctime_ns
    return tuple(found)


def _candidates(env: Mapping[str, str], private: Path) -> Iterator[tuple[str, ...]]:
    yield prefix_command(private)
    path = os.pathsep.join(("/usr/local/sbin", "/usr/local/bin", env.get("PATH", ""), *_SYSTEM_PLACES))
    if program := shutil.which("criu", path=path):
        yield (program,)


def _command(place: Path) -> tuple[str, ...]:
    """Return the command for the CRIU at a path.  A CRIU from `get_criu` runs through its own dynamic loader."""
    if place.is_dir():
        return prefix_command(place)
    prefix = place.parents[3] if len(place.parents) > 3 and place.parts[-4:-1] == ("root", "usr", "sbin") else None
    return (prefix and prefix_command(prefix)) or (str(place),)


def _try(command: tuple[str, ...]) -> Criu | None:
    found = version(command)
    return Criu(command, found) if found else None


def check(criu: Criu) -> list[str]:
    """Return descriptions of the known problems of this CRIU on this kernel.

    `criu check` needs root; for other users the version and the user namespaces are all that can be asked.
    """
    problems = []
    if criu.version < MINIMUM:
        wanted, have = dotted(MINIMUM), dotted(criu.version)
        problems.append(f"CRIU {have} is too old: {wanted} or newer is needed on current kernels")
    if os.geteuid():
        return problems + _userns_problems()
    with tempfile.TemporaryDirectory() as scratch:
        done = subprocess.run(
            [*criu.command, "check", "--no-default-config"], capture_output=True, text=True, cwd=scratch, check=False
        )
    if done.returncode:
        problems += last_errors(done.stderr + done.stdout)[-3:]
    return problems


def _userns_problems() -> list[str]:
    try:
        limit = int(Path("/proc/sys/user/max_user_namespaces").read_text())
    except OSError, ValueError:
        return ["this kernel has no user namespaces"]
    return [] if limit else ["user namespaces are switched off (user.max_user_namespaces = 0)"]


def probe_argv(criu: Criu, unprivileged: bool) -> list[str]:
    """Return a command that makes CRIU probe this kernel and cache the result, which saves later runs 35 ms."""
    argv = [*criu.command, "check", "--no-default-config", "--feature", "mem_dirty_track"]
    return argv + (["--unprivileged"] if unprivileged else [])


def dump_argv(criu: Criu, root: int, key: str, unprivileged: bool, tcp: str = "") -> list[str]:
    """Return the command that dumps the tree at `root`, a PID in the pod.  `key`, `tcp`: as in `Stdio`."""
    argv = [*criu.command, "dump", *COMMON, "-t", str(root), "-D", f"/proc/self/fd/{IMAGES_FD}", "-o", "dump.log"]
    argv += ["--shell-job", *TCP[tcp]]  # its session leader is the shim, outside the tree
    if key:
        argv += ["--external", f"tty[{key}]"]
    return argv + (["--unprivileged"] if unprivileged else [])


def restore_argv(criu: Criu, stdio: Stdio, unprivileged: bool) -> list[str]:
    """Return the command that restores a job in a fresh pod, stopped and as a child of the pod's PID 1.

    Without --shell-job: the new shim has the old one's session number, 1, so sessions and groups fit as they are
    (with it CRIU would move the root into its own process group).
    """
    argv = [*criu.command, "restore", *COMMON, "-D", f"/proc/self/fd/{IMAGES_FD}", "-o", "restore.log", "-d", "-S"]
    argv += TCP[stdio.tcp]
    for fd, inode in enumerate(stdio.inodes):
        if inode and fd not in stdio.at_end:
            name = inode if isinstance(inode, str) else f"pipe:[{inode}]"
            argv += ["--inherit-fd", f"fd[{JOB_FDS[fd]}]:{name}"]
    if stdio.key:
        argv += ["--inherit-fd", f"fd[{TTY_FD}]:tty[{stdio.key}]"]
    return argv + (["--unprivileged"] if unprivileged else [])


_REPORT = "Report this with the output of `omview doctor`."
_QUOTED, _QUOTED_CHARS = 3, 120
_HARMLESS = ("RLIMIT_NOFILE", "net.c:1253", "Unable to create tun", "Dumping FAILED", "Restoring FAILED")
_FOLLOWS = re.compile(r"^Dump \w+ \(pid: \d+\) failed with|^Unable to (?:open fd|detach)")
_OF_NETWORK = re.compile(r"\b(sk-(inet|tcp|packet|netlink)|soccr|net|tun)\.c:")  # CRIU's source files
_ERROR = re.compile(r"^(?:\(\d+\.\d+\))?\s*(?:pie: )?(?:\d+: )?Error \(([^)]*)\): (.*)$")


def last_errors(log: str) -> list[str]:
    """Return the errors in a CRIU log, oldest first, without timestamps, source locations or harmless ones."""
    found = []
    for line in log.splitlines():
        match = _ERROR.match(line)
        if match and not any(word in line for word in _HARMLESS):
            found.append(match[2].strip())
    return found


def failed_at_network(log: str) -> bool:
    """Return whether a CRIU log has an error about an address, a port or a network device."""
    return any((match := _ERROR.match(line)) and _OF_NETWORK.search(match[1]) for line in log.splitlines())


Explain = Callable[[re.Match[str]], tuple[str, str]]


def _words(text: str, hint: str) -> Explain:
    return lambda match: (text.format(*match.groups()), hint.format(*match.groups()))


class _Transient:
    """Explains an error that another try may not meet."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __call__(self, match: re.Match[str]) -> tuple[str, str]:
        return self._text, IN_A_MOMENT


_BAD_SIZE = r"File (\S+) has bad size (\d+) \(expect (\d+)\)"
_BAD_BUILD = r"File (\S+) has bad build-ID"
_MISSING = r"Can't open (?:file )?(\S+)(?: on restore)?: No such file"
_UNOPENED = r"Can't open file (\S+) on restore(?:: (.+))?|Can't open vma|Can't open cwd"
_MEANINGS: tuple[tuple[str, Explain], ...] = (
    (r"io_uring", _words("the job uses io_uring, which cannot be moved", "Many programs can be told not to use it.")),
    (
        r"External socket is used|half of stream unix connection|ext-unix-sk|Can't dump half",
        _words(
            "the job talks over a unix socket to a program outside (X11, D-Bus, an agent)",
            "Close that connection, or start the job without it.",
        ),
    ),
    (
        r"Connected TCP socket|tcp-established|In-flight connection",
        _Transient("the job has an open TCP connection"),
    ),
    (
        r"Non-empty write queue on an in-flight socket",
        _Transient("the job has sent data into a unix connection that it has not yet accepted"),
    ),
    (  # CRIU has consumed the pending error, which preflight reports as a loss
        r"skqueue: recvmsg fail: error: Connection reset",
        _Transient("a unix connection of the job was reset"),
    ),
    (  # CRIU cannot read a queue whose first segment is acknowledged in part
        r"recv failed \(\d+, want \d+\)",
        _Transient("a TCP connection of the job is in the middle of a segment"),
    ),
    (  # epoll takes a regular file only on FUSE, and Go offers it each one
        r"epoll: Can't add event on \w+: Operation not permitted",
        _Transient("the job watches one of its home's files with epoll, which a local disk does not allow"),
    ),
    (  # only root may make a socket's buffer larger than the machine's limit
        r"Can't restore .*(?:(send)|recv) queue data.*(?:temporarily unavailable|allocate memory)",
        lambda match: (
            "a TCP connection of the job holds more data than a socket may there",
            f"Try again when it has been read, or have root raise net.core.{'w' if match[1] else 'r'}mem_max there.",
        ),
    ),
    (
        r"proper root mount|nested|Can't dump nested|different namespaces|pid namespaces",
        _words("the job made namespaces of its own (a container or sandbox)", "Keep such jobs here."),
    ),
    (
        r"rseq.*lacks|lacks.*rseq",
        _words(
            "the job uses restartable sequences (rseq), which Linux lets CRIU save only from version 5.13 on",
            "Start it with GLIBC_TUNABLES=glibc.pthread.rseq=0, or boot a newer kernel.",
        ),
    ),
    (
        r"Can't set \d+:\d+ \(len \d+\): Protocol not available",
        _words("a socket of the job has an option that the kernel there lacks", "Choose a node with a newer kernel."),
    ),
    (
        r"remote mmap\(\) failed: Resource temporarily unavailable",
        _words("the job locks all of its memory, and may lock no more", "Start it with a higher `ulimit -l`."),
    ),
    (  # one that has stopped after `stop_reports.make_plain`
        r"unsupported stop signal",
        _words("a process of the job is stopped by SIGTTIN or SIGTTOU", "Continue it, and try again."),
    ),
    (
        r"Unseizable|already traced|is being traced|Unable to (?:seize|attach)",
        _words("the job is being traced (a debugger or strace)", "Detach the debugger and try again."),
    ),
    (
        _BAD_SIZE,
        _words("the file /{0} is different there: {1} bytes, not {2}", SAME_SIZE),
    ),
    (
        _BAD_BUILD,
        _words("the program or library /{0} is another build there", SAME_VERSION),
    ),
    (
        r"File (\S+) has bad mode",
        _words("the file /{0} has other permissions there", "Give it the same permissions."),
    ),
    (_MISSING, _words("the file /{0} is missing there", SAME_FILES)),
    (
        r"Can't open file (\S+) on restore: Permission denied",
        _words(
            "the job has /{0} open, but may not open it again there",
            "Give the file the permissions that it had, or try again when the job has closed it.",
        ),
    ),
    (
        _UNOPENED,
        lambda match: (
            f"the file /{match[1]} cannot be opened there: {match[2]}" if match[2] else "a file cannot be opened there",
            SAME_FILES,
        ),
    ),
    (
        r"Can't open mapped \[.* \(deleted\)\]",
        _Transient("the job was just making memory that its processes share"),
    ),
    (
        r"ghost file .*|ghost limit|increase limit",
        _words("a deleted file that is still open is larger than 256 MiB", "Wait until the job has closed it."),
    ),
    (
        r"file locks are hold|file-locks|Can't (?:set|dump) .*lock|lock_.*failed",
        _words("a file lock of the job could not be taken along", "Wait until the lock is released."),
    ),
    (
        r"Can't fork for (\d+): File exists|pid (\d+) is (?:already )?(?:taken|used)",
        lambda match: (
            f"PID {match[1] or match[2]} is taken in the new pod",
            "Try again; the pod was not empty.",
        ),
    ),
    (
        r"can't write lsm profile|mismatched lsm types",
        _words(
            "the job has an AppArmor profile or SELinux context that it cannot get there",
            "Install the program's profile there, or choose another node.",
        ),
    ),
    (
        r"No space left on device",
        _words(
            "no space is left for the images",
            "Free some space: on the disk for a saved or suspended job, else in memory.",
        ),
    ),
    (
        r"Disk quota exceeded",
        _words(
            "the images do not fit into your quota",
            "Delete files of yours: on the disk for a saved or suspended job, else in /dev/shm.",
        ),
    ),
    (
        r"suspending seccomp|seccomp",
        _words("the job filters its system calls (seccomp)", "Such jobs move only when the engine runs as root."),
    ),
    (
        r"fsnotify|inotify",
        _words("the job watches files (inotify)", "Such jobs move only when the engine runs as root."),
    ),
    (
        r"Can't bind inet socket.*in use|Address already in use",
        _words("a port the job listens on is taken there", "Free the port, or choose another node."),
    ),
    (
        r"SysVIPC|doesn't live in IPC ns",
        _words("the job shares System V memory with the host", "Keep such jobs here."),
    ),
    (
        r"CAP_SYS_ADMIN|CAP_CHECKPOINT_RESTORE",
        _words("CRIU may not work here: it lacks the capability to checkpoint", "Run `omview doctor`."),
    ),
    (r"cpu.*(?:mismatch|not supported|capabilities)|CPU", _words("the CPU there lacks features", "Choose another.")),
)


def code_of(log: str) -> str:
    """Return the error code `OTHER_FILES` if a CRIU log reports a missing or different file, else ""."""
    of_files = "|".join((_BAD_SIZE, _BAD_BUILD, _MISSING, _UNOPENED))
    return OTHER_FILES if any(re.search(of_files, error) for error in last_errors(log)) else ""


def _known_cause(errors: list[str]) -> tuple[re.Match[str], Explain] | None:
    for error in errors:
        for pattern, meaning in _MEANINGS:
            if match := re.search(pattern, error):
                return match, meaning
    return None


def is_transient(log: str) -> bool:
    """Return whether the cause that `explain` finds in a CRIU log may have passed in a moment."""
    known = _known_cause(last_errors(log))
    return known is not None and isinstance(known[1], _Transient)


def explain(log: str) -> tuple[str, str]:
    """Return a one-sentence explanation of a CRIU log, and a hint.  The first known error is taken as the cause.

    Unknown errors are quoted, because the log does not outlive a failed adoption or resume, or an engine.
    An empty log gives a sentence that says so.
    """
    errors = last_errors(log)
    if known := _known_cause(errors):
        match, meaning = known
        return meaning(match)
    if errors:
        cause = next((error for error in errors if not _FOLLOWS.match(error)), errors[0])
        more = "; ".join([clean(error, _QUOTED_CHARS) for error in errors if error != cause][-_QUOTED:])
        return f"CRIU: {cause}", f"{_REPORT} CRIU also said: {more}" if more else _REPORT
    return "CRIU failed without a message", "Run `omview doctor`."
