"""The base of all screens: their keys, and what each key does."""

from __future__ import annotations

from textual.binding import Binding, BindingType

from omcore.types import JobView, NodeView
from omview import commands
from omview.commands import MOVES
from omview.dialogs import job_actions, node_actions
from omview.model.cluster import doubtful_jobs, job_label, live_job, restorable_jobs
from omview.model.parts import Families
from omview.saved_layouts import View
from omview.screens.pointing import PointingScreen


def bindings(screen: str) -> list[BindingType]:
    """Return Textual's key bindings for a screen, from the table of commands."""
    made: list[BindingType] = [
        Binding(
            ",".join(command.keys),
            command.action,
            command.label or command.help,
            show=False,
            tooltip=command.help,
            id=f"{screen}.{command.id}",
        )
        for command in commands.COMMANDS
        if screen in command.screens
    ]
    return made + [Binding(key, action, show=False) for key, action in MOVES]


class OmScreen(PointingScreen):
    """A screen with the keys that work on all screens, on the node or on the job under the cursor."""

    # ---- time

    def action_time(self, steps: int) -> None:
        """Step forward or back in time. All screens then show that moment."""
        self.om.travel.step(steps)

    def action_now(self) -> None:
        """Show the present again."""
        self.om.travel.set(None)

    def action_go_to_time(self) -> None:
        """Ask for a time, and show what happened then."""
        from omview.dialogs.prompt import Prompt
        from omview.model import typed

        def go(at: float | None) -> None:
            if at is not None:
                self.om.travel.jump(at)
                self.om.go("history")

        self.om.push_screen(
            Prompt("Go to a time", typed.TIMES, "go", lambda text: typed.moment(text, self.om.clock())), go
        )

    # ---- actions everywhere

    def action_go(self, screen: str) -> None:
        """Switch to another screen and clear the navigation history."""
        self.om.go(screen)
        self.om.came_from = []

    def action_suspend(self) -> None:
        """Go to the shell that started the app."""
        from omview.screens import handover

        handover.suspend(self)

    def action_pause(self) -> None:
        """Pause or resume the display."""
        self.om.toggle_pause()

    def copied(self) -> tuple[str, str]:
        """Return a description and the text to copy: the selected job's command, or else the node's name."""
        job, node = self.job_at_cursor(), node_actions.node_at(self.om)
        if job is not None:
            return f"the command of {job_label(job)}", " ".join(job.command)
        return ("the name", node.name) if node is not None else ("", "")

    def action_copy(self) -> None:
        """Copy the thing under the cursor to the clipboard."""
        what, text = self.copied()
        if text:
            self.app.copy_to_clipboard(text)
        self.om.sentence("copy", f"Copied {what}." if text else "There is nothing to copy here.")

    def action_shot(self) -> None:
        """Save a screenshot."""
        self.om.save_shot()

    def action_next_theme(self) -> None:
        """Change to the next of our colour themes."""
        self.om.next_theme()

    def action_redraw(self) -> None:
        """Draw all cells again and, if the engine is gone, try to reach it."""
        self.om.try_engine_now()
        self.refresh(layout=True)
        if (body := self._body()) is not None:
            body.refresh()

    def action_leave(self) -> None:
        """Close the newest toast, or else return to the previous screen."""
        if self.om.toasts or not self.om.came_from:
            self.om.drop_toast()
        else:
            *earlier, last = self.om.came_from
            self.om.go(last)
            self.om.came_from = earlier

    def action_quit(self) -> None:
        """Quit the app. Ask first if a job is moving, or if queued jobs depend on the engine inside this app."""
        self.om.quit_or_ask()

    def action_help(self) -> None:
        """Show the keys and symbols of this screen."""
        from omview.dialogs.help import HelpDialog  # imported late: the first frame does not need it

        self.app.push_screen(HelpDialog(self.NAME))

    def action_keys(self) -> None:
        """Show the keys with the ids by which config.toml names them."""
        from omview.dialogs.help import HelpDialog

        self.app.push_screen(HelpDialog(self.NAME, ids=True))

    def action_saved(self) -> None:
        """Show the saved views, and offer to save this one."""
        from omview.dialogs.saved_views import ViewsDialog

        self.app.push_screen(ViewsDialog(View(self.NAME, self.state())), self.om.show_saved)

    def action_alerts(self) -> None:
        """Open the dialog that lists the alert rules and tests new ones."""
        if self.may("alerts"):
            from omview.dialogs.alerts import AlertDialog

            self.app.push_screen(AlertDialog())

    # ---- commands on a node

    def action_settings(self) -> None:
        """Show the settings of the node, and change them."""
        if self._may_there("settings"):
            node_actions.ask_settings(self.om, self.nodes_tagged())

    def _may_there(self, action: str) -> bool:
        """Select the node under the cursor, and return whether `action` is available for it."""
        self.om.node = self.node_of_row() or self.om.node
        return self.may(action)

    def nodes_tagged(self) -> list[NodeView]:
        """Return the tagged nodes, on which commands act together; if there are none they act on the chosen one."""
        return []

    def action_shell(self) -> None:
        """Open a shell on the node."""
        from omview.screens import handover

        if self._may_there("shell") and (node := node_actions.node_at(self.om)) is not None:
            handover.shell(self, node)

    def action_stay(self) -> None:
        """Toggle whether jobs may leave the node automatically. Does not ask, since this is easy to undo."""
        if self._may_there("stay"):
            node_actions.toggle(self.om, "stay", self.nodes_tagged())

    def action_block(self) -> None:
        """Refuse guests, or allow them again."""
        if self._may_there("block"):
            node_actions.toggle(self.om, "block", self.nodes_tagged())

    def action_balance(self) -> None:
        """Toggle automatic balancing on all nodes, after confirmation."""
        if self.may("balance"):
            node_actions.ask_balance(self.om)

    def action_drain(self) -> None:
        """Drain the node after showing the plan, or undrain it."""
        if self._may_there("drain"):
            node_actions.ask_drain(self.om, self.nodes_tagged())

    def action_all_home(self) -> None:
        """Bring all jobs of the node home that are away, after confirmation."""
        if self._may_there("all_home") and (node := node_actions.node_at(self.om)) is not None:
            from omview.dialogs.many_jobs import ask_all_home

            ask_all_home(self.om, self.nodes_tagged() or [node])

    def action_add_machine(self) -> None:
        """Install omview on a machine watched without an engine and add it to the cluster, after confirmation."""
        if self.may("add_machine"):
            from omview.dialogs.add_node import ask_add

            ask_add(self.om)

    def action_add_named(self) -> None:
        """Add any machine that ssh reaches, by its name, after confirmation."""
        if self.may("add_named"):
            from omview.dialogs.add_node import ask_name

            ask_name(self.om)

    def action_best_move(self) -> None:
        """Open the move dialog for the move that would balance the load best."""
        if self.may("best_move") and self.om.view is not None and (move := self.om.view.best_move):
            job = live_job(self.om.view, move.job)
            if job is not None:
                job_actions.ask_migrate(self.om, job, to=move.dest)

    def action_run_new(self) -> None:
        """Start a new job: type its command, choose its node."""
        if self.may("run_new") and self.om.view is not None:
            from omview.dialogs.run import RunDialog

            self.app.push_screen(RunDialog(self.om.view.nodes, self.om.view.number))

    # ---- commands on a job

    def action_migrate(self) -> None:
        """Choose a node for the job; a process that is not a job is adopted first."""
        job, proc = self.job_at_cursor(), self.proc_at_cursor()
        if not self.may("migrate"):
            return
        if job is not None:
            job_actions.ask_migrate(self.om, job, child=proc if proc is not None and not proc.root else None)
        elif proc is not None:
            job_actions.ask_adopt(self.om, proc)

    def action_output(self) -> None:
        """Show the selected job's output, or that of a newly started job while its toast is visible."""
        from omview.screens.output import OutputDialog

        job, run = self.job_at_cursor(), self.just_run()
        wanted = run or (job and (job.id, job_label(job)))
        if self.may("output") and wanted:
            self.om.toasts = [toast for toast in self.om.toasts if toast.key != f"run {wanted[0]}"]
            self.om.push_screen(OutputDialog(*wanted), self._attach_to)

    def action_attach(self) -> None:
        """Give the terminal to the job until the user detaches."""
        if self.may("attach"):
            self._attach_to(self.job_at_cursor())

    def _attach_to(self, job: JobView | None) -> None:
        from omview.screens import handover

        if job is not None:
            handover.attach(self, job)

    def action_adopt(self) -> None:
        """Make a process a job that stays on its node, after confirmation."""
        proc = self.proc_at_cursor()
        if self.may("adopt") and proc is not None:
            job_actions.ask_make_job(self.om, proc)

    def action_home(self) -> None:
        """Bring the job home, after confirmation."""
        job = self.job_at_cursor()
        if not self.may("home") or job is None:
            return
        if self.om.view is not None and (parts := Families(self.om.view).parts_of(job)):
            from omview.dialogs.many_jobs import ask_gather

            ask_gather(self.om, [job, *parts])
        else:
            job_actions.ask_migrate(self.om, job, to=job.home)

    def action_undo(self) -> None:
        """Undo the last move, after confirmation."""
        undo = self.undoable()
        if self.may("undo") and self.om.view is not None and undo is not None:
            job = live_job(self.om.view, undo.job)
            if job is not None:
                job_actions.ask_migrate(self.om, job, to=undo.node)

    def action_lock(self) -> None:
        """Lock or unlock the job; at once, as it can be undone."""
        job = self.job_at_cursor()
        if self.may("lock") and job is not None:
            job_actions.lock(self.om, job)

    def action_why(self) -> None:
        """Show the last decision about the job, on screen 6."""
        job = self.job_at_cursor()
        if self.may("why") and job is not None:
            self.om.asked_why = job
            self.om.go("decisions")

    def action_job_settings(self) -> None:
        """Show the settings of the job, and change them."""
        job = self.job_at_cursor()
        if self.may("job_settings") and job is not None:
            from omview.dialogs.job_settings import ask_job_settings

            ask_job_settings(self.om, job)

    def action_stop(self) -> None:
        """Stop the selected job, or continue it if it is stopped."""
        job = self.job_at_cursor()
        if self.may("stop") and job is not None:
            job_actions.stop_or_continue(self.om, job)

    def action_cancel(self) -> None:
        """Cancel the selected job's move. The job continues where it was."""
        job = self.job_at_cursor()
        if self.may("cancel") and job is not None:
            job_actions.cancel_move(self.om, job)

    def action_decide(self) -> None:
        """Settle the doubt about the job under the cursor, or else about the first job in doubt."""
        if self.may("decide") and self.om.view is not None:
            at, doubts = self.job_at_cursor(), doubtful_jobs(self.om.view)
            job_actions.ask_decision(self.om, next((job for job in doubts if at and job.id == at.id), doubts[0]))

    def action_checkpoint(self) -> None:
        """Take a checkpoint of the job."""
        if self.may("checkpoint") and (job := self.job_at_cursor()):
            from omview.screens.checkpoint_keys import take

            self.om.ask(take(self.om, job), "checkpoint")

    def action_checkpoints(self) -> None:
        """List the checkpoints of the job."""
        if self.may("checkpoints") and (job := self.job_at_cursor()):
            from omview.screens.checkpoint_keys import show

            self.om.ask(show(self.om, job), "checkpoints")

    def action_restore(self) -> None:
        """Restore the job under the cursor, or else the first one that is lost."""
        if self.may("restore") and self.om.view is not None:
            from omview.screens.checkpoint_keys import ask_restore

            at, lost = self.job_at_cursor(), restorable_jobs(self.om.view)
            self.om.ask(ask_restore(self.om, next((job for job in lost if at and job.id == at.id), lost[0])), "plan")

    def action_suspend_job(self) -> None:
        """Suspend the job, or resume it."""
        if self.may("suspend_job") and (job := self.job_at_cursor()):
            from omview.screens.checkpoint_keys import suspend_or_resume

            suspend_or_resume(self.om, job)

    def action_kill(self) -> None:
        """Choose a signal for the job."""
        if self.may("kill"):
            job_actions.ask_signal(self.om, self.job_at_cursor(), self.proc_at_cursor(), self.kill_warning())

    def kill_warning(self) -> str:
        """Return what else would end with the process under the cursor."""
        return ""
