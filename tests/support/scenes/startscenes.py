"""A task that a vfork starts, beside the same command started by a fork of the shim."""

import asyncio
import os
import resource
import signal
import sys

from omcore.errors import PodError
from omcore.shim.starting.vfork import IS_POSSIBLE
from omcore.types import OutputFiles, RunSpec, replace
from tests.support.pods.kit import Sink, environment, home

LOOK = """
for file in limits personality oom_score_adj timerslack_ns coredump_filter comm cmdline environ; do
    cat /proc/$$/$file
done
cut -d' ' -f19,40,41 /proc/$$/stat; ionice -p $$; pwd; ls /proc/$$/fd
orphan=$( (sleep 60 >/dev/null & echo $!) ); cut -d' ' -f4 /proc/$orphan/stat; kill $orphan
exit 7
"""
LOW = {"io": str(3 << 13), "scheduler": "3 0 7", "oom": "300", "slack": "70000"}
GIVEN = {
    "nothing": {},
    "lowered": {
        "settings": tuple((LOW | {"cpus": str(max(os.sched_getaffinity(0))), "personality": "00040000"}).items()),
        "limits": ((resource.RLIMIT_NOFILE, 40, 50), (resource.RLIMIT_CORE, 1024, -1), (resource.RLIMIT_CPU, 60, 70)),
        "ignored": (signal.SIGHUP, signal.SIGPIPE, 33, 64),
        "blocked": (signal.SIGUSR1, 32, 64),
        "umask": 0o027,
        "cwd": "/usr",
    },
    "a filter for core files": {"settings": (("core", "00000013"),)},
    "more than the node gives": {
        "settings": (("scheduler", "1 50 -5"), ("io", str(1 << 13)), ("oom", "-500"), ("cpus", "4000")),
        "limits": (
            (resource.RLIMIT_NOFILE, -1, -1),
            (resource.RLIMIT_MEMLOCK, 4096, -1),
            (resource.RLIMIT_AS, 2 << 30, 1 << 30),
        ),
    },
}
STATUS = ("grep", "-E", "^(Umask|Sig[BI]|Cap|NoNewPrivs|Cpus_allowed:|NS(pid|pgid|sid))", "/proc/self/status")
PAGE_FAULTS = ("cut", "-d ", "-f10", "/proc/self/stat")


async def outcome(here, run):
    sink = Sink()
    sink.pod = pod = await here.pod(sink)
    try:
        await pod.start(run)
    except PodError as error:
        return error.text, error.hint, error.exit_code, error.missing
    return await sink.status(), sink.out(), sink.out("err")


async def both_ways(here, *command, **given):
    run = replace(RunSpec(command, "/", environment()), **given)
    return await outcome(here, replace(run, batch=True)), await outcome(here, run)


async def inherits():
    async with home() as here:
        seen = set()
        for name, given in GIVEN.items():
            task, job = await both_ways(here, "sh", "-c", LOOK, "look", **given)  # a line would be hidden
            assert task == job, name
            assert task[0] == 7, task
            seen.add(task)
            task, job = await both_ways(here, *STATUS, **given)
            assert task == job, name
            assert task[0] == 0, task
            task, job = await both_ways(here, *PAGE_FAULTS, **given)
            is_forked = int(task[1]) > int(job[1]) - 100
            assert is_forked == (name == "a filter for core files" or not IS_POSSIBLE), name
        assert len(seen) == len(GIVEN)


async def fails():
    async with home() as here:
        for name, mode in (("plain", 0o755), ("closed", 0o644), ("echo", 0o644)):
            (here.path / name).write_text("echo $0 $1; exit 3\n")
            (here.path / name).chmod(mode)
        beside = {"cwd": str(here.path), "env": ("PATH=.:/usr/bin:/bin",)}
        for status, command, given in (
            (None, ("no-such-program",), {}),
            (None, ("./closed",), beside),
            (None, ("/bin/true",), {"cwd": "/nowhere"}),
            (None, ("true",), {"programs": ("plain", "no-such-program"), **beside}),
            (None, ("true", "x" * (1 << 17)), {}),
            (None, ("true",), {"cwd": "/nowhere", "output": OutputFiles(str(here.path / "not made"))}),
            (None, ("true",), {"output": OutputFiles("/dev/fd/4")}),
            (None, ("true",), {"output": OutputFiles(str(here.path))}),
            (3, ("plain", "word"), beside),
            (0, ("echo", "word"), beside),
            (0, ("true",), {"settings": (("scheduler", "none"),)}),
        ):
            task, job = await both_ways(here, *command, **given)
            assert task == job, command
            assert isinstance(task[0], str) if status is None else task[0] == status, task
        assert not (here.path / "not made").exists()


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
