"""Jobs: their state, placement rules, and doubts that only the user can resolve."""

from __future__ import annotations

from enum import StrEnum
from typing import Literal

import msgspec

from omcore.types.balance import FileUse
from omcore.types.checkpoints import CheckpointPolicy, Protection
from omcore.types.ids import Files, JobId, NodeId
from omcore.types.queue import STALLED, OutputFiles, QueueView, Resources, TimeLimit
from omcore.types.redirections import Redirections
from omcore.types.saved import SUSPENDED
from omcore.types.workflows import BatchView

SHARE_MEMORY = "OMVIEW_SHARE_MEMORY"
"""With this variable set to 1, a process may leave its job although they share memory."""


class JobState(StrEnum):
    """A job's state, according to its home."""

    STARTING = "starting"
    RUNNING = "running"
    STOPPED = "stopped"  # by its user (^Z, SIGSTOP)
    MOVING = "moving"
    DOUBT = "doubt"  # a move that only the user can resolve, or a job whose node is not responding
    ENDED = "ended"
    LOST = "lost"


class Movable(StrEnum):
    """Short answer to "can it move?"."""

    YES = "yes"
    LOSS = "loss"  # it can, and the reason says what does not come along
    FIX = "fix"  # not now; the reason says what to change
    LOCKED = "locked"
    MOVING = "moving"
    NO = "no"
    UNKNOWN = "?"


class Choice(msgspec.Struct, frozen=True):
    """One way to resolve a job in doubt: the argument of `omview resolve`, and its meaning."""

    word: str
    meaning: str


class DoubtView(msgspec.Struct, frozen=True):
    """Why a job's fate is unknown.  With `waits` a node must respond first; otherwise it needs `omview resolve`.

    `unheard_s` is set for a job that was not moving: its runner has been silent that long, so it may be lost.
    """

    text: str  # what happened, and who holds what
    choices: tuple[Choice, ...]
    cut_age_s: float | None  # since the job was stopped; None: not known any more
    holder: int  # node number: it holds a stopped copy
    missing: int  # node number: it lost its copy, or does not answer
    waits: bool = False
    runs: bool = False  # the job still runs on `holder`, but its home, `missing`, is not responding
    unheard_s: float | None = None  # it ran on `missing`, which has been silent this long, so it may be lost


class JobWishes(msgspec.Struct, frozen=True):
    """A job's placement rules, which apply to all its processes wherever it runs."""

    only: str = ""  # host list: it runs on these nodes and no others; "": on any
    never: str = ""  # host list: not on these
    priority: int = 0  # -9 to 9: a higher priority moves first to a better node, and last when memory is short
    moves_hour: int = -1  # maximum automatic moves per hour; -1: unlimited
    hint: str = ""  # "cpu": it will always compute; "io": it should stay near its files; "": by what is measured
    together: bool = False  # balancing takes no single processes out of it

    @property
    def words(self) -> tuple[str, ...]:
        """The non-default rules, as arguments of `omview job`."""
        only = (f"only {self.only}",) if self.only else ()
        never = (f"not {self.never}",) if self.never else ()
        priority = (f"priority {self.priority}",) if self.priority else ()
        most = (f"max-moves {self.moves_hour}",) if self.moves_hour >= 0 else ()
        hint = (f"hint {self.hint}",) if self.hint else ()
        return (*only, *never, *priority, *most, *hint, *(("together on",) if self.together else ()))


class JobPort(msgspec.Struct, frozen=True):
    """A TCP port of a job's home that leads to the job, wherever it runs."""

    home: int
    job: int
    address: str = "0.0.0.0"  # on which home listens

    @property
    def word(self) -> str:
        """The port mapping in the syntax of `omview run --port`."""
        address = (
            "" if self.address == "0.0.0.0" else f"[{self.address}]:" if ":" in self.address else f"{self.address}:"
        )
        return f"{address}{self.home}" + (f":{self.job}" if self.job != self.home else "")


_SIGPIPE = 13
LEAVES = "it is about to leave"
"""The `Staying.why` of a process whose move has begun."""


class Staying(msgspec.Struct, frozen=True):
    """Why balancing leaves some busy processes with their job."""

    pids: tuple[tuple[int, int], ...]  # of each: its PID in the job, and on the job's node
    why: str
    hint: str = ""


class JobView(msgspec.Struct, frozen=True):
    """One job, as reported by its home."""

    id: JobId
    name: str
    command: tuple[str, ...]
    user: str
    home: int  # node number
    node: int  # node number where it runs (or is stopped)
    pid: int  # PID of its root as seen on `node`; 0: none
    state: JobState
    locked: bool = False
    moves: int = 0
    cpu_percent: float | None = None  # of one core, whole tree; None: not known
    rss_bytes: int | None = None
    tasks: int | None = None
    age_s: float = 0.0  # since it was started
    stdio: str = "pipes"  # "pty" | "pipes" | "mixed"
    attached: bool = False  # a terminal is connected now
    status: int | None = None  # exit code, or minus the signal; None: not ended
    note: str = ""  # last thing worth saying about it
    movable: Movable = Movable.UNKNOWN
    why_not: str = ""
    doubt: DoubtView | None = None
    wishes: JobWishes = JobWishes()
    generation: int = 0  # how often another node became its home
    load: float | None = None  # runnable tasks on average: what it asks for; None: not known
    cpu_s: float | None = None  # CPU time so far, on all nodes and with its parts; of a list, of its ended tasks
    part_of: JobId = JobId("")  # it was a process of that job, where its deputy is still
    net: str = "host"  # "host" | "home" | "none" | "own"
    ports: tuple[JobPort, ...] = ()
    home_ports: tuple[int, ...] = ()  # services of home's 127.0.0.1 that it may use
    checkpoints: Protection | None = None  # None: it was started without
    suspended: str = ""  # a `SuspendReason`.  Its state is then STOPPED
    request: Resources | None = None  # what is reserved for it, or for each task of a list
    queue: QueueView | None = None  # of a list, or a job that has not started: no process, and STARTING until its end
    task_of: JobId = JobId("")  # it is a task of that list
    frozen: bool = False  # because its node is not lent now
    # "exited" | "killed" | "saved" | "dropped" | "lost" | "superseded"; "": not ended, or a `queue` entry
    end: str = ""
    # "files" in /tmp, missing "input", what a suspended job is "waiting" for, killed "leftovers", why it or
    # some of its tasks are "stalled", the cause of a task's "end", or ""
    note_about: str = ""
    ended_at: float = 0.0  # seconds since 1970; 0: not ended
    staying: tuple[Staying, ...] = ()
    adopted_pid: int = 0  # the PID that it had on its home when it was adopted
    cancelled: bool = False  # `omview kill` has ended it
    stalled: bool = False  # it waits for a silent node, its home or a disk; the note says which
    timed_out: bool = False  # it was told to end because its time was used up
    output: str = ""  # the file that it was given for its output
    needs_home: bool = False  # it runs on another node, and uses its home's files from there
    file_use: FileUse | None = None  # None: its files speak against no move
    started_at: float = 0.0  # seconds since 1970; of a `queue` entry, when it was submitted
    peak_bytes: int | None = None  # the most memory so far, with its parts; of a list, that of its largest task
    reason: str = ""  # how and why it has ended, in words
    cwd: str = ""
    limit_s: float = 0.0  # how long it, or each task, may run; 0: no limit
    batch: BatchView | None = None
    reader_left: bool = False  # its output was closed, as by `| head`

    @property
    def state_word(self) -> str:
        """The job's state as shown to the user."""
        if self.stalled:
            return STALLED
        if self.queue is not None and self.state is JobState.STARTING:
            return "running" if self.queue.is_list and self.queue.running > self.queue.suspended else "waiting"
        if self.frozen and self.state is JobState.RUNNING:
            return "frozen"
        return SUSPENDED if self.suspended else self.state.value

    @property
    def lost_its_reader(self) -> bool:
        """Whether it has ended as the left side of `| head` does, of which no shell takes notice."""
        return self.reader_left and self.status in (-_SIGPIPE, 128 + _SIGPIPE)

    @property
    def files_note(self) -> str:
        """The job's note if it reports pending or relocated /tmp files, otherwise ""."""
        return self.note if self.note_about == "files" else ""


class StoppedCopy(msgspec.Struct, frozen=True):
    """A stopped copy of a job, or its images, which a node keeps until it is told what to do."""

    job: JobId
    state: str  # "frozen" "sealed" "parked" | "invited" "held" "restoring" "ready" "void"
    home: NodeId  # the node whose decision it waits for
    peer: NodeId  # the other end of the move; "" none
    epoch: tuple[int, int]
    images_bytes: int
    rss_bytes: int  # of the stopped processes themselves
    age_s: float | None  # since its images were written


class StoppedView(msgspec.Struct, frozen=True):
    """The stopped copies of one node.  With an `error` it did not answer."""

    node: int
    name: str
    copies: tuple[StoppedCopy, ...] = ()
    error: str = ""


class Descriptor(msgspec.Struct, frozen=True):
    """A descriptor above 2 that a job starts with."""

    number: int
    # "in", "out": a pipe that the front end serves; "same": a copy of `same_as`; "path": opened by the job's node
    kind: Literal["in", "out", "same", "path"]
    same_as: int = 0
    path: str = ""
    flags: int = 0  # of open(2)
    offset: int = 0
    tokens: bool = False  # it is the reading end of make's jobserver


class RunSpec(msgspec.Struct, frozen=True):
    """What `omview run` asks the engine to start."""

    command: tuple[str, ...]
    cwd: str
    env: tuple[str, ...]  # "KEY=value"
    name: str = ""
    on: str = ""  # node name or number, or "best"; "" here
    detach: bool = False
    tty: tuple[int, ...] = ()  # which of 0, 1, 2 are the pod's pty; the others are pipes
    rows: int = 24
    cols: int = 80
    term: bytes = b""  # packed termios of the caller's terminal; b"" defaults
    umask: int = 0o022
    limits: tuple[tuple[int, int, int], ...] = ()  # (resource, soft, hard)
    net: str = "host"  # its network, see `omcore.jobs.network_options`
    tcp: str = "refuse"  # what a move does with open connections: "refuse" or "close"
    files: Files = "auto"
    lazy: bool = False  # its moves have the shortest safe freeze
    wishes: tuple[str, ...] = ()  # words of `omcore.language.job_settings`
    mem_bytes: int = 0  # that it will need: where `on` is "best", the node reserves it
    net_chosen: bool = False  # "host" is meant, whatever the setting `net` says
    ports: tuple[str, ...] = ()  # with the net "home": words of `omcore.language.ports`
    home_ports: tuple[int, ...] = ()
    checkpoints: CheckpointPolicy | None = None
    batch: bool = False  # a line of a list
    ignored: tuple[int, ...] = ()  # signals
    blocked: tuple[int, ...] = ()
    settings: tuple[tuple[str, str], ...] = ()  # priorities and processors, see `omcore.host.linux.thread_settings`
    descriptors: tuple[Descriptor, ...] = ()
    processor: str = ""  # "auto", "any", "common" or "own"; "": as the setting says
    own_tmp: bool = False  # even at home it has an empty /tmp of its own, whose files reach the node's when it ends
    queue: Resources | None = None  # it waits until a node reserves this much; `on` "" then means any node
    task: int = 0  # set by the queue: the number of a task that others may follow in the same pod
    programs: tuple[str, ...] = ()  # a node that lacks one of these refuses to start it
    output: OutputFiles | None = None
    time: TimeLimit | None = None
    after: tuple[JobId, ...] = ()  # with `queue`: it waits until these have succeeded, and is cancelled if one fails
    script: bytes = b""  # the job finds it as the executable file `omcore.types.batches.SCRIPT`
    restart: str = ""  # "always": also when its node is silent, see `omcore.leases`; "" is that for a queued list
    remains_since_ns: int = 0  # set by the queue: it fails if it adds to a file that has changed since then
    redirections: Redirections | None = None
