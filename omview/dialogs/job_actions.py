"""Actions on a job or an ordinary process. Each opens a dialog if necessary, then sends the request."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from omcore.errors import OmError
from omcore.language.signals import signal_name
from omcore.types import (
    COPY_AHEAD,
    NO_CHOICE,
    Check,
    ClusterView,
    JobId,
    JobState,
    JobView,
    MoveChoice,
    MovePlan,
    MoveResult,
    ProcView,
    Step,
    replace,
)
from omcore.types.losses import Accepted, checks_on
from omview import format as fmt
from omview.commands import key_for
from omview.context import AppContext, Undo, confirm
from omview.losses import with_consent
from omview.model import typed
from omview.model.cluster import as_job, forbidden, job_label, move_share, node_name, running_moves
from omview.widgets.sheet import Ink
lazy from omview.dialogs.adopt import AdoptDialog
lazy from omview.dialogs.base import ConfirmAction, ConfirmLosses
lazy from omview.dialogs.migrate import MigrateDialog
lazy from omview.dialogs.prompt import Prompt
lazy from omview.dialogs.resolve import DecideDialog
lazy from omview.dialogs.signals import SignalDialog

if TYPE_CHECKING:
    from omview.dialogs.migrate import Offer

Answer = tuple[int, MoveChoice] | None
"""The result of the move dialog: the destination's number and the move options, or None if cancelled."""


# ---- move


def ask_migrate(
    om: AppContext, job: JobView, to: int | None = None, child: ProcView | None = None, *, then: Offer | None = None
) -> None:
    """Open the move dialog for a job, with node `to` preselected. It also offers to move only the process `child`."""
    om.ask(_ask_migrate(om, job, to, child, then), "plan")


async def _ask_migrate(
    om: AppContext, job: JobView, to: int | None, child: ProcView | None, then: Offer | None
) -> None:
    if om.view is None:
        return

    async def planned(choice: MoveChoice) -> None:
        try:
            plan = await om.feed.client.plan(job.id, choice)
        except OmError:
            if dialog.is_current:
                dialog.dismiss(None)
            raise
        dialog.arrived(plan)

    def answered(answer: Answer) -> None:
        if answer is not None:
            move(om, job, *answer, dialog.shown)

    dialog = MigrateDialog(job, om.view, to, lambda choice: om.ask(planned(choice), "plan"))
    dialog.next = then
    if child is not None:
        dialog.alone = (
            fmt.with_pid(child.name, child.key.pid),
            lambda: om.ask(_ask_adopt(om, child, dialog.view, job), "plan"),
        )
    # Open the dialog now, so that it receives the next keys. It cannot start a move until the plan arrives.
    om.push_screen(dialog, answered)
    await planned(NO_CHOICE)


def move(om: AppContext, job: JobView, number: int, choice: MoveChoice = NO_CHOICE, accept: Accepted = ()) -> None:
    """Move a job to a node; the user has agreed to that, and to the losses in `accept`."""
    om.ask(_migrate(om, job, number, choice, accept), "migrate")


async def agrees_to(om: AppContext, verb: str, label: str, losses: Sequence[str]) -> bool:
    """Ask whether the user accepts these losses."""
    for first in range(0, len(losses), ConfirmLosses.MOST):
        answer: asyncio.Future[bool | None] = asyncio.get_running_loop().create_future()
        dialog = ConfirmLosses(verb, label, losses[first : first + ConfirmLosses.MOST])
        om.push_screen(dialog, answer.set_result)
        if not await asyncio.shield(answer):
            return False
    return True


async def _agreed(
    om: AppContext,
    label: str,
    attempt: Callable[[Accepted], Awaitable[MoveResult]],
    plan: Callable[[], Awaitable[MovePlan]],
    number: int | None,
    accept: Accepted = (),
) -> MoveResult:
    """Move something to node `number`, or only adopt it, and ask about any loss that the user has not seen yet."""

    async def checks() -> tuple[Check, ...]:
        return checks_on(await plan(), number)

    def agrees(losses: Sequence[Check]) -> Awaitable[bool]:
        return agrees_to(om, "Adopt" if number is None else "Move", label, [one.text for one in losses])

    return await with_consent(attempt, checks, agrees, accept)


async def _migrate(om: AppContext, job: JobView, number: int, choice: MoveChoice, accept: Accepted) -> None:
    source, name = _name(om, job.node), _name(om, number)
    om.moving_by_hand.add(job.id)
    note = f"move {job.id}"
    om.toast(note, _moving_lines(job, source, name, "asked", None, ""), spec="move", sticky=True)
    try:
        # Node numbers are unique; names may not be.
        order = partial(om.feed.client.migrate, job.id, str(number), choice.tcp, choice.files)
        plan = partial(om.feed.client.plan, job.id, choice)
        result = await _agreed(om, job_label(job), lambda words: order(accept=words), plan, number, accept)
    except OmError as error:
        result = MoveResult(job.id, source, name, False, error=error.text, hint=error.hint, code=error.code)
    finally:
        om.moving_by_hand.discard(job.id)
    _tell_result(om, note, job, result)


def _tell_result(om: AppContext, note: str, job: JobView, result: MoveResult) -> None:
    if result.ok:
        om.undo = Undo(result.job, job_label(job), job.node)
    om.toast(note, _result_lines(job, result), spec="accent" if result.ok else "busy")


def _name(om: AppContext, number: int) -> str:
    return node_name(om.view, number) if om.view is not None else "?"


def tell_progress(om: AppContext, view: ClusterView) -> None:
    """Update the progress toasts of the moves that were requested in this app."""
    for running in running_moves(view):
        job = next((job for job in view.jobs if job.id == running.job), None)
        if running.job in om.moving_by_hand and job is not None:
            start, end = node_name(view, running.source), node_name(view, running.dest)
            lines = _moving_lines(job, start, end, running.stage, move_share(running), fmt.moved(running))
            if running.step in {Step.FREEZE, Step.SHIP, Step.RESTORE, Step.COMMIT}:
                lines[1] = [*lines[1], ("  frozen", "move")]
            om.toast(f"move {running.job}", lines, spec="move", sticky=True)


def cancel_move(om: AppContext, job: JobView) -> None:
    """Cancel the running move of a job."""
    om.ask(_show_reply(om, f"cancel {job.id}", lambda: om.feed.client.cancel_move(job.id)), "cancel")


async def _show_reply(om: AppContext, note: str, ask: Callable[[], Awaitable[str]]) -> None:
    om.sentence(note, await ask())


# ---- adopt


def ask_adopt(om: AppContext, proc: ProcView, *, then: Offer | None = None) -> None:
    """Open the dialog for a move of a process that is not a job, which would be adopted first."""
    if om.view is not None and _can_adopt(om, proc):
        om.ask(_ask_adopt(om, proc, om.view, then=then), "plan")


def ask_make_job(om: AppContext, proc: ProcView) -> None:
    """Ask whether to adopt a process as a job without moving it."""
    if om.view is not None and _can_adopt(om, proc):
        confirm(om, AdoptDialog(proc), lambda: _make_job(om, proc), "migrate")


async def _make_job(om: AppContext, proc: ProcView) -> None:
    name = fmt.with_pid(proc.name, proc.key.pid)
    client = om.feed.client
    plan = partial(client.plan_process_at, proc.key)
    result = await _agreed(om, name, lambda words: client.adopt_at(proc.key, "home", accept=words), plan, None)
    text = f"{name} is a job now. {key_for('job.migrate')} moves it."
    if not result.ok:
        text = f"{name} was not adopted: {fmt.with_hint(result.error, result.hint)}"
    om.sentence(f"adopt {proc.key.pid}", text, spec="accent" if result.ok else "busy")


def _can_adopt(om: AppContext, proc: ProcView) -> bool:
    """Return True if an engine could adopt the process; otherwise show the reason in a toast."""
    if is_thread := proc.command.startswith("["):
        om.sentence("no-job", f"{proc.name} is a kernel thread and cannot move.", spec="busy")
    return not is_thread


async def _ask_adopt(
    om: AppContext, proc: ProcView, view: ClusterView, whole: JobView | None = None, then: Offer | None = None
) -> None:
    """Ask where to move a single process: either an ordinary one, or a member of the job `whole`."""
    job, client = replace(as_job(proc), part_of=whole.id, home=whole.home) if whole else as_job(proc), om.feed.client

    def answered(answer: Answer) -> None:
        if answer is not None:
            om.ask(_adopt(om, job, proc, answer[0], dialog.shown), "migrate")

    dialog = MigrateDialog(job, view, None, adopts=whole is None)
    dialog.next = then
    dialog.instead = lambda above: ask_adopt(om, replace(above, key=replace(above.key, node=proc.key.node)))
    om.push_screen(dialog, answered)
    try:
        plan = await (client.plan_part(whole.id, job.pid) if whole else client.plan_process_at(proc.key))
    except OmError:
        if dialog.is_current:
            dialog.dismiss(None)
        raise
    dialog.arrived(forbidden(plan))


async def _adopt(om: AppContext, job: JobView, proc: ProcView, number: int, accept: Accepted) -> None:
    source, name, note = _name(om, job.node), _name(om, number), f"adopt {job.pid}"
    om.toast(note, _moving_lines(job, source, name, "asked", None, ""), spec="move", sticky=True)
    try:
        client, to = om.feed.client, str(number)
        if job.part_of:
            order, plan = (
                partial(client.move_part, job.part_of, job.pid),
                partial(client.plan_part, job.part_of, job.pid),
            )
        else:
            order, plan = partial(client.adopt_at, proc.key), partial(client.plan_process_at, proc.key)
        result = await _agreed(om, job_label(job), lambda words: order(to, accept=words), plan, number, accept)
    except OmError as error:
        result = MoveResult(JobId(""), source, name, False, error=error.text, hint=error.hint, code=error.code)
    _tell_result(om, note, job, result)


# ---- decide, lock, stop, signal


def ask_decision(om: AppContext, job: JobView) -> None:
    """Open the dialog that resolves a job in doubt, and send the user's choice."""
    doubt = job.doubt
    if om.view is None or doubt is None:
        return

    def decided(word: str | None) -> None:
        if word is not None:
            choice, _, node = word.partition(" ")
            number = str(doubt.missing) if node else ""  # numbers are unique; names may not be
            reply = _show_reply(om, f"decide {job.id}", lambda: om.feed.client.resolve(job.id, choice, number))
            om.ask(reply, "decide")

    om.push_screen(DecideDialog(job, doubt, om.view), decided)


def lock(om: AppContext, job: JobView) -> None:
    """Lock or unlock a job."""
    om.ask(_lock(om, job, not job.locked), "lock")


async def _lock(om: AppContext, job: JobView, locked: bool) -> None:
    await om.feed.client.lock(job.id, locked)
    text = "is locked and stays where it is." if locked else "is unlocked and may move."
    om.sentence(f"lock {job.id}", f"{job_label(job)} {text} Press {key_for('job.lock')} to undo.")


def stop_or_continue(om: AppContext, job: JobView) -> None:
    """Send SIGCONT to a stopped job.  Ask before SIGSTOP: in other programs this key only changes the view."""
    name, undo = job_label(job), f"Press {key_for('job.stop')} to continue it."
    if job.state is JobState.STOPPED:
        om.ask(_signal_job(om, job, int(signal.SIGCONT), f"{name} is running again."), "signal")
    else:
        confirm(
            om,
            ConfirmAction("Stop", name, f"This sends SIGSTOP. The job keeps its memory. {undo}"),
            lambda: _signal_job(om, job, int(signal.SIGSTOP), f"Stopped {name}. {undo}"),
            "signal",
        )


def ask_signal(om: AppContext, job: JobView | None, proc: ProcView | None, warning: str = "") -> None:
    """Choose a signal for a job, or for a process that is not a job; `warning` says what else would end."""
    if om.view is None or (job is None and proc is None):
        return

    def chosen(number: int | None) -> None:
        if number is None:
            return
        name = signal_name(number)
        if job is not None:
            om.ask(_signal_job(om, job, number, f"Sent {name} to {job_label(job)}."), "signal")
        elif proc is not None:
            om.ask(
                _signal_process(om, proc, number, f"Sent {name} to {fmt.with_pid(proc.name, proc.key.pid)}."), "signal"
            )

    om.push_screen(SignalDialog(job, proc, om.view, warning), chosen)


def ask_renice(om: AppContext, proc: ProcView) -> None:
    """Ask for the new niceness of a process."""
    name = fmt.with_pid(proc.name, proc.key.pid)

    async def renice(nice: int) -> None:
        await om.feed.client.renice(proc.key, nice)
        om.sentence(f"renice {proc.key}", f"Reniced {name} from {proc.nice} to {nice}.")

    def answered(nice: int | None) -> None:
        if nice is not None:
            om.ask(renice(nice), "renice")

    about = "From -20 (highest priority) to 19 (lowest). Only root can lower the value."
    question = f"Renice {name} on {_name(om, proc.key.node)}, now {proc.nice}"
    om.push_screen(Prompt(question, about, "set it", typed.niceness), answered)


async def _signal_job(om: AppContext, job: JobView, number: int, text: str) -> None:
    waits = await om.feed.client.send_signal(job.id, number)
    om.sentence(f"signal {job.id}", waits or text, spec="busy" if waits else "accent")


async def _signal_process(om: AppContext, proc: ProcView, number: int, text: str) -> None:
    await om.feed.client.signal_process(proc.key, number)
    om.sentence(f"signal {proc.key}", text)


# ---- toasts


def _moving_lines(job: JobView, source: str, dest: str, step: str, share: float | None, far: str) -> list[Ink]:
    head: Ink = [
        ("» Moving ", "move b"),
        (fmt.cut_middle(job_label(job), 16), "text b"),
        (f"  {fmt.cut_middle(source, 10)} → {fmt.cut_middle(dest, 10)}", "text"),
    ]
    line: Ink = [(step, "text b")]
    if share is not None and step != COPY_AHEAD:  # its rate takes the room of the bar
        full = round(share * 12)
        line += [("  " + "━" * full, "move"), ("─" * (12 - full), "line"), (f" {share * 100:3.0f}%", "text b")]
    if far:
        line.append((f"  {far}", "muted"))
    return [head, line]


def _result_lines(job: JobView, result: MoveResult) -> list[Ink]:
    name: tuple[str, str] = (fmt.cut_middle(job_label(job), 16), "text b")
    if not result.ok:
        lines = fmt.wrap(f"{result.error} {result.hint}".strip() or "No reason was given.", 50, 4)
        return [
            [("× Not moved ", "busy b"), name, (f" stays on {fmt.cut_middle(result.source, 12)}", "text")],
            *[[(line, "text")] for line in lines],
        ]
    route = f"  {fmt.cut_middle(result.source, 10)} → {fmt.cut_middle(result.dest, 10)}"
    return [
        [("✓ Moved ", "accent b"), name, (route, "text")],
        [
            ("frozen ", "muted"),
            (fmt.freeze(result.freeze_s), "text b"),
            (f"   {fmt.size(result.bytes)} in {fmt.about(result.total_s)}", "muted"),
        ],
        *[[(line, "busy")] for loss in result.losses[:2] for line in fmt.wrap(f"Warning: {loss}.", 50, 3)],
        [
            (key_for("job.undo"), "accent b"),
            (" bring it back   ", "muted"),
            (key_for("app.escape"), "accent b"),
            (" close", "muted"),
        ],
    ]
