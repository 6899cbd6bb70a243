"""Between nodes: what a machine is, what people set there, and emptying it."""

from __future__ import annotations

import msgspec

from omcore.types import DrainView, Machine


class Share(msgspec.Struct, frozen=True):
    """A directory that a node has mounted over the network, or serves."""

    path: str
    kind: str  # of file system
    source: str  # "server:/path"; "" on the server
    servers: tuple[str, ...]  # the addresses of an NFS server


class AskMachine(msgspec.Struct, frozen=True):
    """What are you: CPU, kernel, CRIU?  `dial`: and do you get through to this "host:port" of mine?"""

    dial: str = ""
    shares: tuple[Share, ...] = ()  # which of these do you have too?


class MachineTold(msgspec.Struct, frozen=True):
    """Answer to `AskMachine`."""

    machine: Machine
    dialled: bool | None = None  # whether it got through; None: it did not try
    back: str = ""  # if it did not: a "host:port" of its own, open for a moment, to try the other direction
    shared: tuple[bool | None, ...] = ()  # one for each share; None: not known


class CallBack(msgspec.Struct, frozen=True):
    """I cannot dial you for this stream: dial me, at this "host:port".  Answered by `Nothing`."""

    transfer: bytes
    address: str


class CheckCpus(msgspec.Struct, frozen=True):
    """What has your CRIU against these CPUs (`Machine.cpuinfo`)?"""

    cpus: tuple[bytes, ...]


class CpusChecked(msgspec.Struct, frozen=True):
    """Answer to `CheckCpus`, one for each; "" for nothing."""

    problems: tuple[str, ...]


class SetNode(msgspec.Struct, frozen=True):
    """What somebody here wishes of you: words of `omcore.language.node_settings`; answered by `Said`."""

    words: tuple[str, ...]


class Said(msgspec.Struct, frozen=True):
    """An answer in words."""

    text: str
    files: tuple[str, ...] = ()  # after `RestartNow`: closed files that have changed since the checkpoint


class AskDrain(msgspec.Struct, frozen=True):
    """Empty yourself, or what else `omcore.scheduling.driver.drain` begins; "plan" and "look" only tell.

    Answered by `Drained`.
    """

    what: str
    deadline_s: float = 0.0  # 0: none


class Drained(msgspec.Struct, frozen=True):
    """Answer to `AskDrain`: how it stands."""

    view: DrainView
