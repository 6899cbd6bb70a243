"""The variables that omview adds to a job's environment, which is a tuple of "KEY=value".  Pure."""

from __future__ import annotations

from collections.abc import Mapping

JOB, TASK = "OMVIEW_JOB", "OMVIEW_TASK"
THREADS, OUR_THREADS = "OMP_NUM_THREADS", "OMVIEW_THREADS"
"""The second repeats the first if omview has set it, so that a job which submits jobs does not pass it on."""

Environment = tuple[str, ...]


def value_of(env: Environment, name: str) -> str | None:
    """Return a variable's value, or None if it is not set."""
    return next((one[len(name) + 1 :] for one in reversed(env) if one.startswith(f"{name}=")), None)


def with_values(env: Environment, values: Mapping[str, object | None]) -> Environment:
    """Set variables, and remove those whose value is None."""
    others = (one for one in env if one.partition("=")[0] not in values)
    return *others, *(f"{name}={value}" for name, value in values.items() if value is not None)


def with_threads(env: Environment, cores: int) -> Environment:
    """Limit numerical libraries to this many cores, unless the user has chosen; 0 changes nothing."""
    if not cores or value_of(env, THREADS) not in (None, value_of(env, OUR_THREADS)):
        return env
    return with_values(env, {THREADS: cores, OUR_THREADS: cores})


def with_id(env: Environment, job: str, is_task: bool) -> Environment:
    """Tell a job its id, or a task that of its list.  A job that a task has submitted is not that task."""
    inherited = not is_task and value_of(env, JOB) is not None
    return with_values(env, {JOB: job, TASK: None} if inherited else {JOB: job})
