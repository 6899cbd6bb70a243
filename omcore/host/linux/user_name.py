"""Looks up user names on this machine."""

from __future__ import annotations

import pwd


def user_name(uid: int) -> str:
    """Return a user's name, or the UID if there is no passwd entry, as can happen in containers."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
