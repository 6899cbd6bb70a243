"""The CPU time and memory that work has used."""

from __future__ import annotations

from typing import Annotated

import msgspec

MOST_CPU_S = 1e13
MOST_BYTES = 1 << 60
MOST_POINTS = 240
MOST_MARKS = 64

CpuSeconds = Annotated[float, msgspec.Meta(ge=0, le=MOST_CPU_S)]
Bytes = Annotated[int, msgspec.Meta(ge=0, le=MOST_BYTES)]
Age = Annotated[float, msgspec.Meta(ge=0, le=1e11)]


class Reading(msgspec.Struct, frozen=True):
    """What one copy of a job has used so far, with the copies from whose images it continues."""

    copy: int  # differs from one pod to the next; 0: its shim does not count
    task: int  # of a series, whose tasks are counted one by one; or 0
    began_s: CpuSeconds  # of `cpu_s`, what came with its images
    cpu_s: CpuSeconds
    peak_bytes: Bytes
    rss_bytes: Bytes = 0  # the most since the last reading
    age_s: Age = 0.0  # of its sample


class Point(msgspec.Struct, frozen=True, array_like=True):
    """A moment in the life of a job with its parts."""

    age_s: Age
    cpu_s: CpuSeconds  # up to then
    rss_bytes: Bytes  # the most since the point before


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """A job has moved to a node, or has resumed there from an image."""

    age_s: Age
    node: Annotated[str, msgspec.Meta(max_length=256)]


class Life(msgspec.Struct, frozen=True):
    """The use of a job from its start on.  The longer it lives, the further apart the points are."""

    points: Annotated[tuple[Point, ...], msgspec.Meta(max_length=MOST_POINTS)] = ()
    marks: Annotated[tuple[Mark, ...], msgspec.Meta(max_length=MOST_MARKS)] = ()  # the latest


class Needs(msgspec.Struct, frozen=True):
    """The most that one of a list's ended tasks has needed of each, and the CPU time of all of them."""

    peak_bytes: Bytes = 0  # 0: none was measured
    cores: float = 0.0  # on average over its run
    took_s: float = 0.0
    cpu_s: float = 0.0

    def with_run(self, cpu_s: float, peak_bytes: int, took_s: float) -> Needs:
        """Return these with one more run."""
        cores = cpu_s / max(took_s, 0.001)
        return Needs(
            max(self.peak_bytes, peak_bytes), max(self.cores, cores), max(self.took_s, took_s), self.cpu_s + cpu_s
        )
