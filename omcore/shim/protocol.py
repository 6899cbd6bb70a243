"""The calls that an engine makes to a pod's shim, and the phases of a pod.

A running job keeps its shim through an update, so each call must stay readable for that of the last release.
A new field must be confirmed: see `safeguards.py`.  The answers are in `answers.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import msgspec

from omcore.capture.saved_streams import SavedChannel

Phase = Literal["empty", "running", "dumping", "frozen", "restoring", "restored", "ended"]


class Call(msgspec.Struct, kw_only=True):
    """A call without arguments, and what all others have."""

    op: str
    id: int = 0  # set by the connection, and repeated by the reply
    confirmed: list[str] = []  # filled in by the shim


class TapSpec(msgspec.Struct, frozen=True):
    """The settings of a pod whose network runs through its home: see `host/linux/net/tap.py`."""

    home_ports: tuple[int, ...]
    small_windows: bool
    names: dict[str, bytes]  # files of /etc


class SavedCopies(msgspec.Struct, frozen=True):
    """The files that are mounted in a pod from the directory `store`: see `file_mounts.py`."""

    store: str
    covers: list[str]
    binds: Sequence[tuple[str, str]]


class HomeSpec(msgspec.Struct, kw_only=True):
    """How a pod mounts its home's files.  The fields from `at_home` to `direct_appends` are a `types.PlaceTable`."""

    view: str  # the socket of the node's view
    grant: str
    criu: str  # the directory with this node's CRIU; "": it is the system's
    etc: bool  # /etc is home's
    names: dict[str, bytes]  # the node's files that cover those in home's /etc
    at_home: Sequence[str]
    on_node: Sequence[str]
    independent: bool
    mounts: str
    passages: Sequence[str]
    cached_twice: Sequence[str] = ()
    direct_appends: Sequence[str] = ()
    in_memory: Sequence[tuple[bytes, bool]] = ()  # the names in home's /dev/shm, and whether each is a directory
    time_zone: tuple[str, bytes] | None = None  # home's name and rules, if the pod's /etc has others


class PodConfig(Call, kw_only=True):
    """What a new shim reads first: see `control.spawn.PodSpec`.  Its state confirms the safeguards."""

    directory: str
    listener: int
    side: int
    masks: list[str]
    linked: list[str]  # what /etc has links to in /run
    kdat: str
    own_net: bool
    tap: TapSpec | None
    apart: list[str]
    in_slurm: bool
    kept: list[str]  # what stays visible in the directories of `apart`
    files: SavedCopies
    home: HomeSpec | None
    processor: str
    spool: str
    disk_tag: str
    away: bool = False
    # Only the helper of an engine for all users sets these descriptors.
    lock: int = -1
    maps: Sequence[int] = ()


class StartFile(msgspec.Struct, frozen=True):
    """A `types.Descriptor`, or else a job's "script", its "output" file, or "no input"."""

    number: int
    kind: str
    same_as: int = 0
    path: str = ""
    flags: int = 0
    offset: int = 0
    tokens: bool = False
    append: bool = False  # to an output
    data: bytes = b""  # of a script


class StartStreamFile(msgspec.Struct, frozen=True):
    """A `types.RedirectedFile`."""

    number: int
    position: int
    size: int
    appends: bool = False
    path: str = ""
    inode: int = 0
    is_near: bool = False


class StartNamedFile(msgspec.Struct, frozen=True):
    """A `types.NamedFile`."""

    number: int
    path: str
    flags: int
    position: int
    inode: int
    changed_ns: int
    is_shared: bool = True
    grows_since_ns: int = 0


class StartInput(msgspec.Struct, frozen=True):
    """A `types.OwnInput`."""

    path: str
    offset: int
    data: bytes
    fingerprint: str = ""
    has_copy: bool = False


class StartRedirections(msgspec.Struct, frozen=True):
    """A `types.Redirections`.  The shim does not load `omcore.types`."""

    joined: bool = False
    shares_input: bool = False
    files: Sequence[StartStreamFile] = ()
    own_input: StartInput | None = None
    named: Sequence[StartNamedFile] = ()
    lockable: Sequence[int] = ()
    shared: Sequence[int] = ()
    shared_at: bytes = b""


class JobStart(msgspec.Struct, frozen=True, kw_only=True):
    """How a job's root is started.  Most fields are those of `RunSpec`."""

    command: Sequence[str]
    cwd: str
    env: Sequence[str]
    environment: dict[bytes, bytes] = {}  # made of `env` by `exec.prepared`
    tty: Sequence[int] = ()
    rows: int = 24
    cols: int = 80
    term: bytes = b""
    umask: int = 0o022
    limits: Sequence[tuple[int, int, int]] = ()
    first: int = 0  # its PID in the pod; 0: the next free one
    outer_pid: int = 0  # takes the place of that for the root alone, and is the shim's outside the pod
    task: int = 0
    batch: bool = False
    programs: Sequence[str] = ()
    checkpoints: bool = False
    remains_since_ns: int = 0
    processor: str = ""  # its history
    ignored: Sequence[int] = ()
    blocked: Sequence[int] = ()
    settings: Sequence[tuple[str, str]] = ()
    descriptors: Sequence[StartFile] = ()
    redirections: StartRedirections | None = None


class StartCall(Call):
    """Start the job."""

    run: JobStart
    leased: bool = False  # the pod's lock file has a deadline: see `lease.py`


class NextCall(Call):
    """Start the task of a series that follows the task `after`, or with `task` 0 end the series."""

    after: int
    task: int
    command: Sequence[str]  # empty: that of the first task
    programs: Sequence[str]
    variables: Sequence[str]  # "KEY=value", where they differ from the first task's
    outputs: list[StartFile]  # these take the place of its descriptors of the kind "output"


class AddressCall(Call):
    """Configure the pod's own network."""

    address: str
    gateway: str


class PauseCall(Call):
    """Freeze the job for the machine's owner."""

    seconds: int


class MemoryCall(Call):
    """Measure the job's memory; `count` is "", "anew" or "touched"."""

    count: str


class ImagesCall(Call):
    """A call that works in a directory of images on the host."""

    images: str


class CriuCall(ImagesCall):
    """A call that runs CRIU for at most `timeout` seconds."""

    argv: list[str]
    timeout: int


class Scratch(msgspec.Struct, frozen=True):
    """Selects the temporary files that move with a job: see `omcore/capture/temp_files/places.py`."""

    elsewhere: tuple[str, ...] = ()  # places that the destination does not share with home
    since: int = 0  # when the job began: nanoseconds since 1970 by the clock of its home
    others: tuple[str, ...] = ()  # paths there that other programs use
    returns_for: tuple[str, ...] = ()  # paths for which the destination will send the job home


class DumpCall(CriuCall):
    """Save the job, and leave it frozen."""

    tcp: str = ""
    scratch: Scratch | None = None
    ahead: bool = False
    streamed: bool = False
    verify: bool = False
    hand_over: bool = False  # its copy will use home's files too, and gets its locks without a gap
    to_file: bool = False
    awaits_locks: bool = False  # refuse with `short_lock` while it holds one
    passes_locks: bool = False  # list them for the guards of its copy


class RecordCall(Call):
    """Begin a segment of the frozen job's undo log: see `Pod.record`."""

    serial: list[int]
    within: str
    room: int


class RestoreCall(CriuCall):
    """Restore a job, and leave it stopped.

    `verify` to `destination` say how the copy is judged: see `Pod.restore` and `Pod.rehearse`.
    """

    tested_criu: bool = False
    leased: bool = False  # as in `StartCall`
    compare: bool = False  # always set, so that the comparison is confirmed
    verify: bool = False
    last_copy: bool = False
    free_bytes: int = 0
    rehearsal: bool = False
    stand_ins: bool = False
    destination: str = ""


class PartCall(Call):
    """Fork the process that saves the part below `root`."""

    root: int
    worker: bool
    memory: bool


class DeputiesCall(Call):
    """Report the states of these deputies, after resuming those in `wake`."""

    pids: list[int]
    wake: list[int]


class WaiveCall(Call):
    """Let a worker make the calls locally that cannot be forwarded."""

    vital: bool


class BorrowCall(Call):
    """Mount the temporary directories of the job `lender` in its worker's pod."""

    lender: str


class SavePartCall(CriuCall):
    """Have the process of `PartCall` save the part.  `tty` to `in_turns` are those of `control.part.Streams`."""

    first: int
    scratch: Scratch
    wrappers: bytes
    patience: int
    tty: list[int]
    key: str
    names: list[int | str]
    shared: bool
    relayed: list[int]
    trapped: bool
    in_turns: list[str]
    streamed: bool


class ReplacePartCall(Call):
    """Have the process of `PartCall` put a deputy in the place of the saved part."""

    program: bytes
    words: list[str]
    on_verdict: bool  # only prepare that, and hold the part until its move is decided


class AdoptedTree(msgspec.Struct, frozen=True):
    """What the image of an adopted program needs besides CRIU's: its streams, as for a part, and its processors."""

    tty: list[int]
    key: str
    terminal: list[int]  # a process that has it open, and its descriptor
    names: list[int | str]
    history: str
    shared: bool  # its input
    channels: list[SavedChannel]
    seekable: list[int]  # the streams in which its deputy seeks for it


class SaveProgramCall(CriuCall):
    """Have `adoption/holder.py` save and hold its program."""

    parent: int  # to be held; 0: none
    patience: int
    probes: str  # the directory for CRIU's cache of kernel features


class CompleteProgramCall(Call):
    """Have it complete the image, for the surroundings that the held program was found in."""

    tree: AdoptedTree


class DeputyProgram(msgspec.Struct, frozen=True):
    """What replaces an adopted program."""

    words: list[bytes]
    environment: list[bytes]
    name: bytes  # of the file in memory
    code: bytes
    keeps: list[list[int]]  # see `Seizure.replace`


class ReplaceProgramCall(Call):
    """Have `adoption/holder.py` put a deputy in the place of the saved program."""

    deputy: DeputyProgram
