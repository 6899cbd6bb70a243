"""What a job on another node can do only at its home: see `omcore/shim/trapped/home_rules.py`."""

from __future__ import annotations

import errno
from typing import Annotated, Literal

import msgspec

Kind = Literal[
    "socket", "abstract", "tcp", "udp", "pipe", "lock", "watch", "mapping", "memory", "memory lock", "keys", "append",
    "open log",
]  # fmt: skip
LONGEST_SUBJECT = 300
_WORDS: dict[Kind, str] = {
    "socket": "reach the socket {}",
    "abstract": "reach the socket @{}",
    "tcp": "reach port {} of localhost",
    "udp": "reach UDP port {} of localhost",
    "pipe": "open the named pipe {}",
    "lock": "lock the directory {}",
    "watch": "watch {}",
    "mapping": "share the mapped file {}",
    "memory": "use /dev/shm/{}",
    "memory lock": "lock {}",
    "keys": "use the keys in {}",
    "append": "append to {}",
    "open log": "rename, link or remove its open log {}",
}
_ERRORS: dict[Kind, int] = {
    "socket": errno.ECONNREFUSED,
    "abstract": errno.ECONNREFUSED,
    "tcp": errno.ECONNREFUSED,
    "udp": errno.ECONNREFUSED,
    "pipe": errno.EACCES,
    "lock": errno.ENOLCK,
    "watch": errno.ENOSPC,
    "keys": errno.EACCES,
    "memory": errno.EACCES,
    "open log": errno.EBUSY,
    "memory lock": 0,  # HDF5 locks each file that it writes, also in a job with a GPU
    "mapping": 0,  # home ends the job if two machines change the same bytes
    "append": 0,  # most logs have one writer
}
"""With what each kind of call fails if the job cannot return.  All can happen on any machine."""


class HomeNeed(msgspec.Struct, frozen=True):
    """What a held call is about to do.  `subject` is a path, a port's number, an abstract name, or one in /dev/shm."""

    kind: Kind
    subject: Annotated[bytes, msgspec.Meta(max_length=LONGEST_SUBJECT)]

    @property
    def depends_on_listener(self) -> bool:
        """Whether the call needs home only if a program listens there."""
        return self.kind in ("abstract", "tcp", "udp")

    @property
    def error(self) -> int:
        """With what the call fails if the job cannot return; 0 if it is then made on the node."""
        return _ERRORS[self.kind]

    @property
    def words(self) -> str:
        """The need as words that follow "to", such as "lock the directory /x"."""
        name = self.subject.decode(errors="replace")
        return _WORDS[self.kind].format("".join(letter if letter.isprintable() else "?" for letter in name))


class HomeQuestion(msgspec.Struct, frozen=True):
    """Asks to bring a job home."""

    serial: int
    need: HomeNeed


class HomeAnswer(msgspec.Struct, frozen=True):
    """Says that a job stays where it is: for an `obstacle`, or else because nobody listens at its home."""

    serial: int
    obstacle: Annotated[str, msgspec.Meta(max_length=1000)] = ""
