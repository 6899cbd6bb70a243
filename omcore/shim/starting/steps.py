"""The steps by which a new process becomes a job's first one, as one table for every start.

A step is a list of calls of the C library, so that a child without Python can take it: see `vfork.py`.  The few that
need Python, such as those for a terminal or for further descriptors, make the start a fork.
"""

from __future__ import annotations

import os
import resource
import struct
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import msgspec

from omcore.host.linux import syscalls
from omcore.host.linux.call_numbers import NATIVE, NO_SUCH_CALL
from omcore.host.linux.syscalls import OPENED, LibraryCall
from omcore.host.linux.thread_settings import CPUS, DUMP, FILES, IO, OOM, PERSONALITY, SCHEDULER, SLACK, Settings, look
from omcore.shim.inherited import first_process
from omcore.shim.namespaces import Hardening
from omcore.shim.protocol import JobStart
from omcore.shim.stdio import Relay

OPTIONAL = ""
"""The name of a step that is taken as far as this node allows it."""
_F_SETFL, _IOPRIO_OF_PROCESS, _LAST_DESCRIPTOR = 4, 1, (1 << 31) - 1
_MASK_BYTES = 1024  # for 8,192 processors


class StartStep(msgspec.Struct, frozen=True):
    """One step of a start.  Its name and subject say in an error what has failed.

    A call may be made although an earlier one of its step has failed, so that must do no harm.
    """

    name: str
    subject: str
    calls: Sequence[LibraryCall] = ()
    in_python: Callable[[int], None] | None = None  # a fork runs this instead; it gets a descriptor that must stay open


class StartSteps:
    """The table of one pod.  Its tasks differ in their programs and streams only, so the rest is worked out once."""

    def __init__(self, run: JobStart, hardening: Hardening) -> None:
        limits = {resource.RLIMIT_CORE: hardening.core} | {number: (soft, hard) for number, soft, hard in run.limits}
        files = limits.pop(resource.RLIMIT_NOFILE, None)
        settings = _differing(dict(run.settings))
        self._before_files = [
            *(step for number, limit in limits.items() for step in _limit(number, *limit)),
            *_priorities(settings),
            StartStep("cwd", run.cwd, [("chdir", _path(run.cwd))]),
            StartStep("setup", "", [("umask", run.umask), syscalls.BECOME_SUBREAPER]),
            *([StartStep("setup", "", syscalls.calls_without_privileges())] if hardening.userns else ()),
        ]
        self._after_files = [
            *_settings_in_proc(settings),
            *(_limit(resource.RLIMIT_NOFILE, *files) if files else ()),  # only now: a descriptor may be above it
            StartStep(OPTIONAL, "", syscalls.calls_for_signals(run.ignored)),
        ]

    def of(self, run: JobStart, relay: Relay) -> list[StartStep]:
        """Return all that lies between the creation of a process and the execution of this job's command."""
        return [
            StartStep("setup", "", [("setpgid", 0, 0)]),
            *_streams(relay),
            *self._before_files,
            *_files(run, relay),
            *self._after_files,
            *(step for name in run.programs for step in _required(name, run)),
        ]


def paths_of(name: str, environment: dict[bytes, bytes]) -> list[str]:
    """Return where a shell would look for a program."""
    places = os.fsdecode(environment.get(b"PATH", os.defpath)).split(":")
    return [name] if "/" in name else [os.path.join(place or ".", name) for place in places]


def likely_path(name: str, run: JobStart) -> bytes:
    """Return the first of a program's paths that is executable; else one whose error says why there is none."""
    paths = [_path(one) for one in paths_of(name, run.environment)]
    if len(paths) > 1:
        for mode in (os.X_OK, os.F_OK):
            for path in paths:
                if os.access(os.path.join(_path(run.cwd), path), mode):
                    return path
    return paths[0]


def _path(text: str) -> bytes:
    """C would end a path at a zero byte, and reach another file.  No file has the empty name."""
    return b"" if "\0" in text else os.fsencode(text)


def _required(name: str, run: JobStart) -> Iterator[StartStep]:
    """Fail unless a shell would find this program, or has inherited a function of that name."""
    if b"BASH_FUNC_%s%%%%" % os.fsencode(name) not in run.environment:
        yield StartStep("exec", name, [("access", likely_path(name, run), os.X_OK)])


def _streams(relay: Relay) -> Iterator[StartStep]:
    if pty := relay.pty:
        yield StartStep("setup", "", in_python=lambda _: os.tcsetpgrp(pty.slave, os.getpid()))
    ends = (pty.slave if pty and fd in relay.tty else relay.job_fds[fd] for fd in (0, 1, 2))
    yield StartStep("setup", "", [("dup2", end, fd) for fd, end in enumerate(ends)])


def _files(run: JobStart, relay: Relay) -> Iterator[StartStep]:
    """Close the shim's descriptors, so that no path can lead through one, and open the job's."""
    descriptors, output = run.descriptors, ""
    close_all: LibraryCall = ("syscall", NATIVE["close_range"], 3, _LAST_DESCRIPTOR, 0)
    calls = [] if any(one.number > 2 for one in descriptors) else [close_all]
    ends = {number: channel.job_end for number, channel in relay.channels.open.items()} | relay.redirections.named.fds
    yield StartStep("setup", "", calls, partial(first_process.take_descriptors, descriptors, ends))
    for one in descriptors:
        if one.kind == "no input":  # some programs would take an empty pipe for their input
            yield StartStep("setup", "", [("open", b"/dev/null", os.O_RDONLY), ("dup2", OPENED, 0), ("close", OPENED)])
        elif one.kind == "output" and one.path == output:
            yield StartStep("output", output, [("dup2", 1, 2)])
        elif one.kind == "output":
            yield from _output(output := one.path, one.number, one.append, run.cwd)
    if run.redirections and (own_input := run.redirections.own_input):
        path = first_process.path_of_input(own_input)
        yield StartStep("input", path, in_python=lambda _: first_process.take_input(own_input))


def _output(path: str, number: int, append: bool, cwd: str) -> Iterator[StartStep]:
    """Open a file as a shell's redirection does.  Both streams append, so they may share it under any names."""
    if (directory := os.path.dirname(path)) and not os.path.isdir(os.path.join(cwd, directory)):
        yield StartStep("output", path, in_python=lambda _: os.makedirs(directory, exist_ok=True))
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOCTTY | (0 if append else os.O_TRUNC)
    opening = ("open", _path(path), flags | os.O_NONBLOCK, 0o666)  # the shim must not wait for a named pipe's reader
    blocking = ("fcntl", OPENED, _F_SETFL, os.O_APPEND)
    yield StartStep("output", path, [opening, blocking, ("dup2", OPENED, number), ("close", OPENED)])


def _limit(number: int, soft: int, hard: int) -> Iterator[StartStep]:
    """Set a resource limit, capped at our own hard limit if that cannot be raised."""
    soft, hard = soft % (1 << 64), hard % (1 << 64)  # -1 means unlimited too

    def setting(*limit: int) -> list[LibraryCall]:
        return [("setrlimit", number, struct.pack("2Q", *limit))]

    try:
        own = resource.getrlimit(number)
    except ValueError, OverflowError:  # the kernel refuses it too, and that is reported
        own = (0, 0)
    if (soft, hard) != own:
        ceiling = hard if own[1] == resource.RLIM_INFINITY else own[1]
        yield StartStep("limit", str(number), setting(min(soft, ceiling), ceiling))
        if ceiling != hard:
            yield StartStep(OPTIONAL, "", setting(soft, hard))


def _differing(wanted: Settings) -> Settings:
    own = look(0, (CPUS, IO, SCHEDULER, OOM, SLACK, DUMP))
    return {name: value for name, value in wanted.items() if value != own.get(name)}


def _priorities(settings: Settings) -> Iterator[StartStep]:
    for name, value in settings.items():
        try:
            if calls := _calls_for_setting(name, value):
                yield StartStep(OPTIONAL, "", calls)
        except ValueError, struct.error:  # a value that this node does not understand
            continue


def _calls_for_setting(name: str, value: str) -> list[LibraryCall]:
    if name == CPUS:
        here = os.sched_getaffinity(0)
        mask = sum(1 << cpu for cpu in set(map(int, value.split(","))) & here or here)
        return [("sched_setaffinity", 0, _MASK_BYTES, mask.to_bytes(_MASK_BYTES, "little"))]
    if name == IO:
        return [("syscall", NATIVE.get("ioprio_set", NO_SUCH_CALL), _IOPRIO_OF_PROCESS, 0, int(value))]
    if name == SCHEDULER:
        policy, priority, nice = map(int, value.split())
        return [
            ("sched_setscheduler", 0, policy, struct.pack("i", priority)),
            ("setpriority", os.PRIO_PROCESS, 0, nice),
        ]
    if name == SLACK:
        return [("prctl", syscalls.PR_SET_TIMERSLACK, int(value), 0, 0, 0)]
    return [("personality", int(value, 16))] if name == PERSONALITY else []


def _settings_in_proc(settings: Settings) -> Iterator[StartStep]:
    """Only a dumpable process owns its files in /proc.  Nothing of the job is in this pod yet."""
    for name in (one for one in (OOM, DUMP) if one in settings):
        text = os.fsencode("0x" * (name == DUMP) + settings[name])
        calls: list[LibraryCall] = [
            ("prctl", syscalls.PR_SET_DUMPABLE, 1, 0, 0, 0),
            ("open", b"/proc/self/" + FILES[name].encode(), os.O_WRONLY),
            ("prctl", syscalls.PR_SET_DUMPABLE, 0, 0, 0, 0),
            ("write", OPENED, text, len(text)),
            ("close", OPENED),
        ]
        if name == DUMP:  # it belongs to the memory, which a vfork shares with the shim
            yield StartStep(OPTIONAL, "", in_python=partial(_make_optional_calls, calls))
        else:
            yield StartStep(OPTIONAL, "", calls)


def _make_optional_calls(calls: list[LibraryCall], _: int) -> None:
    syscalls.make_calls(calls, optional=True)
