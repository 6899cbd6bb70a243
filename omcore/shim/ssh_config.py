"""Makes ssh work in an ordinary user's pod, where root's files appear to belong to `nobody`.

ssh ends with "Bad owner or permissions" if its configuration includes such a file, as that of Debian 13 and Fedora
does.  So the pod covers each with a copy that is the user's.
"""

from __future__ import annotations

import os

_FOLDER = "/etc/ssh"
_MOST_FILES, _MOST_BYTES = 64, 1 << 20


def included(root: int = 0) -> dict[str, bytes]:
    """Return the included files that ssh accepts outside a pod.  `root` is the owner that root's files show."""
    found: dict[str, bytes] = {}
    waiting = _includes(_of_root(f"{_FOLDER}/ssh_config", root) or b"")
    while waiting and len(found) < _MOST_FILES:
        path = waiting.pop()
        if path not in found and (text := _of_root(path, root)) is not None:
            found[path] = text
            waiting += _includes(text)
    return found


def _of_root(path: str, root: int) -> bytes | None:
    try:
        about = os.stat(path)
        is_trusted = about.st_uid == root and not about.st_mode & 0o022
        if not is_trusted or about.st_size > _MOST_BYTES or not os.path.isfile(path):
            return None
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return None


def _includes(text: bytes) -> list[str]:
    lines = (words for words in map(bytes.split, text.splitlines()) if words and words[0].lower() == b"include")
    return [path for words in lines for word in words[1:] for path in _matching(os.fsdecode(word.strip(b'"')))]


def _matching(pattern: str) -> list[str]:
    """Expand one star in a file's name; `glob` would load `re` into every pod."""
    folder, name = os.path.split(os.path.join(_FOLDER, pattern))
    before, star, after = name.partition("*")
    try:
        names = os.listdir(folder) if star else [name]
    except OSError:
        return []
    return [f"{folder}/{one}" for one in names if one.startswith(before) and one.endswith(after)]
