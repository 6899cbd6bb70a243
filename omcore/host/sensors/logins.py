"""Finds the remote host that the user of each terminal logged in from."""

from __future__ import annotations

import os
import re
import subprocess
from functools import lru_cache

import psutil

from omcore.common.text import clean

SESSIONS = "/run/systemd/sessions"
WHO_S = 10.0


def remote_hosts() -> dict[str, str]:
    """Return the remote host of each terminal.  Without utmp, as in Debian 13, `who` gets them from systemd."""
    if os.path.exists("/run/utmp") or not os.path.isdir(SESSIONS):
        return _by_utmp()
    return _by_who((*os.listdir(SESSIONS), *os.listdir("/dev/pts")))


def parse_who(text: str) -> dict[str, str]:
    """Return the remote hosts in lines of `who`; with systemd the name of a service stands before the terminal."""
    found = re.findall(r"^\S+ +(?:\S+ +)?((?:pts/|tty)\w+) .*?\((\S+)\)$", text, re.MULTILINE)
    return {terminal: clean(host, 64) for terminal, host in found}


@lru_cache(maxsize=1)
def _by_who(logins: tuple[str, ...]) -> dict[str, str]:
    """Return the remote host of each terminal according to who(1); `logins` serves only as the cache key."""
    try:
        return parse_who(subprocess.check_output(["who"], text=True, errors="replace", timeout=WHO_S))
    except OSError, subprocess.SubprocessError:
        return {}


def _by_utmp() -> dict[str, str]:
    """Return the remote host of each terminal by the login records (utmp); nothing if a system keeps none."""
    try:
        users = psutil.users()
    except OSError, RuntimeError:
        return {}
    return {
        user.terminal: clean(user.host, 64)
        for user in users
        if user.terminal and user.host and user.host != "localhost"
    }
