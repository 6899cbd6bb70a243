"""Lets a pod run several short tasks of a list, one after the other; see `omcore/scheduling/queue/series.py`.

While a series is open, the shim holds back the job's output and its end.  A task that exits and leaves nothing
behind is reported whole, and the engine may then start the next one.  Anything else closes the series for good, and
the pod is that of an ordinary job, which has run only the latest task.
"""

from __future__ import annotations

import os
import time

from msgspec.structs import replace

from omcore.capture import pod_processes
from omcore.capture.temp_files.home_search import RUN
from omcore.common.engine_socket import IN_JOB
from omcore.protocol.frames import MAX_TASK_OUTPUT, MOST_TASK_STATUS, SERIES_S
from omcore.shim import answers
from omcore.shim.inherited import first_process
from omcore.shim.lifecycle.job import Job
from omcore.shim.lifecycle.use import UseCounter
from omcore.shim.protocol import JobStart, NextCall

HARMLESS_CALLS = ("start", "next", "system_v", "memory")
"""The engine's calls that leave a series open."""
_ANSWER_S = 1.0
_BRIEF_S = 0.05  # a task that ends as quickly wakes the engine only once, for its start and its result together


class Series:
    """The tasks of one pod.  `private`: its own temporary directories."""

    def __init__(self, job: Job, private: list[str]) -> None:
        self._job, self._private = job, [*private, RUN]
        self.run = JobStart(command=(), cwd="", env=())  # how the first task was started
        self.task = 0  # the number of the last task that has started here; 0: the job is no series
        self._ends_at = self._until = self._silent_until = 0.0
        self._reported = False
        self._found: object = None

    def open(self, run: JobStart) -> None:
        """Begin a series, before its first task starts."""
        os.close(os.open(IN_JOB, os.O_CREAT, 0o600))  # the engine's socket replaces it, and is no leftover of a task
        self.run, self._found = run, self._contents()
        self._ends_at = time.monotonic() + SERIES_S

    def run_of(self, call: NextCall) -> JobStart:
        """Return how the task of this call is started."""
        run = self.run
        variables = dict(os.fsencode(item).partition(b"=")[::2] for item in call.variables)
        return replace(
            run,
            command=call.command or run.command,
            environment=run.environment | variables | {b"OMVIEW_TASK": b"%d" % call.task},
            descriptors=[*(one for one in run.descriptors if one.kind != "output"), *call.outputs],
            programs=call.programs,
            task=call.task,
            first=0,
            outer_pid=0,
        )

    def started(self, task: int) -> None:
        """Note that this task runs now."""
        self._silent_until = time.monotonic() + _BRIEF_S if self.task else 0.0
        self.task, self._reported, self._until = task, False, self._ends_at
        self._job.use = UseCounter(task)

    def close(self) -> None:
        """Release the output and the end of the latest task, and take no other."""
        self._until = 0.0

    @property
    def is_open(self) -> bool:
        """Whether the job's output and end are held back."""
        return bool(self._until)

    @property
    def is_silent(self) -> bool:
        """Whether all messages to the engine are held back, because the task's result may follow in a moment."""
        return self.is_open and bool(self._silent_until)

    def left_ms(self) -> int | None:
        """Return the time until `advance` ends the silence or closes the series, or None if it is closed."""
        due = min(self._silent_until or self._until, self._until)
        return max(0, int((due - time.monotonic()) * 1000) + 1) if self.is_open else None

    def awaits_task_after(self, task: int) -> bool:
        """Return whether this task has been reported, and another may follow it."""
        return self.is_open and self._reported and task == self.task

    def advance(self) -> answers.TaskResult | None:
        """Close the series if it cannot continue.  Return the result of a task that another may follow, once."""
        job, now = self._job, time.monotonic()
        if not self.is_open or job.relay is None:
            return None
        if now >= self._silent_until:
            self._silent_until = 0.0
        streams = job.relay.streams.values()
        is_killed = not 0 <= (job.status or 0) <= MOST_TASK_STATUS
        is_watched = job.tracer.minds_processor or job.calls.recorder or job.calls.debugged.is_in_use
        unusual = is_killed or job.stopped or is_watched or job.relay.pty or job.relay.channels.open
        unusual = unusual or bool(job.leftovers.killed or (job.tracer.home and job.tracer.home.question))
        if unusual or now >= self._until or sum(stream.made for stream in streams) > MAX_TASK_OUTPUT:
            self.close()
        elif job.status is not None and not self._reported and all(stream.fd < 0 for stream in streams):
            first_process.remove_script(self.run.descriptors)  # the next task gets one that this has not changed
            if self._found is not None and self._contents() == self._found:
                self._reported, self._until, self._silent_until = True, now + _ANSWER_S, 0.0
                output = {stream.name: bytes(stream.kept) for stream in streams}
                return answers.TaskResult(self.task, output["out"], output["err"], job.status, job.use.report())
            self.close()
        return None

    def _contents(self) -> object:
        """Count what a task can leave in the pod: processes, files and System V objects.  None if that fails."""
        try:
            files = [os.statvfs(place).f_ffree for place in self._private]
            return pod_processes.pids(), files, pod_processes.system_v(os.getpid())
        except OSError:
            return None
