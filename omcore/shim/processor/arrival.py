"""Checks a job that comes from another kind of processor, and fits it to this one before it runs."""

from __future__ import annotations

from typing import Any

from omcore.capture.kinds.memory import attributes
from omcore.capture.tracing import stops
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.thread_hold import ThreadHold
from omcore.host.processor import allowed_processors
from omcore.host.processor.allowed_processors import Unfit
from omcore.host.processor.kind import PKRU, ProcessorKind
from omcore.host.processor.past_processors import History
from omcore.shim.processor import debuggers, loader, registers, signal_frames

_X86 = ptrace.MACHINES["x86_64"]


class ProcessorArrival:
    """The processor checks for one restore.  The methods raise Unfit, OSError or ValueError.

    For a trial restore (a rehearsal), `dest` is the real destination's processor, so that any refusal comes while the
    original still exists.
    """

    def __init__(self, saved: dict[str, Any], dest: ProcessorKind) -> None:
        # Images that name no processor come only from one that this one can stand in for.
        self._history = History.parse(saved["processor"]) if saved["processor"] else History(dest)
        self._source, self._dest, self._saved = self._history.last, dest, saved

    def check_images(self, images: int) -> None:
        """Check that the images fit the destination's processor, before CRIU runs."""
        allowed_processors.check(self._history, self._dest)
        if self._source.layout != self._dest.layout:
            registers.check_images(images, self._source, self._dest)
            if PKRU not in self._dest.layout and attributes.has_keys(self._saved):
                raise Unfit("it uses memory protection keys, which the other processor lacks")

    def fit(self, images: int, found: list[procfs.Stat], verify: bool) -> History:
        """Adapt the stopped, compared copy to this processor; return the updated record of the job's processors."""
        if verify or self._source != self._dest:
            for task in found:
                if not task.ended:
                    self._fit_process(images, task)
        self._history.arrive(self._dest)
        return self._history

    def _fit_process(self, images: int, task: procfs.Stat) -> None:
        who = f"{task.name} {task.pid}"
        try:
            if debuggers.is_32_bit(task.pid) and allowed_processors.is_plain(self._history, self._dest):
                return
            if self._history.lacking(self._dest) and (why := debuggers.why_untraceable(task.pid)):
                raise Unfit(f"{why}, so it cannot be traced for instructions that the other processor lacks")
            if not stops.wait_until_stopped(task.pid):
                raise ptrace.SeizeError("it does not stop")
            with ThreadHold() as hold:
                hold.take_stopped([task.pid])
                registers.check_copy(images, list(hold.threads), self._source)
                if self._source.layout != self._dest.layout:
                    self._change_layout(task.pid, list(hold.threads))
            stops.wait_until_stopped(task.pid)
        except Unfit as error:
            raise Unfit(f"{who} {error.text}", error.hint, error.transient) from error
        except ptrace.SeizeError as error:
            raise Unfit(f"{who} cannot be fitted to another processor: {error}") from error

    def _change_layout(self, pid: int, threads: list[int]) -> None:
        places = [_X86.get(ptrace.registers(thread, _X86), "pc") for thread in threads]
        faulted = [address for address, _ in self._history.faults]
        loader.check_outside(pid, [place for place in places if place not in faulted])
        interrupted = signal_frames.convert(pid, self._source, self._dest)
        loader.widen(pid, places + interrupted, self._source, self._dest)
        if PKRU not in self._source.layout:
            registers.give_usual_rights(threads)
