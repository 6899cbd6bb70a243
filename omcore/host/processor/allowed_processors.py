"""Decides from a job's history which processors it may move to.  "Here" in the messages is the destination.  Pure."""

from __future__ import annotations

from omcore.host.processor.features import V3, in_words
from omcore.host.processor.kind import ProcessorKind
from omcore.host.processor.past_processors import MOST_KINDS, History

SAME_KIND = "Choose a node with the same kind of processor."
COMMON = "Start it with: omview run --processor common"
TRACED_WORKER = (
    "it shares pipes or semaphores with its job, and such a worker cannot be traced for another kind of processor",
    "Choose a node whose processor has all that this one has, and do not use --processor common.",
)
TRACED_JOB = "its job is traced, because it has run on a processor with more instructions", "Move all of the job."
"""The reason and hint for refusing to move a part of a traced job."""


class Unfit(Exception):
    """A job cannot run on a processor, or with the vDSO of its kernel."""

    def __init__(self, text: str, hint: str = SAME_KIND, transient: bool = False) -> None:
        super().__init__(text)
        self.text, self.hint = text, hint
        self.transient = transient  # trying again in a moment may help


def is_plain(history: History, dest: ProcessorKind) -> bool:
    """Return whether the job can run on processor `dest` without being changed or traced."""
    return dest.layout == history.last.layout and not history.lacking(dest) and not history.hidden(dest)


def check(history: History, dest: ProcessorKind) -> None:
    """Raise `Unfit` if the job must not move to processor `dest`."""
    if dest == history.last:
        return
    if basic := history.lacking(dest) & V3:
        text = f"The processor here lacks {in_words(basic)}, and could compute wrong results without a fault"
        raise Unfit(text, "Choose a node with a processor of level x86-64-v3 (Haswell, Zen) or newer.")
    if history.mode == "own" and not is_plain(history, dest):
        raise Unfit("The processor here is of another kind, and the job was started with --processor own")
    if history.barred_from(dest) and not history.rescued_by(dest):
        raise Unfit("The job has needed an instruction that the processor here lacks")
    if dest not in history.met and len(history.met) == MOST_KINDS:
        raise Unfit(f"The job has run on {MOST_KINDS} kinds of processors, and the one here would be one more")


def needs_consent(history: History, dest: ProcessorKind) -> bool:
    """Return whether a move to `dest` must be manual: a program that the job starts could test the CPU and quit."""
    return history.mode == "auto" and not dest.covers(history.met[0]) and not dest.covers(history.last)


def may_balance(history: History, dest: ProcessorKind) -> bool:
    """Return whether the balancer may try to send the job to processor `dest`."""
    try:
        check(history, dest)
    except Unfit:
        return False
    return not needs_consent(history, dest)


def is_one_way(source: ProcessorKind, dest: ProcessorKind) -> bool:
    """Return whether a job that moves from processor `source` to `dest` can never return."""
    return bool(dest.features & ~source.features & V3)


def difference(source: ProcessorKind, dest: ProcessorKind, name: str) -> str:
    """Describe in one sentence how the processor of node `name` differs, and what that means for incoming jobs."""
    less, more = source.features & ~dest.features, dest.features & ~source.features
    if less & V3:
        return f"{name} lacks {in_words(less & V3)}: its jobs can leave, but there is no way back"
    if is_one_way(source, dest):
        return f"{name} adds {in_words(more)}: it takes jobs, but there is no way back"
    if less:
        return f"{name} lacks {in_words(less)}: it takes jobs that do not use that"
    if more:
        return f"{name} adds {in_words(more)}: a job that begins to use that cannot return"
    return f"{name} stores its registers in another way: jobs can come and go" if source != dest else ""
