"""Get CRIU from Debian, with its own C library, into a directory of this user; the system's packages stay as they are.

apt does the work: it knows the mirror and the proxy, and it checks every package against Debian's signing
keys.  It is told to think that nothing is installed (so that it fetches the whole closure, libc included) and to
keep its lists elsewhere, so an ordinary user may run it.  The result is a small file system that is run by its own
dynamic loader.  About 8 s and 25 MB.  passt, for `--net home`, is stored in the same tree.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from omcore.common import remedies
from omcore.common.paths import find_paths
from omcore.common.stored import replace_file
from omcore.errors import OmError

MINIMUM = (4, 2)  # older ones cannot dump sockets on current kernels
NEWEST_TESTED = (4, 2, 1)  # omview reads and edits CRIU's images, and any release may change them
SUITES = ("forky", "sid")  # the first Debian releases whose CRIU is new enough
KEYRINGS = (
    Path("/usr/share/keyrings/debian-archive-keyring.gpg"),
    Path("/usr/share/keyrings/debian-archive-keyring.pgp"),
    Path(__file__).with_name("debian-keys.asc"),  # other systems have none, or only those of old releases
)
MIRROR_NAMED_IN = (Path("/usr/share/python-apt/templates/Debian.info"), Path("/usr/sbin/debootstrap"))
"""Ubuntu comes with the first; Fedora and EPEL offer the second."""
LICENCES = Path("/usr/share/common-licenses")
BY_HAND = "install CRIU 4.2 or newer yourself and set OMVIEW_CRIU to its path"
_ABSENT = "Unable to locate package|no installation candidate"
PASST = ("usr/share/doc/passt/copyright", "usr/bin/pesto", "usr/bin/passt.avx2", "usr/bin/passt")
APT_SECONDS = 300.0
WANTED_S = 7 * 86400.0  # then the user has evidently found another way
Say = Callable[[str], None]


class NoCriu(OmError):
    """CRIU could not be installed; the hint says what to do about it."""

    title = "No CRIU"


def dotted(version: tuple[int, ...]) -> str:
    """Format a version: (4, 2, 1) becomes "4.2.1"."""
    return ".".join(map(str, version))


def untested(version: tuple[int, ...]) -> str:
    """Return a warning if this CRIU is newer than any that omview was tested with, else ""."""
    if version <= NEWEST_TESTED:
        return ""
    return f"CRIU {dotted(version)} is newer than {dotted(NEWEST_TESTED)}, the newest that this omview was tested with"


def get_criu(prefix: Path | None = None, say: Say = lambda _line: None, least: tuple[int, ...] = MINIMUM) -> Path:
    """Ensure that CRIU `least` or newer is installed in `prefix` (default: this user's), and return the prefix.

    Does nothing when it is already there.  The new tree appears whole or not at all, and two callers at once
    do the work once.  `say` receives progress messages.  Raises NoCriu.
    """
    target = prefix if prefix is not None else find_paths().criu
    with workshop(target) as scratch:
        if prefix_version(target) >= least:
            return target
        for program in ("apt-get", "dpkg-deb"):
            if shutil.which(program) is None:
                raise NoCriu(f"CRIU comes through apt, and there is no {program} here", _hint_without_mirror())
        mirror = find_mirror()
        for suite in SUITES:
            say(f"getting CRIU from Debian {suite} (about 10 MB) ...")
            if _install(scratch, target, mirror, suite, least):
                say(f"CRIU {dotted(found := prefix_version(target))} is in {target}")
                if warning := untested(found):
                    say(f"warning: {warning}")
                return target
    raise NoCriu(f"the Debian mirror {mirror} has no CRIU {dotted(least)} yet", BY_HAND)


def note_wanted(prefix: Path, wanted: tuple[int, ...]) -> None:
    """Leave word for `omview doctor --fix` that a job was refused because it needs this CRIU or a newer one."""
    with suppress(OSError):
        prefix.parent.mkdir(parents=True, exist_ok=True)
        replace_file(prefix.with_suffix(".wanted"), dotted(wanted).encode(), sync=False, mode=0o644)


def noted_wanted(prefix: Path) -> tuple[int, ...]:
    """Return the version of the last `note_wanted`; () if there was none lately."""
    note = prefix.with_suffix(".wanted")
    try:
        return tuple(map(int, note.read_text().split("."))) if time.time() - note.stat().st_mtime < WANTED_S else ()
    except (OSError, ValueError):
        return ()


def get_passt(prefix: Path, say: Say = lambda _line: None) -> None:
    """Install passt beside the CRIU under `prefix`, which running jobs may be using.  Raises NoCriu."""
    get_criu(prefix, say)
    with workshop(prefix) as scratch:
        if prefix_command(prefix, PASST[-1]):
            return
        say(f"getting passt from Debian {SUITES[0]} ...")
        fresh = scratch / "fresh"
        if shutil.which("apt-get"):
            _install(scratch, fresh, find_mirror(), SUITES[0])
        if not prefix_command(fresh, PASST[-1]):
            raise NoCriu("apt has no passt from Debian here", remedies.install("passt"))
        for name in PASST:
            if (fresh / "root" / name).exists():
                for folder in reversed(Path(name).parents):
                    (prefix / "root" / folder).mkdir(exist_ok=True)
                    (prefix / "root" / folder).chmod(0o755)  # the tree of a system engine is run by all users
                (fresh / "root" / name).replace(prefix / "root" / name)


def _hint_without_mirror() -> str:
    """Return a hint on installing CRIU on a machine without a Debian mirror."""
    if tools := remedies.debian_tools():
        return f"{tools}; then: omview doctor --fix"
    return f"{remedies.install('criu')}; if that is older than 4.2, {BY_HAND}"


def prefix_command(prefix: Path, name: str = "usr/sbin/criu") -> tuple[str, ...]:
    """Return the command that runs a program installed in `prefix` with the libc there; () if either is missing."""
    root = prefix / "root"
    program = root / name
    libraries = sorted(root.glob("usr/lib/*/libc.so.6"))
    if not program.is_file() or not libraries:
        return ()
    folder = libraries[0].parent
    loaders = sorted(folder.glob("ld-linux*.so.*")) + sorted(root.glob("usr/lib*/ld-linux*.so.*"))
    if not loaders:
        return ()
    return (str(loaders[0]), "--library-path", str(folder), str(program))


def prefix_version(prefix: Path) -> tuple[int, ...]:
    """Return the version of the CRIU under this prefix, (4, 2, 1); () when there is none that runs."""
    return version(prefix_command(prefix))


def version(command: tuple[str, ...]) -> tuple[int, ...]:
    """Return the version that `criu --version` prints; () if it does not run."""
    if not command:
        return ()
    try:
        done = subprocess.run([*command, "--version"], capture_output=True, text=True, timeout=20, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ()
    found = re.search(r"^Version: (\d+(?:\.\d+)*)", done.stdout, re.MULTILINE)
    return tuple(int(part) for part in found[1].split(".")) if found and done.returncode == 0 else ()


def find_mirror() -> str:
    """Return the Debian mirror set by the user, used by apt, or known to a local tool.  Raises NoCriu."""
    if named := os.environ.get("OMVIEW_DEBIAN_MIRROR"):
        if not re.fullmatch(r"(https?|file):\S+", named):
            raise NoCriu("OMVIEW_DEBIAN_MIRROR is not a URL", "It looks like http://HOST/debian")
        return named
    listed = _apt_text("indextargets", "--format", "$(REPO_URI) $(ORIGIN) $(LABEL)", "Created-By: Packages")
    for line in listed.splitlines():
        fields = line.split()
        if fields[1:] == ["Debian", "Debian"]:
            return fields[0]
    # No lists were fetched yet (a fresh container): see what an update would fetch.
    with tempfile.TemporaryDirectory() as empty:
        os.mkdir(f"{empty}/partial")
        planned = _apt_text("-o", f"Dir::State::lists={empty}", "--print-uris", "update")
    found = re.search(rf"'(\S+?/debian/?)dists/{_codename() or '[a-z]+'}/InRelease'", planned)
    for path in MIRROR_NAMED_IN:
        with suppress(OSError, ValueError):
            found = found or re.search(r'^(?:BaseURI: |DEF_MIRROR=")(https?://\S+/debian)/?"?$', path.read_text(), re.M)
    if found is None:
        raise NoCriu("apt is not configured with a Debian mirror here", _hint_without_mirror())
    return found[1]


@contextmanager
def workshop(target: Path) -> Iterator[Path]:
    """Yield a scratch directory beside the target, under a lock; remove the leftovers of killed callers.

    Raises NoCriu if the target is the CRIU of another architecture that shares this home directory.
    """
    target.parent.mkdir(parents=True, exist_ok=True)
    with open(target.parent / ".criu.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for left in target.parent.glob(".criu-*"):
            shutil.rmtree(left, ignore_errors=True)
        kinds = _kind(target / "root/usr/sbin/criu"), _kind(Path(sys.executable))
        if all(kinds) and kinds[0] != kinds[1]:
            raise NoCriu(f"{target} is for machines of another architecture, which have the same home", BY_HAND)
        with tempfile.TemporaryDirectory(prefix=".criu-", dir=target.parent) as scratch:
            yield Path(scratch)


def settle(scratch: Path, target: Path) -> None:
    """Replace the CRIU installation at `target` with the new one, `criu` in the scratch directory.

    One that worked stays as TARGET-VERSION: pods that have mounted it could not dump their jobs without its files.
    """
    for folder, _, _ in os.walk(scratch / "criu"):
        os.chmod(folder, 0o755)  # regardless of umask: all users of a system engine run it
    before = prefix_version(target)
    if before >= MINIMUM:
        aside = target.with_name(f"{target.name}-{dotted(before)}")
        shutil.rmtree(aside, ignore_errors=True)
        target.rename(aside)
    elif target.exists():
        target.rename(scratch / "old")  # goes with the scratch directory
    (scratch / "criu").rename(target)


def _kind(program: Path) -> bytes:
    """Return the ELF class, byte order and machine of a program; b"" if the file is no program."""
    try:
        with open(program, "rb") as file:
            head = file.read(20)
    except OSError:
        return b""
    return head[4:6] + head[18:] if head.startswith(b"\x7fELF") else b""


def _install(work: Path, target: Path, mirror: str, suite: str, least: tuple[int, ...] = MINIMUM) -> bool:
    """Fetch and unpack one suite's CRIU; False when it is too old. The target changes in one rename."""
    for folder in ("lists", "cache", "criu", "keys"):
        shutil.rmtree(work / folder, ignore_errors=True)  # of the suite before
    for folder in ("lists/partial", "cache/archives/partial", "criu/root", "keys"):
        (work / folder).mkdir(parents=True)
    (work / "status").touch()
    for number, keyring in enumerate(filter(Path.is_file, KEYRINGS)):
        shutil.copyfile(keyring, work / f"keys/{number}{keyring.suffix.replace('pgp', 'gpg')}")  # names that apt reads
    (work / "sources.list").write_text(f"deb {mirror} {suite} main\n")
    _apt_run(work, "update")
    try:
        _apt_run(work, "--download-only", "install", "criu")
    except NoCriu as error:
        if re.search(_ABSENT, error.text):  # packages drop out of Debian's testing for a while
            return False
        raise
    with suppress(NoCriu):  # all but --net home works without
        _apt_run(work, "--download-only", "install", "passt")
    root = work / "criu" / "root"
    for package in sorted((work / "cache/archives").glob("*.deb")):
        _unpack(package, root)
    _thin_out(root)
    if prefix_version(work / "criu") < least:
        return False
    settle(work, target)
    return True


def _thin_out(root: Path) -> None:
    """Delete all but programs, libraries and licences, because `omview add` copies the tree to other machines."""
    licences = {path: path.read_bytes() for path in root.glob("usr/share/doc/*/copyright") if path.is_file()}
    for unneeded in ("usr/share", "usr/include", "var"):
        shutil.rmtree(root / unneeded, ignore_errors=True)
    for path, text in licences.items():
        path.parent.mkdir(parents=True)
        path.write_bytes(text)
    if LICENCES.is_dir():  # the full texts, to which the copyright files refer
        shutil.copytree(LICENCES, root / "usr/share/common-licenses", symlinks=True)


def _apt_run(work: Path, *arguments: str) -> None:
    options = {
        "Dir::Etc::sourcelist": work / "sources.list",
        "Dir::Etc::sourceparts": "/dev/null",
        "Dir::Etc::preferencesparts": "/dev/null",
        "Dir::Etc::trusted": work / "none.gpg",
        "Dir::Etc::trustedparts": work / "keys",  # signed-by cannot name a path with a space
        "Dir::State::lists": work / "lists",
        "Dir::State::status": work / "status",  # empty: so the whole closure is fetched, libc too
        "Dir::Cache": work / "cache",
        "Acquire::AllowInsecureRepositories": "0",  # whatever this machine allows for its own packages
        "APT::Get::AllowUnauthenticated": "0",
        "APT::Sandbox::User": "root",
        "APT::Install-Recommends": "0",
        "APT::Update::Error-Mode": "any",
        "Acquire::Languages": "none",
        "Acquire::Retries": "1",  # somebody waits, and behind some firewalls nobody ever answers
        "Acquire::http::Timeout": "20",
        "Acquire::https::Timeout": "20",
        "APT::Keep-Downloaded-Packages": "1",  # container images delete what was fetched
        "Binary::apt-get::APT::Keep-Downloaded-Packages": "1",
        "Debug::NoLocking": "1",
    }
    flags = [part for key, value in options.items() for part in ("-o", f"{key}={value}")]
    done = _run(["apt-get", "-qq", "-y", *flags, *arguments])
    if done.returncode != 0:
        raise _explain(done.stderr)


def _apt_text(*arguments: str) -> str:
    return _run(["apt-get", *arguments]).stdout


def _unpack(package: Path, root: Path) -> None:
    done = _run(["dpkg-deb", "-x", str(package), str(root)])
    if done.returncode != 0:
        raise NoCriu(f"{package.name} could not be unpacked: {_first_error(done.stderr)}", "is there room on the disk?")


def _run(command: list[str]) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "LC_ALL": "C", "DEBIAN_FRONTEND": "noninteractive"}
    environment["PATH"] = f"{environment.get('PATH', '')}:/usr/sbin:/sbin"
    try:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            env=environment,
            timeout=APT_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise NoCriu(f"{command[0]} did not end within {APT_SECONDS:.0f} s", "is the network very slow?") from error
    except OSError as error:
        raise NoCriu(f"{command[0]} could not be started: {error.strerror}", BY_HAND) from error


def _explain(complaint: str) -> NoCriu:
    """Condense apt's error output into one sentence."""
    hints = (
        ("NO_PUBKEY|not signed|signatures", "if that is a Debian mirror, update omview or debian-archive-keyring"),
        ("resolve|connect|timed out|Failed to fetch|unreachable", "is there a network, and does apt-get update work?"),
        (_ABSENT, BY_HAND),
        ("No space left|free space", "make room on that disk"),
    )
    hint = next((hint for words, hint in hints if re.search(words, complaint, re.IGNORECASE)), BY_HAND)
    return NoCriu(f"apt could not get CRIU: {_first_error(complaint)}", hint)


def _first_error(complaint: str) -> str:
    lines = [line.removeprefix("E: ").strip() for line in complaint.splitlines() if line.startswith("E: ")]
    return (lines or complaint.strip().splitlines() or ["no reason given"])[0][:300]


def _codename() -> str:
    try:
        text = Path("/etc/os-release").read_text()
    except OSError:
        return ""
    found = re.search(r"^VERSION_CODENAME=(\w+)$", text, re.MULTILINE)
    return found[1] if found else ""


def main() -> int:
    """Install CRIU and passt, and print the location.  Run by `make criu`."""
    try:
        prefix = get_criu(say=lambda line: print(line, flush=True))
        get_passt(prefix, print)
    except OmError as error:
        print(f"omview: {error.text}\n  hint: {error.hint}", file=sys.stderr)
        return 1
    print(f"CRIU {dotted(prefix_version(prefix))}: {prefix}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
