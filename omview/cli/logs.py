"""`omview logs`: prints the saved output of a job, a list or a task."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys
import time
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable
from typing import BinaryIO

import click

from omcore.client import Client, SocketClient, connect
from omcore.common.text import clean, lines_of
from omcore.errors import EngineUnreachable, Refused, UsageError
from omcore.protocol import requests
from omcore.protocol.frames import STREAMS
from omcore.types import JobId, JobOutput, JobState, JobView, TaskView, replace
from omcore.types.queue import MOST_TASKS
from omview.cli import failures, log_files
from omview.cli.connect import view_of
from omview.cli.find import SHORT_ID, find_job, find_task, find_workflow
from omview.model.job_rows import row_label
from omview.model.workflows import Folded
from omview.terminal.delivery import DIFFERS, Deliveries

HELD_BACK = "Without a terminal, many programs hold their output back until they end."
BUFFERED = f"{HELD_BACK} For Python, use python3 -u."
GROWTH_BYTES = 1 << 20  # that a running job may print between the search for its last lines and their output
ALL_BYTES, POLL_S = 1 << 60, 0.3
REDIRECTED = "If its output was redirected to a file, look there."


class Gaps:
    """Marks on standard error where output is missing, and adds that up."""

    def __init__(self) -> None:
        self._missing_bytes = 0
        self._name = ""
        self.files = log_files.Files()
        self._ends: dict[str, int] = {}

    def begin(self, name: str, starts: dict[str, int]) -> None:
        """Expect the streams of a job or task from these offsets on, and the others from their beginning."""
        self._name, self._ends = name, dict(starts)

    def note(self, item: requests.Output) -> None:
        """Say how much is missing before this piece."""
        if (missing := item.offset - self._ends.get(item.stream, 0)) > 0:
            self._missing_bytes += missing
            click.echo(f"\nomview: {missing:,} bytes of {clean(self._name, 200)} were not kept here", err=True)
        self._ends[item.stream] = item.offset + len(item.data)

    def rewind(self, item: requests.Rewound) -> None:
        """Expect a restarted job's stream again from an earlier offset."""
        self._ends[item.stream] = item.offset

    def check(self) -> None:
        """Raise `Refused` if anything was missing."""
        self.files.check()
        if self._missing_bytes:
            hint = (
                "What a job printed before it was saved, or at another home, is in its log there."
                " To keep long output whole, use -d or --output, and do not set keep_log_bytes."
            )
            raise Refused(f"This output is incomplete: {self._missing_bytes:,} bytes are missing.", hint)


@click.command()
@click.argument("job")
@click.option("--follow", "-f", is_flag=True, help="Keep printing until the job ends.")
@click.option(
    "-n", "last", type=click.IntRange(0, MOST_TASKS), metavar="N", help="Only the last N lines of stdout and of stderr."
)
@click.option("--failed", is_flag=True, help="Of a list, only the tasks that have failed, each under a heading.")
@click.option("--criu", is_flag=True, help="Print CRIU's log of a failed move instead.")
def logs(job: str, follow: bool, last: int | None, failed: bool, criu: bool) -> None:
    """Print the saved output of JOB. Its stderr goes to stderr. The exit status is 1 if a part of it is missing.

    If it has an output file, from a redirection, --output or sbatch, that is read.
    JOB may be a list, or one of its tasks: sweep.17. With --failed, everything goes to stdout.
    Of a workflow, the failed steps are printed.
    """
    with contextlib.suppress(BrokenPipeError):
        asyncio.run(_criu_log(job) if criu else _failed_logs(job, last) if failed else _logs(job, follow, last))


async def _criu_log(word: str) -> None:
    async with await connect() as client:
        said = await client.criu_log(find_job(await client.snapshot(), word).id)
    for line in lines_of(said):
        click.echo(clean(line.replace("\t", " "), 4000))


async def _failed_logs(word: str, last: int | None) -> None:
    async with await connect() as client:
        if flow := find_workflow(view := await view_of(client, word), word):
            await _print_failed_steps(client, flow, last)
            return
        found, number = find_task(view, word)
        if number is not None or not (found.queue and found.queue.is_list):
            raise UsageError(f"--failed needs a list of tasks, and {word} is none.", f"Type: omview logs {word}")
        gap, gaps = "", Gaps()
        async for task, whole in client.tasks_with_output(found.id, "failed"):
            name = f"{found.name}.{task.number}"
            click.echo(gap + clean(f"==> {name} {failures.outcome(task)}: {task.command}", 400))
            await _print_task(client, found.id, task.number, name, last, gaps, whole=whole, errors_to=sys.stdout.buffer)
            if task.note:
                click.echo(f"omview: {clean(task.note, 600)}")
            gap = "\n"
        if not gap:
            _say(f"{found.name} has no failed tasks.")
        gaps.check()


async def _logs(word: str, follow: bool, last: int | None) -> None:
    async with await connect() as client:
        view = await view_of(client, word)
        if not follow and (flow := find_workflow(view, word)):
            await _print_failed_steps(client, flow, last)
            return
        found, number = find_task(view, word)
        if found.queue is None and found.output:
            await _print_file(client, found, follow, last)
        elif found.queue is None:
            await _print_job(client, found, follow, last, polls=found.home != view.number)
        elif not found.queue.is_list:
            text = f"{found.name} {'did not start' if found.state is JobState.ENDED else 'has not started'}"
            raise UsageError(f"{text}: {clean(found.note, 400).rstrip('.') or 'it is about to'}.")
        elif follow and found.status is None and found.batch and found.queue.total == 1:
            await _follow_batch_job(client, found, last)
        elif follow and found.status is None:
            raise UsageError("Only a running task can be followed.", f"See: omview tasks {found.name}")
        elif found.batch and found.queue.total == 1 and await _is_retired(client, found):
            await _print_file(client, found, False, last)
        else:
            await _print_tasks(client, found, number, last)


async def _print_failed_steps(client: Client, flow: Folded, last: int | None) -> None:
    gap, gaps = "", Gaps()
    for step in reversed(flow.failed):
        async for task, whole in client.tasks_with_output(step.id, "failed"):
            name = row_label(step) + f".{task.number}" * bool(step.queue and step.queue.total > 1)
            click.echo(gap + clean(f"==> {name} ({step.id[:SHORT_ID]}) {failures.outcome(task)}", 400))
            await _print_task(client, step.id, task.number, name, last, gaps, whole=whole, errors_to=sys.stdout.buffer)
            gap = "\n"
    if not gap:
        _say(f"{flow.row.name} has no failed steps. To list all: omview jobs {flow.row.name}")
    gaps.check()


async def _is_retired(client: Client, job: JobView) -> bool:
    """Return whether only the result of a batch job is left, which still names its file."""
    try:
        await client.task_output(job.id, 1, last_bytes=1)
    except UsageError:
        return True
    return False


async def _follow_batch_job(client: Client, job: JobView, last: int | None) -> None:
    async for task in client.tasks(job.id):
        if task.state == "waiting":
            raise UsageError(f"{job.name} has not started.", f"See: omview why {job.name}")
        await _print_file(client, replace(job, id=task.job), True, last)


async def _print_file(client: Client, job: JobView, follow: bool, last: int | None) -> None:
    files, printed = log_files.Files(), False
    starts, last_bytes = await _find_last(lambda size: _polled(client, job.id, False, size), last)
    async for item in _polled(client, job.id, follow, last_bytes, files):
        target, printed = sys.stdout.buffer if item.stream != "err" else sys.stderr.buffer, True
        target.write(item.data[max(0, starts.get(item.stream, 0) - item.offset) :])
        target.flush()
    files.check()
    if not printed:
        _say(f"The output of {job.name} goes to {clean(job.output, 300)}.")


async def _print_job(client: SocketClient, job: JobView, follow: bool, last: int | None, polls: bool) -> None:
    """Print a single job's output.  `polls`: ask for it piece by piece, since only its home can stream it."""
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)

    def so_far(size: int) -> AsyncIterator[requests.Output]:
        return _polled(client, job.id, False, size) if polls else client.logs(job.id, last_bytes=size)

    starts, last_bytes = await _find_last(so_far, last)
    gaps = Gaps()
    gaps.begin(job.name, starts)
    if (explanation := _why_empty(job)) and not await _has_output(client, job.id):
        _say(explanation)
    unkept = await _unkept(client, job.id) if last != 0 else []
    deliveries = Deliveries()
    targets = {"out": deliveries.open("out", 1), "err": deliveries.open("err", 2)}
    targets["tty"] = deliveries.open_for_terminal(1)
    for target in targets.values():
        target.catch_up()
    async for item in (_polled if polls else _output_of)(client, job.id, follow, last_bytes):
        if isinstance(item, requests.Output):
            if (skipped := max(0, starts.get(item.stream, 0) - item.offset)) < len(item.data):
                gaps.note(item)
                targets[item.stream].write(item.offset + skipped, item.data[skipped:])
        elif isinstance(item, requests.Rewound):
            gaps.rewind(item)
            targets[item.stream].rewind(item.offset)
    for target in targets.values():
        target.finish()
    for item in unkept:
        gaps.note(item)
    if job.note_about == "leftovers":
        _say(f"{job.name}: {job.note}")
    if any(target.differs for target in targets.values()):
        raise Refused(DIFFERS.capitalize(), f"See: omview logs {job.id}")
    gaps.check()


async def _output_of(client: SocketClient, job: JobId, follow: bool, last_bytes: int) -> AsyncIterator[object]:
    """Yield a job's output.  With `follow`, the engines that replace this one continue where it has stopped."""
    stream, had = client.logs(job, follow, last_bytes), dict.fromkeys(STREAMS, 0)
    async with contextlib.AsyncExitStack() as clients:
        while True:
            try:
                async for item in stream:
                    yield item
                    if isinstance(item, requests.Output):
                        had[item.stream] = item.offset + len(item.data)
                        stream.send(requests.Consumed(item.stream, had[item.stream]))
                    elif isinstance(item, requests.Rewound):
                        had[item.stream] = item.offset
                return
            except EngineUnreachable:
                if not follow:
                    raise
            await clients.aclose()
            client = await clients.enter_async_context(await connect())
            stream = client.open(requests.AskLogs(job, follow, offsets=(had["out"], had["err"], had["tty"])))


async def _polled(
    client: Client, job: JobId, follow: bool, last_bytes: int, files: log_files.Files | None = None
) -> AsyncIterator[requests.Output]:
    """Yield the output of a job of any home."""
    offsets, has_ended = [0, 0, 0], False
    while True:
        piece = await client.output(job, (offsets[0], offsets[1], offsets[2]), last_bytes or ALL_BYTES)
        last_bytes = 0  # a running job's end moves on
        for stream, (at, data) in enumerate(piece.streams):
            if data:
                yield requests.Output(STREAMS[stream], at, data)
            offsets[stream] = at + len(data)
        if not piece.more:
            if piece.ended or not follow:
                if files:
                    files.note(piece)
                return
            until, had_ended = time.monotonic() + POLL_S, has_ended
            view = await client.view_with({job}, POLL_S)
            has_ended = any(one.id == job and one.state is JobState.ENDED for one in view.jobs)
            if had_ended or not has_ended:
                await asyncio.sleep(until - time.monotonic())


def _why_empty(job: JobView) -> str:
    """Explain why this job's log may be empty although the program has printed something; "" if it cannot be."""
    buffered = BUFFERED if job.stdio == "pipes" and _is_cut_short(job.status) else ""
    if job.adopted_pid:
        return f"omview has seen no output of {job.name} since it was adopted. {REDIRECTED} {buffered}".rstrip()
    return buffered and f"{job.name} has printed nothing. {buffered}"


def _is_cut_short(status: int | None) -> bool:
    """Return whether a program with this status has had no chance to write out its buffers."""
    return status is None or not 0 <= status <= 128


async def _unkept(client: Client, job: JobId) -> list[requests.Output]:
    """Return an empty piece at the end of each stream that ends in a gap, since no later output shows that gap."""
    try:
        ends = zip(STREAMS, (await client.output(job, last_bytes=1)).streams, strict=True)
    except UsageError:  # only its result is left
        return []
    return [requests.Output(name, offset, b"") for name, (offset, data) in ends if not data]


async def _has_output(client: Client, job: JobId) -> bool:
    try:
        return any(offset or data for offset, data in (await client.output(job, last_bytes=1)).streams)
    except UsageError:  # only its result is left
        return True


async def _print_tasks(client: Client, found: JobView, number: int | None, last: int | None) -> None:
    """Print the output of one task, or of all in their order."""
    if number is not None:
        await client.task_output(found.id, number)  # refuses a number that the list does not have
    printed = cut_short = False
    gaps = Gaps()
    tasks: AsyncIterator[tuple[TaskView, JobOutput | None]] = client.tasks_with_output(found.id)
    if number:
        tasks = ((task, None) async for task in client.tasks(found.id, after=number - 1))
    async for task, whole in tasks:
        name = f"{found.name}.{task.number}"
        if task.runs or number:
            printed |= await _print_task(client, found.id, task.number, name, last, gaps, whole=whole)
            cut_short |= bool(task.runs) and _is_cut_short(task.status)
        if number:
            if task.note or not (task.runs or printed):
                _say(f"{name}: {task.note or 'it has not started'}")
            break
    if cut_short and not printed:
        _say(f"{name if number else found.name} has printed nothing. {HELD_BACK}")
    gaps.check()


async def _print_task(
    client: Client,
    job: JobId,
    number: int,
    name: str,
    last: int | None,
    gaps: Gaps,
    *,
    whole: JobOutput | None = None,
    errors_to: BinaryIO | None = None,
) -> bool:
    """Print a task's output, and return whether it has any.  It is fetched unless it is given as `whole`."""
    starts, last_bytes = await _find_last(lambda size: _task_output(client, job, number, size, gaps.files, whole), last)
    gaps.begin(name, starts)
    seen = set()
    async for item in _task_output(client, job, number, last_bytes, gaps.files, whole):
        seen.add(item.stream)
        if item.offset + len(item.data) > starts.get(item.stream, 0):
            gaps.note(item)
        target = sys.stdout.buffer if item.stream == "out" else errors_to or sys.stderr.buffer
        target.write(item.data[max(0, starts.get(item.stream, 0) - item.offset) :])
        target.flush()
    return bool(seen)


async def _task_output(
    client: Client, job: JobId, number: int, last_bytes: int, files: log_files.Files, whole: JobOutput | None
) -> AsyncIterator[requests.Output]:
    offsets, more = [0, 0], True
    while more:
        piece = whole or await client.task_output(job, number, (offsets[0], offsets[1], 0), last_bytes)
        files.note(piece)
        if files.is_repeated(piece, number):
            return
        last_bytes = 0  # a running task's end moves on
        for stream, name in enumerate(("out", "err")):
            at, data = piece.streams[stream]
            if data:
                yield requests.Output(name, at, data)
            offsets[stream] = at + len(data)
        more = piece.more and whole is None


async def _find_last(
    read: Callable[[int], AsyncIterator[requests.Output]], count: int | None
) -> tuple[dict[str, int], int]:
    """Return where the last `count` lines of each stream begin, and how many bytes of its end hold them (0: all)."""
    if count is None:
        return {}, 0
    for size in (1 << 16, 1 << 20, 1 << 24, 1 << 28):
        starts, cut = await _starts_of_last(read(size), count)
        if all(starts[name] for name in cut):
            return starts, size + GROWTH_BYTES
    return (await _starts_of_last(read(0), count))[0], 0


async def _starts_of_last(output: AsyncIterator[requests.Output], count: int) -> tuple[dict[str, int], set[str]]:
    """Return the offset in each stream at which its last `count` lines begin, and the streams that came cut."""
    starts: dict[str, deque[int]] = defaultdict(lambda: deque([0], maxlen=count + 1))
    ends: dict[str, int] = {}
    cut = set()
    async for item in output:
        if item.offset and item.stream not in ends:
            cut.add(item.stream)
        at, ends[item.stream] = 0, item.offset + len(item.data)
        while at := item.data.find(b"\n", at) + 1:
            starts[item.stream].append(item.offset + at)
    for name, end in ends.items():
        if starts[name][-1] != end:
            starts[name].append(end)
    return {name: found[0] for name, found in starts.items()}, cut


def _say(text: str) -> None:
    click.echo(f"omview: {clean(text, 1000)}", err=True)
