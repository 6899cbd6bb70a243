"""Screen 8: jobs that run, wait or have ended, and lists with their tasks."""

from __future__ import annotations

from textual.geometry import Region

from omcore.language.fields import Seen
from omcore.types import ClusterView, JobId, JobView, QueueView, TaskView, replace
from omview import format as fmt
from omview.commands import Situation, key_for
from omview.context import confirm
from omview.dialogs.base import Confirm, buttons
from omview.model import job_rows as logic
from omview.model.cluster import job_label
from omview.model.job_order import ORDERS, ordered
from omview.model.process_rows import Filter
from omview.model.workflows import Folded, workflows
from omview.saved_layouts import State
from omview.screens import job_details
from omview.screens import jobs_picture as drawing
from omview.screens.base import bindings
from omview.screens.filtered import FilteredScreen
from omview.screens.job_description import JobDescriptionDialog
from omview.screens.job_graph import LEAST_ROWS, LifeReader, draw_graph
from omview.screens.output_tail import OutputTail
from omview.screens.task_reader import TaskReader
from omview.screens.workflow_details import draw_workflow
from omview.widgets.draw_context import DrawContext
from omview.widgets.process_table import scroll_bar
from omview.widgets.sheet import Hit, Sheet
lazy from omview.screens.output import OutputDialog

EXAMPLES = ("sweep", "state=waiting", "user=ana", "list", "!task", "!ended")
TWO_PANES_FROM = 110  # columns
_OUTPUT_ROWS = 2  # that a graph leaves below it: a title and the last line


def _output_label(job: JobView, task: TaskView | None) -> str:
    is_single = job.batch and job.queue and job.queue.total == 1
    return logic.row_label(job) + (f".{task.number}" if task and not is_single else "")


class RetryDialog(Confirm):
    """Asks before tasks run again."""

    WIDTH, HEIGHT = 72, 9

    def __init__(self, job: JobView, queue: QueueView) -> None:
        super().__init__()
        self.job, self.queue = job, queue

    def draw(self, sheet: Sheet) -> None:
        queue, name = self.queue, fmt.cut_middle(job_label(self.job), 24)
        sheet.put(3, 1, f"Run {fmt.count(queue.failed + queue.cancelled, 'task')} of {name} again?", "text b")
        sheet.put(3, 3, f"{queue.failed} failed, {queue.cancelled} cancelled.", "text")
        sheet.put(3, 4, "Tasks that succeeded do not run again.", "muted")
        buttons(sheet, sheet.height - 3, "Cancel", "Retry", on_no=self.on_no)


class JobScreen(FilteredScreen):
    """The list of jobs, and the details of the one under the cursor."""

    NAME = "jobs"
    UNKEPT = "jobs"
    BINDINGS = bindings("jobs")

    def __init__(self) -> None:
        super().__init__()
        self.filter: Filter[Seen] = Filter(logic.JOBS, EXAMPLES)
        self._view: ClusterView | None = None  # from which the rows were made
        self._hides = self.filter.hides  # and with which filter
        self._order = "state"
        self._jobs: list[JobView] = []
        self._seen: list[Seen] | None = None  # the same rows, made only when a filter needs them
        self._workflows: dict[JobId, Folded] = {}  # none while a filter chooses among their steps
        self._unfolded: set[JobId] = set()
        self._inside: set[JobId] = set()  # the jobs of workflows
        self._counts: list[tuple[str, int]] = []
        self._at, self._top, self._room = 0, 0, 1
        self._most_rows = 0
        self._tasks, self._tail = TaskReader(self), OutputTail(self)
        self._lives = LifeReader(self)
        self._known = logic.KnownTasks()  # of the list under the cursor
        self._picked = JobId(""), 0  # the list and number of the task that the user has selected

    # ---- data

    def _collect(self, view: ClusterView) -> None:
        """Make the rows if they have changed; the cursor stays on its job."""
        hides, chosen = self.filter.hides, self._row_at_cursor()
        if view is self._view and hides is self._hides:
            return
        place = self._at if hides is self._hides else 0
        self._view, self._hides, self._seen = view, hides, None
        self._workflows = workflows(view.jobs) if hides is None else {}
        self._inside = {job.id for one in self._workflows.values() for job in one.members}
        self._jobs = ordered(
            view,
            self._order,
            self.om.clock(),
            self.om.memory.dismissed,
            workflows=self._workflows,
            unfolded=self._unfolded,
        )
        self._counts = logic.counts(view)
        if hides is not None:
            self._seen = list(filter(hides, self.listed()))
            self._jobs = [seen.job for seen in self._seen if seen.job]
        found = (index for index, job in enumerate(self._jobs) if chosen and job.id == chosen.id)
        self._at = next(found, max(0, min(place, len(self._jobs) - 1)))

    def state(self) -> State:
        return {**super().state(), "order": self._order}

    def restore(self, state: State) -> None:
        super().restore(state)
        self._order, self._view = next((one for one in ORDERS if one == state.get("order")), "state"), None

    def situation(self) -> Situation:
        job = self._row_at_cursor()
        news = job is not None and logic.is_news(job, self.om.clock(), self.om.memory.dismissed)
        return replace(
            super().situation(), news=news, workflow=self._fold(job) if job and job.id in self._workflows else ""
        )

    def on_screen_suspend(self) -> None:
        """Stop following output that nobody sees."""
        self._tail.lines(None)

    def engine_back(self) -> None:
        self._tail.lines(None)  # the next picture asks the new connection

    def listed(self) -> list[Seen]:
        if self._seen is None:
            names = {node.number: node.name for node in self._view.nodes} if self._view else {}
            self._seen = [logic.as_seen(job, names) for job in self._jobs]
        return self._seen

    def row(self) -> int:
        return self._at

    def rows_count(self) -> int:
        return len(self._jobs)

    def _row_at_cursor(self) -> JobView | None:
        return self._jobs[self._at] if self._jobs else None

    def _workflow_at_cursor(self) -> Folded | None:
        return self._workflows.get(self._jobs[self._at].id) if self._jobs else None

    def job_at_cursor(self) -> JobView | None:
        """Return the job that keys act on.  For a workflow, that is the job which submits its steps."""
        return workflow.submitter if (workflow := self._workflow_at_cursor()) else self._row_at_cursor()

    def _fold(self, row: JobView) -> drawing.Fold:
        if row.id in self._workflows:
            return "unfolded" if row.id in self._unfolded else "folded"
        return "inside" if (row.task_of or row.id) in self._inside else ""

    def _chosen_task(self) -> TaskView | None:
        """Return the selected task of the list under the cursor."""
        job = self.job_at_cursor()
        return self._known.chosen(self._picked[1] if job and job.id == self._picked[0] else 0)

    def node_of_row(self) -> int:
        return self._jobs[self._at].node if self._jobs else 0

    # ---- drawing

    def draw(self, sheet: Sheet, look: DrawContext) -> None:
        self._collect(look.view)
        gap = 2 if sheet.height >= 30 else 1
        drawing.draw_counts(sheet, gap, self._counts, logic.reserved_cores(look.view))
        y, bottom = self.draw_filter(sheet, 2 * gap, len(look.view.jobs)), sheet.height - 1
        if (job := self._row_at_cursor()) is None:
            self.cursor_y = None
            self._tail.lines(None)
            none = f"There are no jobs. {key_for('app.run')} starts one."
            sheet.put(2, y, self.no_match() if look.view.jobs else none, "muted")
            return
        # The details must not jump as tasks come and go.
        self._most_rows = max(self._most_rows, len(self._jobs), 12 if sheet.height >= 30 else 6)
        pane = Sheet(sheet.width - 4, max((bottom - y) // 2 - (sheet.height < 30), bottom - y - self._most_rows - 2))
        self._table(sheet, y, bottom - pane.height - gap + 1, sheet.width - 1, look.view)
        if sheet.height >= 24:
            self.notes_corner = sheet.width, bottom - pane.height
        self._details(pane, job, look, beside=sheet.width >= TWO_PANES_FROM)
        sheet.paste(pane, 2, bottom - pane.height)

    def _details(self, pane: Sheet, job: JobView, look: DrawContext, *, beside: bool) -> None:
        width = pane.width * 3 // 5 if beside else pane.width
        workflow = self._workflows.get(job.id)
        job = workflow.members[0] if workflow else job
        self._known = self._tasks.known(job, look)
        task = self._chosen_task()
        if workflow:
            x, y = 0, draw_workflow(pane, width, workflow, look.view, is_open=workflow.row.id in self._unfolded)
        else:
            x, y = 0, job_details.draw_details(pane, width, job, look.view, self._known, task)
        top = y + (pane.height > 12)
        rows = pane.height - top if beside else max(LEAST_ROWS, (pane.height - top) * 2 // 3)
        has_graph = not workflow and top + rows + _OUTPUT_ROWS * (not beside) <= pane.height
        if has_graph and draw_graph(pane, Region(0, top, width, rows), *self._lives.life(job, look)):
            y = top + rows
        if beside:
            x, y = width + 3, job_details.draw_reserved(pane, width + 3, look.view)
        shown = y + 1 < pane.height and (task.runs if task else job.queue is None)
        lines = self._tail.lines(job if shown else None, look.live and self.is_active, task.number if task else 0)
        if lines:
            job_details.draw_output(pane, x, y, _output_label(job, task), lines)

    def _table(self, sheet: Sheet, y: int, bottom: int, width: int, view: ClusterView) -> None:
        plan, room = drawing.columns(width), bottom - y - 1
        self._top = max(0, self._at - room + 1, min(self._top, self._at, len(self._jobs) - room))
        self.cursor_y, self._room = y + 1 + self._at - self._top, room
        drawing.draw_head(sheet, y, plan, self._order)
        sheet.fill(0, self.cursor_y, width, 1, "selrow")
        sheet.put(0, self.cursor_y, "▌", "accent")
        for line, job in enumerate(self._jobs[self._top : self._top + room], y + 1):
            drawing.draw_row(sheet, line, plan, job, view, self.om.clock(), fold=self._fold(job))
            sheet.hit(0, line, width, 1, "row", job.id)
        scroll_bar(sheet, width, y + 1, room, self._top, len(self._jobs))

    # ---- keys and mouse

    def action_down(self, lines: int) -> None:
        """Move the cursor."""
        self._at = max(0, min(len(self._jobs) - 1, self._at + lines))
        self.redraw()

    def action_right(self, cells: int) -> None:
        """Select the next or previous task of the list."""
        if (task := self._chosen_task()) and not self._workflow_at_cursor():
            self._pick(self._known.beside(task.number, cells))

    def action_order(self) -> None:
        """Sort by the next column."""
        orders = list(ORDERS)
        self._order, self._view = orders[(orders.index(self._order) + 1) % len(orders)], None
        self.redraw()

    def action_describe(self) -> None:
        """Show all that is known of the job."""
        if job := self.job_at_cursor() or self._row_at_cursor():
            self.om.push_screen(JobDescriptionDialog(job))

    def action_dismiss_failure(self) -> None:
        """Put a failed job among the ended ones.  The cursor stays in its row, where the next failure comes."""
        if self.may("dismiss_failure") and (job := self._row_at_cursor()) and (view := self._view):
            memory, row = self.om.memory, self._at
            memory.dismissed |= {logic.failure_key(job)}
            memory.save()
            self._view = None
            self._collect(view)
            self.go_to_row(row)

    def action_next_failure(self) -> None:
        """Select the next failed task of the list, or the first again.  Unfold a workflow; describe any other job."""
        queue = logic.list_of(self.job_at_cursor())
        if workflow := self._workflow_at_cursor():
            self._unfolded, self._view = self._unfolded ^ {workflow.row.id}, None
            self.redraw()
        elif queue is None or not queue.failed or queue.total == 1:
            self.action_describe()
        elif (task := self._chosen_task()) and (failed := self._known.failed):
            self._pick(next((one for one in failed if one.number > task.number), failed[0]).number)

    def _pick(self, number: int) -> None:
        self._picked = self._jobs[self._at].id, number
        self.redraw()

    def action_output(self) -> None:
        """Show the output of the selected task of a list, or else that of the job."""
        job, task = self.job_at_cursor(), self._chosen_task()
        job = workflow.members[0] if (workflow := self._workflow_at_cursor()) else job
        if workflow and job and job.queue is None:
            self.om.push_screen(OutputDialog(job.id, job_label(job)))
        elif job is None or logic.list_of(job) is None or self.just_run():
            super().action_output()
        elif task is None or not task.runs:
            self.om.say_not_now(job, f"task {task.number} has not started" if task else "its tasks are not known yet")
        elif self.may("output"):
            self.om.push_screen(OutputDialog(job.id, _output_label(job, task), task.number))

    def action_page(self, pages: int) -> None:
        """Move the cursor by a page."""
        self.action_down(pages * max(1, self._room - 1))

    def clicked(self, hit: Hit, count: int) -> None:
        if hit[0] == "order" and hit[1] in ORDERS:
            self._order, self._view = str(hit[1]), None
        self.go_to_row(next((index for index, job in enumerate(self._jobs) if hit == ("row", job.id)), self._at))

    def uncut(self, hit: Hit) -> str:
        return next((logic.command_line(job) for job in self._jobs if hit == ("row", job.id)), "")

    def action_retry(self) -> None:
        """Queue the failed and cancelled tasks of the list again, after confirmation."""
        job = self.job_at_cursor()
        if not self.may("retry") or job is None or job.queue is None:
            return

        async def retry() -> None:
            self.om.sentence(f"retry {job.id}", await self.om.feed.client.retry(job.id))

        confirm(self.om, RetryDialog(job, job.queue), retry, "retry")
