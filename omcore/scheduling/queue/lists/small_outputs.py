"""Reads the output of many tasks at once, so that `omview logs` of a list need not ask for each."""

from __future__ import annotations

import json
import sqlite3
from collections import defaultdict
from collections.abc import Sequence

from omcore.protocol.codec import CHUNK
from omcore.scheduling.queue.store import WRITTEN, QueueStore, transaction
from omcore.types import JobId, JobOutput, TaskView

PAGE_BYTES = 100_000
"""Of output, in addition to the tasks' rows.  Both must fit into one message between nodes."""
_OF_TASKS = """from output
where key = (select key from entries where id = ?) and number in (select value from json_each(?))"""


@transaction
def read(
    _: QueueStore, db: sqlite3.Connection, entry: JobId, tasks: Sequence[TaskView]
) -> tuple[Sequence[TaskView], dict[int, JobOutput], set[int]]:
    """Return as many of these tasks as fit into a page, the whole output of those with little, and those with files."""
    numbers = [task.number for task in tasks if task.runs and task.state != "running"]
    query = f"select number, max(offset), total(length(data)), max(stream) {_OF_TASKS} group by number"
    stored = {number: rest for number, *rest in db.execute(query, (entry, json.dumps(numbers)))}
    small, with_files, room = [], set(), room_beside(tasks)
    for number in numbers:
        offset, size, stream = stored.get(number, (0, 0, 0))
        if stream == WRITTEN:
            with_files.add(number)
        elif not offset and size < CHUNK:  # of a large stream, only the end is in this table
            if (room := room - size) < 0:
                tasks = [task for task in tasks if task.number < number] or tasks[:1]
                break
            small.append(number)
    data: defaultdict[tuple[int, int], bytes] = defaultdict(bytes)
    for number, stream, piece in db.execute(f"select number, stream, data {_OF_TASKS}", (entry, json.dumps(small))):
        data[number, stream] = piece
    found = {one: JobOutput(((0, data[one, 0]), (0, data[one, 1]), (0, data[one, 2]))) for one in small}
    return tasks, found, with_files


def room_beside(tasks: Sequence[TaskView]) -> int:
    """Return how much output fits into their page.  The last command is not limited by the size of a page."""
    return PAGE_BYTES - sum(len(task.command.encode()) for task in tasks[-1:])


def size_of(output: JobOutput) -> int:
    """Return about how many bytes an output takes in a message, beyond an empty one."""
    return sum(len(data) for _, data in output.streams) + len((output.file + output.unread).encode(errors="replace"))
