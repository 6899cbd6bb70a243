"""The calls that an engine makes to a pod's shim, and the phases of a pod.

A running job keeps its shim through an update, so calls only gain fields, beginning with those of 0.2.0.
A new field must be confirmed: see `safeguards.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, NotRequired, TypedDict

Phase = Literal["empty", "running", "dumping", "frozen", "restoring", "restored", "ended"]


class Call(TypedDict):
    """A call without arguments, and what all others have.  The connection adds an "id", which the reply repeats."""

    op: str


class StartCall(Call):
    """Start the job.  `run` has the fields of `RunSpec`."""

    run: dict[str, Any]
    leased: bool  # the pod's lock file has a deadline: see `lease.py`


class NextCall(Call):
    """Start the task of a series that follows the task `after`, or with `task` 0 end the series."""

    after: int
    task: int
    command: Sequence[str]  # empty: that of the first task
    programs: Sequence[str]
    variables: Sequence[str]  # "KEY=value", where they differ from the first task's
    outputs: list[dict[str, Any]]  # these take the place of its descriptors of the kind "output"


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


class CriuCall(Call):
    """A call that runs CRIU for at most `timeout` seconds."""

    argv: list[str]
    timeout: int


class Selection(TypedDict):
    """The temporary files that move with a job: see `control.pod.Scratch`."""

    elsewhere: list[str]
    since: int
    others: list[str]


class DumpCall(CriuCall, ImagesCall):
    """Save the job, and leave it frozen."""

    tcp: str
    lazy: bool
    scratch: Selection | None
    ahead: bool
    streamed: bool
    verify: bool
    hand_over: bool  # its copy will use home's files too, and gets its locks without a gap
    to_file: bool
    awaits_locks: NotRequired[bool]  # refuse with `short_lock` while it holds one
    passes_locks: NotRequired[bool]  # list them for the guards of its copy


class RecordCall(Call):
    """Begin a segment of the frozen job's undo log: see `Pod.record`."""

    serial: list[int]
    within: str
    room: int


class RestoreCall(CriuCall, ImagesCall):
    """Restore a job, and leave it stopped.  `fetch` is the command of the page daemon of a lazy move.

    `verify` to `destination` say how the copy is judged: see `Pod.restore` and `Pod.rehearse`.
    """

    fetch: list[str]
    tested_criu: bool
    leased: bool  # as in `StartCall`
    compare: bool  # always set, so that the comparison is confirmed
    verify: bool
    last_copy: bool
    free_bytes: int
    rehearsal: bool
    stand_ins: bool
    destination: str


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


class SavePartCall(CriuCall, ImagesCall):
    """Have the process of `PartCall` save the part.  `tty` to `in_turns` are those of `control.part.Streams`."""

    first: int
    scratch: Selection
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


class AdoptedTree(TypedDict):
    """What the image of an adopted program needs besides CRIU's: its streams, as for a part, and its processors."""

    tty: list[int]
    key: str
    terminal: list[int]  # a process that has it open, and its descriptor
    names: list[int | str]
    history: str
    relay: dict[str, Any]  # further entries for the state of its streams
    seekable: list[int]  # the streams in which its deputy seeks for it


class SaveProgramCall(CriuCall, ImagesCall):
    """Have `adoption/holder.py` save and hold its program."""

    parent: int  # to be held; 0: none
    patience: int
    probes: str  # the directory for CRIU's cache of kernel features


class CompleteProgramCall(Call):
    """Have it complete the image, for the surroundings that the held program was found in."""

    tree: AdoptedTree


class DeputyProgram(TypedDict):
    """What replaces an adopted program."""

    words: list[bytes]
    environment: list[bytes]
    name: bytes  # of the file in memory
    code: bytes
    keeps: list[list[int]]  # see `Seizure.replace`


class ReplaceProgramCall(Call, DeputyProgram):
    """Have `adoption/holder.py` put a deputy in the place of the saved program."""
