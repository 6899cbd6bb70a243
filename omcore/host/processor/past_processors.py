"""Records the processors that a job has run on.  The record travels as text in its images and requirements.  Pure."""

from __future__ import annotations

from omcore.host.processor.kind import MOST_CHARS, ProcessorKind, kind_of

MODES = ("auto", "any", "common", "own")
MOST_KINDS = _MOST_FAULTS = 32


class History:
    """The processors a job has run on.  `mode`: from `run --processor`.  `shown`: CPUID's features in mode "common"."""

    def __init__(self, first: ProcessorKind, mode: str = "auto", shown: int = 0) -> None:
        self.mode, self.shown = mode, shown
        self.met = [first]
        self.last = first
        self.faults: list[
            tuple[int, ProcessorKind]
        ] = []  # the address of an instruction, and a kind that could not run it
        self.waits_at = 0  # such an address, while a thread is stopped at it

    @classmethod
    def parse(cls, text: object) -> History:
        """Parse a processor history from its `str` form; raises ValueError.  Later versions may append fields."""
        if not isinstance(text, str) or len(text) > 2 * MOST_KINDS * MOST_CHARS:
            raise ValueError("the list of its processors is damaged")
        try:
            mode, shown, kinds, last, faults, waits_at, *_ = text.split(";")
            met = [ProcessorKind.parse(word) for word in kinds.split(" ", MOST_KINDS - 1)]
            history = cls(met[0], MODES[MODES.index(mode)], int(shown, 16))
            history.met, history.last, history.waits_at = met, met[int(last)], int(waits_at, 16)
            pairs = (word.split(":") for word in faults.split()[-_MOST_FAULTS:])
            history.faults = [(int(address, 16), met[int(index)]) for address, index in pairs]
        except (ValueError, IndexError) as error:
            raise ValueError("the list of its processors is damaged") from error
        return history

    def __str__(self) -> str:
        kinds = " ".join(map(str, self.met))
        faults = " ".join(f"{address:x}:{self.met.index(kind)}" for address, kind in self.faults)
        return f"{self.mode};{self.shown:x};{kinds};{self.met.index(self.last)};{faults};{self.waits_at:x}"

    def arrive(self, kind: ProcessorKind) -> None:
        """Note that the job runs on this kind of processor from now on."""
        self.met += [kind] if kind not in self.met else []
        self.last, self.waits_at = kind, 0

    def fail(self, address: int) -> bool:
        """Record an illegal instruction at this address; True if another kind of processor may be able to run it."""
        if (address, self.last) not in self.faults:
            self.faults = [*self.faults, (address, self.last)][-_MOST_FAULTS:]
        return bool(self._candidates(address))

    def lacking(self, kind: ProcessorKind) -> int:
        """Return the features that the job may rely on and that this processor lacks."""
        lacking = 0
        for one in self.met:
            lacking |= one.features & ~kind.features
        return lacking

    def hidden(self, kind: ProcessorKind) -> int:
        """Return the features of this processor that must be hidden from the job."""
        return kind.features & ~self.shown if self.mode == "common" else 0

    def rescued_by(self, kind: ProcessorKind) -> bool:
        """Return whether the job is stopped at an illegal instruction that this processor may support."""
        return bool(self.waits_at) and any(map(kind.covers, self._candidates(self.waits_at)))

    def barred_from(self, kind: ProcessorKind) -> bool:
        """Return whether the job has needed an instruction that this processor lacks."""
        return any(failed.covers(kind) and self._candidates(address) for address, failed in self.faults)

    def _candidates(self, address: int) -> list[ProcessorKind]:
        failed = [kind for place, kind in self.faults if place == address]
        return [kind for kind in self.met if not any(one.covers(kind) for one in failed)]


def new_history(processor: str, mode: str = "auto") -> str:
    """Return the history of a program that ran only on `processor` and saw all its features; "" if that is unknown."""
    kind = kind_of(processor)
    return str(History(kind, "any" if mode == "common" else mode)) if kind else ""


def history_of(text: str) -> History | None:
    """Parse a processor history from a pod or another node; return None if it is empty or invalid."""
    try:
        return History.parse(text)
    except ValueError:
        return None
