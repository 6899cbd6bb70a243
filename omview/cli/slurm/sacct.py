"""`sacct`: lists jobs, also those that have ended."""

from __future__ import annotations

import copy
import os
import time
from collections.abc import Callable

from omview.cli.slurm import batch_jobs, option_variables, values
from omview.cli.slurm.batch_jobs import BatchJob
from omview.cli.slurm.layout import duration, moment, show, size
from omview.cli.slurm.options import Given, Options, unsupported
from omview.own_slurm import CLUSTER

USAGE = "sacct [OPTIONS]"
OPTIONS = Options(
    "j,jobs= name= s,state= u,user= S,starttime= E,endtime= o,format= b,brief n,noheader p,parsable P,parsable2 "
    "X,allocations M,clusters= units= e,helpformat"
)
USUAL = ["JobID", "JobName", "Partition", "Account", "AllocCPUS", "State", "ExitCode"]
BRIEF = ["JobID", "State", "ExitCode"]
_UNITS_S = {"seconds": 1, "minutes": 60, "hours": 3600, "days": 86400, "weeks": 604800}
_NOT_RECORDED = """AveRSS MaxVMSize AveVMSize MaxDiskRead MaxDiskWrite AveDiskRead AveDiskWrite MaxPages AvePages
AveCPU MinCPU UserCPU SystemCPU NTasks"""
"""These are empty, as most of them are in Slurm's line for a whole job."""
_NEED_DETAILS = {"Account", "QOS", "Comment", "WorkDir"}
_STEPS = "batch", "0"
_OF_STEPS = {"MaxRSS", "TotalCPU"}
"""Tools look for these in the lines of steps, so a job that has run gets one step, 0, that stands for all of it."""


def _cpu_time(cpu_s: float | None) -> str:
    """Write 00:01.250 below an hour, and else 01:30:00 or 2-00:00:00."""
    if not cpu_s or cpu_s >= 3600:
        return duration(int(cpu_s or 0), padded=True)
    minutes, ms = divmod(int(cpu_s * 1000), 60_000)
    return f"{minutes:02}:{ms / 1000:06.3f}"


def _peak(size_bytes: int | None, unit: str) -> str:
    return "" if size_bytes is None else _memory(size_bytes, unit) if unit else f"{size_bytes >> 10}K"


def _memory(size_bytes: int, unit: str) -> str:
    if not (unit and size_bytes):
        return size(size_bytes)
    return f"{size_bytes / (1024 << 10 * 'KMGTP'.index(unit)):.2f}".removesuffix(".00") + unit


def _fields(user: str, unit: str) -> dict[str, tuple[int, Callable[[BatchJob], str]]]:
    """Return the width of each field, negative if it is aligned to the left, and how to write it."""
    return {
        "JobID": (-12, lambda job: job.id + job.step),
        "JobIDRaw": (-12, lambda job: f"{job.own_number}{job.step}"),
        "JobName": (10, lambda job: job.name),
        "Partition": (10, lambda _: CLUSTER),
        "Cluster": (10, lambda _: CLUSTER),
        "Account": (10, lambda job: job.told("account", "")),
        "QOS": (10, lambda job: job.told("qos", "")),
        "Comment": (14, lambda job: job.told("comment", "")),
        "WorkDir": (20, lambda job: job.told("cwd", "")),
        "User": (9, lambda _: user),
        "AllocCPUS": (10, lambda job: str(job.cores if job.started else 0)),
        "NCPUS": (10, lambda job: str(job.cores)),
        "ReqCPUS": (8, lambda job: str(job.cores)),
        "AllocNodes": (10, lambda job: "1" if job.started else "0"),
        "ReqTRES": (10, lambda job: job.resources),
        "AllocTRES": (10, lambda job: job.resources if job.started else ""),
        "CPUTime": (10, lambda job: duration(job.ran_s * job.cores, padded=True)),
        "CPUTimeRAW": (10, lambda job: str(job.ran_s * job.cores)),
        "NNodes": (8, lambda _: "1"),
        "NodeList": (15, lambda job: job.node or "None assigned"),
        "ReqMem": (10, lambda job: _memory(job.mem_bytes, unit)),
        "MaxRSS": (10, lambda job: _peak(job.peak_bytes, unit)),
        "TotalCPU": (10, lambda job: _cpu_time(job.cpu_s)),
        "State": (10, lambda job: job.state),
        "Reason": (22, lambda job: job.reason),
        "ExitCode": (8, lambda job: job.exit_code),
        "Elapsed": (10, lambda job: duration(job.ran_s, padded=True)),
        "ElapsedRaw": (10, lambda job: str(job.ran_s)),
        "Timelimit": (10, lambda job: duration(job.limit_s, padded=True) if job.limit_s else "UNLIMITED"),
        "Submit": (19, lambda job: moment(job.submitted, "Unknown")),
        "Start": (19, lambda job: moment(job.started, "Unknown")),
        "End": (19, lambda job: moment(job.ended, "Unknown")),
        **dict.fromkeys(_NOT_RECORDED.split(), (10, lambda _: "")),
    }


def main(words: list[str]) -> int:
    """Print the jobs that the options select."""
    given = option_variables.added(OPTIONS.parse(words), OPTIONS, option_variables.SACCT, os.environ)
    if given.rest:
        raise unsupported(f"the argument {given.rest[0]}")
    batch_jobs.check_users(given)
    if (unit := given.get("units").upper()) not in ("", *"KMGTP"):
        raise values.invalid("units", unit, "G")
    fields = _fields(batch_jobs.user(), unit)
    if "helpformat" in given:
        show(sorted(fields))
        return 0
    columns = [_column(word, fields) for word in _field_names(given)]
    cells = [fields[name][1] for name, _ in columns]
    steps = "allocations" not in given and any(name in _OF_STEPS for name, _ in columns)
    found = _selected(given, details=any(name in _NEED_DETAILS for name, _ in columns), steps=steps)
    found = _with_steps(found, given.items("jobs")) if steps else found
    table = [[cell(job) for cell in cells] for job in found]
    heading = [] if "noheader" in given else [[name for name, _ in columns]]
    if style := given.last_of("parsable", "parsable2"):
        show("|".join(row) + "|" * (style == "parsable") for row in heading + table)
        return 0
    widths = [width for _, width in columns]
    for names in heading:
        cut = [name[: abs(width)] for name, width in zip(names, widths, strict=True)]
        show([_line(cut, widths), _line(["-" * abs(width) for width in widths], widths)])
    show(_line(row, widths) for row in table)
    return 0


def _field_names(given: Given) -> list[str]:
    return BRIEF if given.last_of("format", "brief") == "brief" else given.items("format") or USUAL


def _column(word: str, fields: dict[str, tuple[int, Callable[[BatchJob], str]]]) -> tuple[str, int]:
    """Return the name and width of a field such as state%20."""
    typed, sign, width = word.partition("%")
    name = next((name for name in fields if name.lower() == typed.lower()), "")
    if not name or (sign and not (values.is_number(width.removeprefix("-")) and 0 < abs(int(width)) < 10_000)):
        raise unsupported(f"the field {word}")
    return name, int(width) if sign else fields[name][0]


def _line(cells: list[str], widths: list[int]) -> str:
    line = ""
    for cell, width in zip(cells, widths, strict=True):
        cut = cell if len(cell) <= abs(width) else f"{cell[: abs(width) - 1]}+"
        line += f"{cut.rjust(width) if width > 0 else cut.ljust(-width)} "
    return line


def _selected(given: Given, details: bool, steps: bool) -> list[BatchJob]:
    asked = given.items("jobs")
    parts = (one.partition(".") for one in asked)
    ids = values.job_ids([job for job, dot, step in parts if not dot or (steps and step in _STEPS)])
    now = time.time()
    since = moment_of("starttime", given.get("starttime", "today"), now) if "starttime" in given or not asked else 0.0
    until = given.get("endtime", "now")
    last = float("inf") if until == "now" else moment_of("endtime", until, now)  # the home's clock may be ahead
    states = batch_jobs.states(given.items("state") or ["all"])
    found = batch_jobs.find(ids, given.items("name"), since=since, details=details) if ids or not asked else []
    return [job for job in found if job.state in states and job.submitted <= last]


def _with_steps(found: list[BatchJob], asked: list[str]) -> list[BatchJob]:
    """Return the lines of the jobs, each with one for the step that stands for it, or for those that were named."""
    words, lines = set(asked), []
    for job in found:
        names = {job.id, str(job.number), str(job.own_number)}
        named = [step for step in _STEPS if any(f"{name}.{step}" in words for name in names)]
        lines += [job] * (not named or bool(names & words))
        for step in (named or ["0"]) if job.started else ():
            lines.append(line := copy.copy(job))
            line.step = f".{step}"
    return lines


def moment_of(option: str, text: str, now: float) -> float:
    """Read today, now, now-2days or 2027-01-31[T14:00[:30]], and return the seconds since 1970."""
    if text in ("today", "midnight"):
        return time.mktime((*time.localtime(now)[:3], 0, 0, 0, 0, 0, -1))
    if text == "now":
        return now
    if text.startswith("now-"):
        unit = text[4:].lstrip("0123456789")
        amount = text[4 : len(text) - len(unit)]
        unit_s = _UNITS_S.get(f"{unit.removesuffix('s')}s" if unit else "seconds")
        if unit_s and values.is_number(amount):
            return now - int(amount) * unit_s
    date, _, clock = text.partition("T")
    parts = date.split("-") + (clock.split(":") if clock else [])
    if (
        date.count("-") != 2
        or len(parts) not in (3, 5, 6)
        or not all(one.isdecimal() and len(one) < 5 for one in parts)
    ):
        raise values.invalid(option, text, "2027-01-31T14:00, today or now-2days")
    year, month, day, hour, minute, second = [*map(int, parts), 0, 0, 0][:6]
    return time.mktime((year, month, day, hour, minute, second, 0, 0, -1))
