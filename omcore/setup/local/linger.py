"""Keeping an engine alive after the login that started it has ended, with systemd's login manager.

Without systemd nothing ends the engine, because it has a session of its own.  With systemd the runtime directory is
deleted at a user's last logout, and with KillUserProcesses their programs are killed, unless the user *lingers*.

The engine must also outlive the first moment of a shutdown.  Programs started from a login get SIGTERM and SIGHUP then,
all at once, and dead jobs cannot leave the machine.  A scope of its own instead tells the engine, by a signal that no
job reacts to, that all programs of this user end.  Then it sends its jobs away.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from pathlib import Path

import msgspec

from omcore.host.linux.systemd import BOOTED
from omcore.host.linux.user_name import user_name

ASK_S = 20.0
ALL_ENDS = signal.SIGURG  # ignored by default
SCOPE = (
    *("systemd-run", "--user", "--scope", "--quiet", "--collect", "-p", "Delegate=yes"),
    *("-p", f"KillSignal={ALL_ENDS.name}", "-p", "TimeoutStopSec=infinity", "--"),  # user@.service has a limit
)


class Lingering(msgspec.Struct, frozen=True):
    """The command prefix that lets a program outlive the login, or a warning that it will not."""

    words: tuple[str, ...] = ()  # before the command
    note: str = ""  # why the program may be ended, and the remedy; "" if it survives


def linger(booted: Path = BOOTED) -> Lingering:
    """Enable lingering for this user, unless it is enabled already."""
    if not booted.is_dir() or shutil.which("loginctl") is None:
        return Lingering()
    uid = os.geteuid()
    user = user_name(uid)
    if _ask("loginctl", "show-user", str(uid), "--property=Linger", "--value") != "yes" and (
        _ask("loginctl", "enable-linger") is None
    ):
        # A scope would end at the last logout; a login's processes may survive, depending on KillUserProcesses.
        return Lingering(
            note=f"its engine may end when the last login of {user} there does; "
            f"to keep it running, run there as root: loginctl enable-linger {user}"
        )
    return Lingering(SCOPE if _ask(*SCOPE, "true") is not None else ())


def _ask(*words: str) -> str | None:
    """Run a program of systemd; None if it refuses."""
    try:
        done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, timeout=ASK_S, check=False)
    except OSError, subprocess.TimeoutExpired:
        return None
    return None if done.returncode else done.stdout.decode("utf-8", "replace").strip()
