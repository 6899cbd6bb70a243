"""Preflight checks for a move between different x86-64 processors; "here" in the texts is the destination.

These checks see only a running job.  The pod at the destination decides again, by the frozen job's registers.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator

import msgspec

from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.host.processor import allowed_processors
from omcore.host.processor.features import BITS, in_words
from omcore.host.processor.kind import ProcessorKind
from omcore.host.processor.past_processors import History
from omcore.preflight.job_facts import Task
from omcore.preflight.obstacles import ON_REQUEST
from omcore.shim.processor.debuggers import why_untraceable
from omcore.types import Check

_RECENT_S, _BEGINNING_S = 0.5, 1.0
_ANY = "The balancer needs: omview run --processor any"


class ProcessorUse(msgspec.Struct, frozen=True):
    """The facts that restrict which processors a job can run on."""

    history: str = ""  # of `omcore.host.processor.past_processors`; "": its processor was not known
    avx512: str = ""  # a process that uses it now
    untraceable: str = ""  # a process, and the reason


def use_of(history: str, tasks: list[Task]) -> ProcessorUse:
    """Return how a job's running processes use the processor.  Blocking."""
    wide = (f"{task.name} {task.pid}" for task in tasks if any(map(_uses_avx512, procfs.threads(task.pid))))
    tracing = (f"{task.name} {task.pid} {why}" for task in tasks if (why := why_untraceable(task.pid)))
    return ProcessorUse(history, clean(next(wide, ""), 40), clean(next(tracing, ""), 100))


def _uses_avx512(thread: int) -> bool:
    """Return whether the kernel recently saved a thread's AVX-512 registers.  New or restored ones inherit the time."""
    with contextlib.suppress(OSError, KeyError, ValueError):
        task = f"{thread}/task/{thread}"
        ago_s = int(procfs.parse_table(procfs.read(task, "arch_status"))["AVX512_elapsed_ms"]) / 1000
        age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - procfs.stat(task).start / os.sysconf("SC_CLK_TCK")
        return 0 <= ago_s < min(_RECENT_S, age_s - _BEGINNING_S)
    return False


def checks(history: History, use: ProcessorUse, dest: ProcessorKind) -> Iterator[Check]:
    """Yield at most one check: why the job cannot run on the destination's processor, or how the two differ."""
    try:
        allowed_processors.check(history, dest)
        if use.avx512 and history.last.features & ~dest.features & BITS["AVX512F"]:
            raise allowed_processors.Unfit(
                f"{clean(use.avx512, 40)} uses AVX-512, which the processor here lacks", allowed_processors.COMMON
            )
        if use.untraceable and dest != history.last and (lacking := history.lacking(dest)):
            text = f"{clean(use.untraceable, 100)}, so it cannot be traced, and the processor here lacks"
            raise allowed_processors.Unfit(f"{text} {in_words(lacking)}")
    except allowed_processors.Unfit as unfit:
        yield Check.refusal("cpu", unfit.text, unfit.hint)
        return
    if text := allowed_processors.difference(history.last, dest, "The processor here"):
        if allowed_processors.is_one_way(history.last, dest):
            yield Check.warning("cpu_one_way", text)
        elif allowed_processors.needs_consent(history, dest):
            yield Check.warning(ON_REQUEST, text, _ANY)
        else:
            yield Check.warning("cpu_differs", text)
