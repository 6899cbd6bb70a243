"""The AppArmor profile that lets omview's Python create user namespaces, where Ubuntu forbids them to other programs.

AppArmor knows a program by its path with all links resolved.  The Python of an environment is a link, so it has to be
replaced by a copy; otherwise the profile would be that of every Python program of the machine.
"""

from __future__ import annotations

import contextlib
import filecmp
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

PROFILES = Path("/etc/apparmor.d")
_TRY_S = 30.0


def remedy() -> str:
    """Return the commands that install the profile.  For an omview that root owns, one profile serves all users."""
    python = _python()
    owner = python.parent.stat().st_uid if _in_environment() else os.getuid()
    path = PROFILES / f"omview-{owner}"
    profile = shlex.quote(f'abi <abi/4.0>, profile omview-{owner} "{_pattern()}" flags=(unconfined) {{ userns, }}')
    install = f"echo {profile} >{path} && apparmor_parser -r {path}"
    if not python.is_symlink():
        return f"as root: {install}"
    copy = shlex.join(("cp", "--remove-destination", str(python.resolve()), str(python)))
    return f"{copy}; then as root: {install}" if owner == os.getuid() else f"as root: {copy} && {install}"


def has_lost_copy() -> bool:
    """Return whether root has installed the profile, but an update has put the link back."""
    return _python().is_symlink() and os.access(_python().parent, os.W_OK) and _has_profile()


def renew_copy() -> str:
    """Copy the Python that a profile names again, if an update has put the link back or replaced the original.

    Returns the path of the new copy, or "" if none was needed or possible.
    """
    python = _python()
    if not (_in_environment() and _has_profile()):
        return ""
    fresh = python.with_name(f".{python.name}-{os.urandom(4).hex()}")
    try:
        if not (original := python.resolve() if python.is_symlink() else _newer_original(python)):
            return ""
        shutil.copy(original, fresh)
        # Some builds find their library by their own path, so that a copy does not start.
        subprocess.run([fresh, "-I", "-c", "import ctypes"], capture_output=True, timeout=_TRY_S, check=True)
        fresh.replace(python)
    except OSError, subprocess.SubprocessError:
        with contextlib.suppress(OSError):
            fresh.unlink()
        return ""
    return str(python)


def _in_environment() -> bool:
    return sys.prefix != sys.base_prefix


def _python() -> Path:
    """Return the path that the profile must name: the last of the interpreter's names within its environment."""
    python = Path(sys.executable)
    if not _in_environment():
        return python.resolve()
    python = python.parent.resolve() / python.name
    while python.exists() and python.is_symlink():
        if (target := python.parent / python.readlink()).parent.resolve() != python.parent:
            break
        python = python.parent / target.name
    return python


def _pattern() -> str:
    python = _python()
    releases = Path(sys.prefix).parent  # `omview add` makes a release for each update
    parts = (releases.resolve(), f"bin/{python.name}") if releases.match("omview/releases") else (python,)
    return "/*/".join(re.sub(r'[][*?{}^"\\]', "?", str(part)) for part in parts)


def _has_profile() -> bool:
    for path in PROFILES.glob("omview-*"):
        with contextlib.suppress(OSError):
            if os.fsencode(f'"{_pattern()}"') in path.read_bytes():
                return True
    return False


def _newer_original(copy: Path) -> Path | None:
    """Return the system's Python if it was updated after the copy, whose library it has then changed too."""
    original = Path(sys.base_prefix, "bin", f"python{sys.version_info.major}.{sys.version_info.minor}")
    is_newer = original.stat().st_ctime > copy.stat().st_mtime
    return original if is_newer and not filecmp.cmp(original, copy) else None
