"""The chain of cluster keys from the first to the current one, and conflicts between rival rotations."""

from __future__ import annotations

from pathlib import Path

import msgspec

from omcore.errors import NotTrusted, RemoteProtocolError, UsageError
from omcore.keys.key_handover import TURN_BYTES, Turn, parse_turn, parse_turns, verify_turn
from omcore.keys.private_files import read_private, replace_private

TURNS = "turns"
OPEN_S = 24 * 3600.0
"""The longest time for which the previous cluster key stays valid after a rotation."""
_MAX_BYTES = 64 * 1024 * 1024
_MAX_REJECTED = 64


class _Stored(msgspec.Struct, frozen=True):
    """The contents of the file `turns`, which records the rotations of the cluster key."""

    chain: tuple[bytes, ...]
    before: tuple[bytes, ...]
    rival: bytes
    rejected: tuple[bytes, ...]
    open: bool
    opened: float


class Rotation:
    """The history of cluster key rotations (turns).  `publics[e]` is the key of epoch e.

    `open`: entries of the previous epoch are still valid; `opened` is when that began.  `rival`: a second valid turn to
    an existing epoch, which blocks all changes until the user chooses one.
    """

    def __init__(self, cluster: bytes, first_public: bytes) -> None:
        self.publics = [first_public]
        self.open = False
        self.opened = 0.0
        self.rival: Turn | None = None
        self._cluster = cluster
        self._chain: list[Turn] = []
        self._before: list[bytes] = []  # the roster as it was when each turn came
        self._rejected: list[bytes] = []

    @property
    def epoch(self) -> int:
        """The number of times that the cluster key has been rotated."""
        return len(self._chain)

    @property
    def oldest(self) -> int:
        """The number (epoch) of the oldest cluster key whose roster entries are still valid."""
        return self.epoch - 1 if self.open else self.epoch

    @property
    def choice(self) -> tuple[Turn, ...]:
        """The two conflicting key rotations that the user must choose between; empty if there is no conflict."""
        return () if self.rival is None else (self._chain[self.rival.epoch - 1], self.rival)

    def export(self) -> bytes:
        """Serialize all rotations of the cluster key, including a conflicting one."""
        turns = (*self._chain, *((self.rival,) if self.rival else ()))
        return b"".join(turn.raw for turn in turns)

    def merge(self, data: bytes, roster: bytes, now: float) -> bool:
        """Merge key rotations and return True if any was new; `roster` is the exported roster from before them."""
        news = False
        for turn in sorted(parse_turns(data), key=lambda turn: turn.epoch):
            known = turn.raw in self._rejected or any(turn.raw == other.raw for other in (*self._chain, *self.choice))
            if known or turn.epoch > self.epoch + 1 or self.rival is not None:
                continue  # one conflict at a time
            verify_turn(turn, self._cluster, self.publics[turn.epoch - 1])
            news = True
            if turn.epoch <= self.epoch:
                self.rival = turn
            else:
                self._follow(turn, roster, now)
        return news

    def _follow(self, turn: Turn, roster: bytes, now: float) -> None:
        self._chain.append(turn)
        self._before.append(roster)
        self.publics.append(turn.new)
        self.open, self.opened = True, now

    def accept(self, word: str, now: float) -> tuple[Turn, bytes | None]:
        """Choose one of two conflicting key rotations; return it and the roster to roll back to, if any."""
        wanted = "".join(char for char in word.upper() if char.isalnum())
        for turn in self.choice:
            if wanted == turn.fingerprint.replace("-", ""):
                break
        else:
            if not self.choice:
                raise UsageError("There are no two new cluster keys to decide between.", "omview key show")
            names = " or ".join(turn.fingerprint for turn in self.choice)
            raise UsageError("That fingerprint matches neither of the two new cluster keys.", f"Use {names}")
        mine, rival = self.choice
        self.rival = None
        self._rejected = [*self._rejected, (rival if turn is mine else mine).raw][-_MAX_REJECTED:]
        if turn is mine:
            return turn, None
        before = self._before[turn.epoch - 1]
        del self._chain[turn.epoch - 1 :], self._before[turn.epoch - 1 :], self.publics[turn.epoch :]
        self._follow(turn, before, now)
        return turn, before

    def save(self, directory: Path) -> None:
        """Write the `turns` file, unless the cluster key was never rotated."""
        if not self._chain and not (directory / TURNS).exists():
            return
        stored = _Stored(
            tuple(turn.raw for turn in self._chain),
            tuple(self._before),
            self.rival.raw if self.rival else b"",
            tuple(self._rejected),
            self.open,
            self.opened,
        )
        replace_private(directory / TURNS, msgspec.msgpack.encode(stored))

    def load(self, directory: Path) -> None:
        """Read the stored key rotations, and verify each again.  Raises NotTrusted."""
        path = directory / TURNS
        try:
            stored = msgspec.msgpack.decode(read_private(path, _MAX_BYTES), type=_Stored)
            turns = [parse_turn(raw) for raw in stored.chain]
            rival = parse_turn(stored.rival) if stored.rival else None
        except FileNotFoundError:
            return
        except (msgspec.DecodeError, RemoteProtocolError) as error:
            raise NotTrusted(f"{path} is damaged", "restore it from a backup, or join again") from error
        for turn, before in zip(turns, stored.before, strict=False):
            verify_turn(turn, self._cluster, self.publics[-1])
            self._follow(turn, before, stored.opened)
        self.open, self.opened, self.rival = stored.open, stored.opened, rival
        self._rejected = [raw for raw in stored.rejected if len(raw) == TURN_BYTES]
