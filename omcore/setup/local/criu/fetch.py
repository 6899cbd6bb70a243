"""Installs CRIU for this user: the one in the offline wheel, or else Debian's, with its own C library.

That takes neither root nor a package manager, and the system's packages stay as they are.  passt, for `--net home`,
comes along in the same tree.
"""

from __future__ import annotations

import errno
import platform
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from omcore.common import bundled, remedies
from omcore.common.paths import find_paths
from omcore.errors import OmError
from omcore.host.criu import Criu
from omcore.host.private_criu import (
    BY_HAND,
    MINIMUM,
    NEWEST_TESTED,
    NoCriu,
    Say,
    dotted,
    prefix_command,
    prefix_version,
    settle,
    untested,
    workshop,
)
from omcore.setup.local.criu.mirror import Absent, find_mirror, or_package
from omcore.setup.local.criu.packed import unpack

if TYPE_CHECKING:
    from omcore.setup.local.criu.suite import Suite

SUITES = ("forky", "sid")  # the first Debian releases whose CRIU is new enough
BUNDLED = Path(bundled.FOLDER, f"criu-{platform.machine()}.tar.gz")
LICENCES = "usr/share/common-licenses"  # the full texts, to which the copyright files refer
SOURCES = "usr/share/doc/SOURCES"
PASST = ("usr/share/doc/passt/copyright", "usr/bin/pesto", "usr/bin/passt.avx2", "usr/bin/passt")
FIX = "omview doctor --fix"


def get_criu(prefix: Path | None = None, say: Say = lambda _line: None, least: tuple[int, ...] = MINIMUM) -> Path:
    """Ensure that CRIU `least` or newer is installed in `prefix` (default: this user's), and return the prefix.

    Does nothing when it is already there.  The new tree appears whole or not at all, and two callers at once
    do the work once.  `say` receives progress messages.  Raises NoCriu.
    """
    target = prefix if prefix is not None else find_paths().criu
    with workshop(target) as scratch:
        if prefix_version(target) >= least:
            return target
        _obtain(coming := scratch / "criu", least, say)
        if (found := prefix_version(coming)) < least:
            raise NoCriu(f"the new CRIU does not run in {target.parent}", f"if programs may run there, {BY_HAND}")
        if warning := untested(found):
            _try_out(Criu(prefix_command(coming), found), say)
        settle(scratch, target)
    say(f"CRIU {dotted(found)} is in {target}")
    if warning:
        say(f"warning: {warning}; it saved and restored one program")
    return target


def get_passt(prefix: Path, say: Say = lambda _line: None) -> None:
    """Install passt beside the CRIU under `prefix`, which running jobs may be using.  Raises NoCriu."""
    get_criu(prefix, say)
    with workshop(prefix) as scratch:
        if prefix_command(prefix, PASST[-1]):
            return
        _obtain(fresh := scratch / "fresh", MINIMUM, lambda line: say(line.replace("CRIU", "passt")))
        if not prefix_command(fresh, PASST[-1]):
            raise NoCriu("the Debian mirror has no passt", remedies.install("passt"))
        for name in PASST:
            if (fresh / "root" / name).exists():
                for folder in reversed(Path(name).parents):
                    (prefix / "root" / folder).mkdir(exist_ok=True)
                    (prefix / "root" / folder).chmod(0o755)  # the tree of a system engine is run by all users
                (fresh / "root" / name).replace(prefix / "root" / name)


def way_to_criu() -> str:
    """Return the step that gets CRIU on this machine."""
    try:
        return FIX if BUNDLED.is_file() else or_package(find_mirror() and FIX)
    except NoCriu as error:
        return f"{error.text}; {error.hint}"


def _try_out(criu: Criu, say: Say) -> None:
    """Raise NoCriu unless this CRIU saves and restores a real program."""
    from omcore.setup.local.doctor_trial import why_no_move  # loads all of pods

    say(f"only CRIU {dotted(criu.version)} is to be had; trying it on a program first ...")
    if why := why_no_move(criu).rstrip("."):
        text = f"CRIU {dotted(criu.version)} was not installed, as it could not save and restore a program: {why}"
        raise NoCriu(text, f"fix the other bad lines of omview doctor, or update omview; or {BY_HAND}")


def _obtain(prefix: Path, least: tuple[int, ...], say: Say) -> None:
    """Make the directory `prefix`, with CRIU `least` or newer, and passt.  Raises NoCriu."""
    try:
        if BUNDLED.is_file() and least <= NEWEST_TESTED:
            say("unpacking the CRIU that came with omview ...")
            unpack(BUNDLED.read_bytes(), prefix)
        else:
            _from_suite(_best_suite(find_mirror(), least, say), prefix / "root", say)
    except OSError as error:
        text = f"CRIU could not be unpacked in {prefix.parents[1]}: {error.strerror}"
        full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        raise NoCriu(text, "make room on that disk: it takes 50 MB" if full else "is that directory yours?") from error


def _best_suite(mirror: str, least: tuple[int, ...], say: Say) -> Suite:
    """Return the first suite with a tested CRIU that is `least` or newer, else the one with the oldest untested."""
    from omcore.setup.local.criu.suite import Suite  # loads Sequoia

    newer: list[Suite] = []
    absent: list[Absent] = []
    for name in SUITES:
        say(f"getting CRIU from Debian {name} (about 20 MB) ...")
        try:
            suite = Suite(mirror, name)
        except Absent as error:  # many mirrors carry only some suites
            absent.append(error)
            continue
        if least <= suite.version("criu") <= NEWEST_TESTED:
            return suite
        if least <= suite.version("criu"):
            newer.append(suite)
    if newer:
        return min(newer, key=lambda suite: suite.version("criu"))
    if len(absent) == len(SUITES):
        raise absent[0]
    raise NoCriu(f"the Debian mirror has no CRIU {dotted(least)} yet", BY_HAND)


def _from_suite(suite: Suite, root: Path, say: Say) -> None:
    if suite.expired:
        say(f"note: the mirror's list is of {suite.date:%Y-%m-%d}, so it may lack later security fixes")
    packages = suite.with_dependencies("criu", "passt")
    for package in packages:
        suite.unpack(package, root)
    _thin_out(root)
    suite.unpack(suite.package("base-files"), root, only=LICENCES)
    lines = [f"{one['Package']} {one['Version']}, of {one.get('Source', one['Package'])}\n" for one in packages]
    head = f"Unchanged files of these packages of Debian {suite.name}, {suite.date:%Y-%m-%d}.\n"
    (root / SOURCES).parent.mkdir(parents=True, exist_ok=True)
    (root / SOURCES).write_text(f"{head}Debian's archive and its snapshots have each one's source.\n\n{''.join(lines)}")


def _thin_out(root: Path) -> None:
    """Delete all but programs, libraries and licences, because `omview add` copies the tree to other machines."""
    licences = {path: path.read_bytes() for path in root.glob("usr/share/doc/*/copyright") if path.is_file()}
    for unneeded in ("usr/share", "usr/include", "var"):
        shutil.rmtree(root / unneeded, ignore_errors=True)
    for path, text in licences.items():
        path.parent.mkdir(parents=True)
        path.write_bytes(text)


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
