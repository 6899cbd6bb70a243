"""Login sessions."""

from __future__ import annotations

import msgspec

from omcore.types.ids import JobId, ProcKey


class Connection(msgspec.Struct, frozen=True):
    """A TCP connection: this host's end and the far one's."""

    address: str
    port: int
    far_address: str
    far_port: int

    def turned(self) -> Connection:
        """Return the connection as seen from its remote end."""
        return Connection(self.far_address, self.far_port, self.address, self.port)


class SessionProc(msgspec.Struct, frozen=True):
    """One process of a session, in the order of its tree."""

    key: ProcKey
    depth: int
    command: str
    front: bool  # in the foreground of its terminal, or the busiest in its tmux or screen
    program: bool = False  # the user has started it; those below it would move with it
    outlives: bool = False  # it runs in tmux or screen, and so survives the login's end
    cpu_percent: float = 0.0  # together with those below it, as is its memory
    rss_bytes: int = 0
    movable: bool | None = None  # None: not checked
    job: JobId = JobId("")  # for which it stands


class SessionView(msgspec.Struct, frozen=True):
    """Somebody who is logged in to a node, by ssh or at any terminal; or work that has outlived a login."""

    key: ProcKey  # its first process, such as the login shell; `holder` where there is none
    holder: ProcKey  # what holds the connection or the console: the session ends with it
    user: str
    tty: str  # "pts/3"; "" without a terminal
    ssh: bool  # it depends on an ssh connection
    came_by: Connection | None  # its connection; None at the console, or where we may not know
    origin: str  # what the far address is called; "" for nothing
    age_s: float
    idle_s: float | None  # since something was typed; None without a terminal
    front: str  # the command in the foreground
    cpu_percent: float | None  # of one core, all its processes together; None: measured once only
    rss_bytes: int
    count: int  # of processes
    movable: int | None = None  # of its programs; None where that is not known
    procs: tuple[SessionProc, ...] = ()  # the first of them
    out: tuple[Connection, ...] = ()  # connections of ssh that it made
    inside: str = ""  # "tmux" or "screen" if its programs run in that; "nohup": left in the background
    detached: bool = False  # nobody is logged in to it; `key` and `holder` are its first process
    through: str = ""  # the program that serves it, such as "mosh" or "VS Code"; "" for sshd alone, and at the console


class SessionEvent(msgspec.Struct, frozen=True):
    """A login or logout."""

    node: int
    age_s: float
    user: str
    tty: str
    origin: str  # name or address; "" unknown
    opened: bool
    lasted_s: float = 0.0  # of one that closed
