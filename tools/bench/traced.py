"""For `make bench-migrate`: the speed that a job loses while it is traced, beside untraced runs in turn."""

from __future__ import annotations

import asyncio
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from omcore.host.linux import procfs
from omcore.host.processor import cpuid
from omcore.host.processor.features import AVX512, BITS
from omcore.host.processor.kind import ProcessorKind
from omcore.host.processor.past_processors import History
from omcore.pods.control.events import Ended, Output, PodEvent
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import PodSpec
from omcore.types import JobId, RunSpec
from tools.bench.judge import Number
from tools.bench.lab import PYTHON

TRACED_ROUNDS = 25
COMPUTING_LOSS, MAKE_LOSS = 2.0, 10.0  # percent
SOURCE = Path(__file__).parents[2] / "tests/shim/processor/program.c"
FILES = 12
NUMPY = {
    "numpy's matrix product": "a = numpy.ones((1500, 1500))\nfor _ in range(20): a @ a",
    "numpy's exp": "a = numpy.linspace(0, 9, 10**5)\nfor _ in range(10000): numpy.exp(a)",
}


def traced(rounds: int) -> Iterator[Number]:
    """A loop in Python, and `make -j4` of small C files, under both kinds of tracing; then numpy without AVX-512."""
    if (here := cpuid.this_kind()) is None:
        return
    abroad = History(ProcessorKind(here.features | BITS["3DNow"], here.layout))
    abroad.arrive(here)
    histories = {"": History(here), "traced": abroad}
    if cpuid.can_fault():
        histories["common"] = History(here, "common", here.features & ~BITS["RDRAND"])
    with tempfile.TemporaryDirectory(dir="/dev/shm") as place:
        objects = " ".join(f"{number}.o" for number in range(FILES))
        Path(place, "Makefile").write_text(f"all: {objects}\n%.o:\n\tgcc -w -O2 -c {SOURCE} -o $@\n")
        for name, command, goal in (
            ("computing", (PYTHON, "-c", "sum(n * n for n in range(8_000_000))"), COMPUTING_LOSS),
            ("make -j", ("make", "-rsB", "-j4"), MAKE_LOSS),
        ):
            yield from _losses(name, place, command, histories, rounds, goal)
        if "common" in histories and here.features & AVX512:
            narrow = {"": History(here), "common": History(here, "common", here.features & ~AVX512)}
            for name, code in NUMPY.items():
                yield from _losses(name, place, ("python3", "-c", f"import numpy\n{code}"), narrow, 3, None)


def _losses(
    name: str, place: str, command: Sequence[str], histories: dict[str, History], rounds: int, goal: float | None
) -> Iterator[Number]:
    times: dict[str, list[float]] = {how: [] for how in histories}
    for turn in range(rounds):
        for how in sorted(histories, reverse=bool(turn % 2)):
            times[how].append(asyncio.run(_seconds(place, command, histories[how], is_traced=bool(how))))
    plain = times.pop("")
    for how, seconds in times.items():
        loss = statistics.median(100 * (1 - one / other) for one, other in zip(plain, seconds, strict=True))
        yield Number(f"{name}, {how}", loss, goal, "% of speed", f"untraced {statistics.median(plain):.2f} s")


async def _seconds(place: str, command: Sequence[str], history: History, is_traced: bool) -> float:
    events: asyncio.Queue[PodEvent] = asyncio.Queue()
    spec = PodSpec(JobId("0" * 32), Path(place, "pod"), None, None, processor=str(history.last))
    pod = await Pod.create(spec, events.put_nowait)
    try:
        began = time.monotonic()
        pid = await pod.start(RunSpec(tuple(command), place, ("PATH=/usr/bin:/bin",)), history=str(history))
        assert (procfs.status(pid)["TracerPid"] != "0") == is_traced
        said = b""
        while not isinstance(event := await events.get(), Ended):
            said += event.data if isinstance(event, Output) else b""
        assert event.status == 0, said
        return time.monotonic() - began
    finally:
        await pod.retire()
