"""What the steps of a move need from the job that they move."""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

from omcore.handoff import inputs
from omcore.handoff.participant import Participant
from omcore.handoff.records import Epoch, Record
from omcore.jobs.move_terms import MoveTerms
from omcore.jobs.runner.copy_pods import CopyPods
from omcore.jobs.runner.ending import Ending
from omcore.jobs.runner.frozen_check import Frozen, SecondLook
from omcore.jobs.runner.network import RunnerNetwork
from omcore.jobs.runner.pod_options import PodOptions
from omcore.pods.control.pod import DumpReport, Pod
from omcore.preflight.steps import Seen
from omcore.shim.protocol import Scratch
from omcore.types import JobId, NodeId, Step


class Part(Protocol):
    """A job that is still a process in another job's pod, until its first move; see `moves/parts/leaver.py`."""

    pid: int
    shim_pid: int  # of the pod that it leaves
    worker: bool
    gone: bool  # a deputy has its place, and the images are the job
    over: bool  # it has been replaced or resumed
    whole: JobId  # the job that it leaves

    def seen(self) -> Seen:
        """Return what the part needs on another node."""

    async def save(self, images: Path, timeout: float, scratch: Scratch | None, streamed: bool = False) -> DumpReport:
        """Dump the part like a pod.  On CheckpointFailed it keeps running."""

    async def look_again(self, terms: MoveTerms) -> Frozen:
        """Judge the saved part, just before it is replaced; raises CheckpointFailed."""

    async def keep(self) -> None:
        """Have a streamed part held until `HeldPart` gives the verdict; raises OmError."""

    async def replace(self) -> None:
        """Replace the part with its deputy.  On CheckpointFailed the part is unchanged and still stopped."""

    async def let_go(self) -> None:
        """Resume the part in place, unless its deputy has replaced it."""


class JobCopy(Protocol):
    """`LocalCopy` as its source, destination and streams see it."""

    id: JobId
    machine: Participant
    pods: CopyPods
    pod_options: PodOptions
    network: RunnerNetwork
    part: Part | None
    ending: Ending
    second_look: SecondLook

    @property
    def record(self) -> Record | None:
        """The job's record on this node."""

    @property
    def pod(self) -> Pod | None:
        """The pod of the job's current copy."""

    def freezes(self, move: Epoch) -> bool:
        """Return whether the job is still to be frozen for this move, that is, not rolled back or ended."""

    def home(self) -> NodeId | None:
        """Return the job's home, according to its record."""

    def only_images(self, epoch: Epoch) -> None:
        """Tell the state machine that a part has no process left here and can resume only from images."""

    async def checkpointed(self) -> None:
        """Wait while the job is frozen for a checkpoint."""

    def report(self, epoch: Epoch, step: Step, done: int = 0, total: int = 0, frozen_s: float = 0.0) -> None:
        """Report a move's progress to the job's home."""

    def shipped_bytes(self, done: int, total: int) -> None:
        """Tell home how much of the images has been sent."""

    def feed(self, item: inputs.Input) -> None:
        """Feed an input to the state machine and execute its outputs in order."""

    async def let_go(self, epoch: Epoch, stopped: str) -> None:
        """Resume the pod's processes if it is in the phase `stopped`; harmless if they already run."""

    def drop_stream(self) -> None:
        """Abort any image transfer in progress; complete images are kept."""
