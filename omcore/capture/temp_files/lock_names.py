"""Recognises a lock file by its name.  Nothing else shows that a closed file is one, and a copy excludes nobody."""

from __future__ import annotations

_WORDS = ("lock", "lck", "lockfile", "flock", "mutex")
_BETWEEN_WORDS = str.maketrans("._-", "   ")


def is_lock_name(path: str) -> bool:
    """Return whether the last name of a path has a word such as `lock`, or is `mylock`."""
    words = path.rpartition("/")[2].lower().translate(_BETWEEN_WORDS).split()
    return any(word.rstrip("0123456789").removeprefix("my") in _WORDS for word in words)
