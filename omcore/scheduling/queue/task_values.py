"""What tells one task of a queue entry from the next: the values of its placeholders, and its variables.  Pure."""

from __future__ import annotations

from collections.abc import Iterable

from omcore.language.placeholders import filled, variables
from omcore.scheduling.queue.store import Settings, Start
from omcore.types import OutputFiles, TaskView, replace


def placeholders_of(settings: Settings, task: TaskView) -> dict[str, object]:
    """Return the values for the names of a task's files."""
    values: dict[str, object] = {"j": settings.number or settings.id, "N": task.node, "r": task.runs - 1}
    if settings.number:
        return values | {"a": int(task.command) if settings.is_array else 0, "J": settings.number_of(task.number)}
    return values | ({"a": task.number} if settings.is_list else {})


def output_of(settings: Settings, how: Start, task: TaskView) -> OutputFiles | None:
    """Return the files to which a task of a list writes, if it has any."""
    if (files := how.spec.output) is None:
        return None
    values = placeholders_of(settings, task)
    return replace(files, out=filled(files.out, values), err=filled(files.err, values))


def batch_variables(
    templates: Iterable[str], settings: Settings, how: Start, task: TaskView, cores: int
) -> dict[str, str | None]:
    """Fill in these variables for a task of a batch job that has reserved so many cores."""
    of_run = {"R": task.runs - 1 or "", "C": cores, "T": max(1, cores // how.cores_per_task)}
    return variables(templates, placeholders_of(settings, task) | of_run)
