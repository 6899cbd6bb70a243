"""Names of users, as this machine has them."""

from __future__ import annotations

import pwd


def user_name(uid: int) -> str:
    """Return the name of a user, or his number: in containers some users have no entry."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
