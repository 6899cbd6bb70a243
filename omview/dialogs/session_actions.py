"""Actions on a login session: show its processes, write to its terminal, or disconnect it."""

from __future__ import annotations

from omcore.types import ProcKey, ProcView, SessionProc, SessionView
from omview.context import AppContext, ProcessesToShow, confirm
from omview.dialogs import job_actions
from omview.disconnecting import end_session
from omview.model.cluster import live_job, node_name
from omview.model.session_groups import to_move
from omview.model.terminals import program_name, shells_of
lazy from omview.dialogs.disconnect import DisconnectDialog
lazy from omview.dialogs.tell import TellDialog


def show(om: AppContext, session: SessionView, key: ProcKey) -> None:
    """Show a session's processes as a tree, with the cursor on the process `key`."""
    others = (f"pid={proc.key.pid}" for proc in session.procs if proc.outlives or not session.tty)
    text = " or ".join([f"tty={session.tty}"] * bool(session.tty) + [*others])
    om.processes_to_show = ProcessesToShow(session.key.node, text, key)
    om.go("processes")


def ask_migrate(om: AppContext, session: SessionView, at: int = 0) -> None:
    """Open the move dialog of the session's busiest movable program, which leads on to those of its shells.

    `at` counts through them.  If none is known, show the session's processes.
    """
    busiest = to_move(session)
    choices = [(busiest, f"move only {_label(busiest)}")] if busiest else []
    for shell, runs in shells_of(session, busiest):
        choices.append((shell, f"move the shell {_label(shell)} with all that runs in it" + f" ({runs})" * bool(runs)))
    if not choices:
        show(om, session, session.key)
        return
    proc, following = choices[at][0], (at + 1) % len(choices)
    then = None if following == at else (choices[following][1], lambda: ask_migrate(om, session, following))
    if job := live_job(om.view, proc.job):
        job_actions.ask_migrate(om, job, then=then)
    else:
        name = program_name(proc)
        row = ProcView(
            key=proc.key,
            ppid=0,
            user=session.user,
            state="S",
            cpu_percent=proc.cpu_percent,
            rss_bytes=proc.rss_bytes,
            cpu_time_s=0.0,
            threads=1,
            name=name,
            command=proc.command,
        )
        job_actions.ask_adopt(om, row, then=then)


def _label(proc: SessionProc) -> str:
    return f"{program_name(proc)} {proc.key.pid}"


def ask_disconnect(om: AppContext, session: SessionView) -> None:
    """End a session after confirmation. The processes on its terminal receive a hangup."""
    if om.view is not None:
        confirm(om, DisconnectDialog(session, om.view), lambda: _end(om, session), "disconnect")


async def _end(om: AppContext, session: SessionView) -> None:
    where = node_name(om.view, session.key.node) if om.view is not None else "its node"
    await end_session(om.feed.client, session, where)
    om.sentence("disconnect", f"Disconnected {session.user} from {where}.")


def ask_tell(om: AppContext, session: SessionView) -> None:
    """Ask for a message and write it to the session's terminal."""

    def answered(text: str | None) -> None:
        if text:
            om.ask(_tell(om, session, text), "tell")

    if om.view is not None:
        om.push_screen(TellDialog(session, om.view), answered)


async def _tell(om: AppContext, session: SessionView, text: str) -> None:
    om.sentence("tell", await om.feed.client.tell(session.key, text))
