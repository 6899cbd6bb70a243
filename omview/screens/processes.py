"""Screen 3: the processes of one node or of all."""

from __future__ import annotations

from functools import partial

from textual.screen import ModalScreen
from textual.worker import Worker

from omcore.types import JobState, JobView, ProcDelta, ProcKey, ProcView, replace
from omview import format as fmt
from omview.commands import Situation, key_for
from omview.dialogs.columns import ColumnsDialog
from omview.dialogs.job_actions import ask_renice
from omview.dialogs.many_jobs import ask_many
from omview.model import process_rows as procs
from omview.model.bulk import BulkAction
from omview.model.cluster import node_name
from omview.model.process_list import ProcList
from omview.model.system_processes import kill_consequences
from omview.saved_layouts import State
from omview.screens.base import bindings
from omview.screens.filtered import FilteredScreen
from omview.screens.forecasts import Forecasts
from omview.screens.row_questions import RowQuestions
from omview.widgets import details, process_table, program
from omview.widgets import process_pane as drawing
from omview.widgets.draw_context import DrawContext
from omview.widgets.filter_bar import draw_bar
from omview.widgets.sheet import Hit, Ink, Sheet
lazy from omview.dialogs.process_details import ProcessDetailsDialog

SIDE_WIDTH = 54
ORDERS_S = 4.0  # how long the empty filter bar lists the sort orders after `o`


class ProcessScreen(FilteredScreen):
    """Shows the process table, its filter, and details of the selected process."""

    NAME = "processes"
    UNKEPT = "processes"
    BINDINGS = bindings("processes")

    def __init__(self) -> None:
        super().__init__()
        self.list = ProcList()
        self.filter = self.list.filter
        self.hidden = set(process_table.HIDDEN)  # columns
        self.beside, self.full = True, False  # details: next to the list, on the whole screen
        self._stream: Worker[None] | None = None
        self._forecasts = Forecasts(self)
        self._questions = RowQuestions(self, self.list)
        self._table_y, self._stepped_at = 2, 0.0
        self._before: tuple[int | None, bool] | None = None  # node and "jobs only", until screen 1 narrowed the list

    def state(self) -> State:
        only, jobs_only = self._before or (self.list.only, self.list.jobs_only)
        return {
            **super().state(),
            "order": self.list.order,
            "reversed": self.list.reversed,
            "tree": self.list.as_tree,
            "jobs": jobs_only,
            "programs": self.list.by_program,
            "users": self.list.by_user,
            "machinery": self.list.machinery,
            "hidden": sorted(self.hidden),
            "node": only or 0,
            "details": self.beside,
        }

    def restore(self, state: State) -> None:
        super().restore(state)
        self._before = None
        order, node, shown = state.get("order"), state.get("node"), self.list
        shown.order = str(order) if order in procs.EVERY_ORDER else "cpu"
        shown.reversed, shown.as_tree = state.get("reversed") is True, state.get("tree") is True
        shown.jobs_only, self.beside = state.get("jobs") is True, state.get("details") is not False
        shown.by_program = state.get("programs") is True
        hidden = state.get("hidden")
        shown.by_user, shown.machinery = state.get("users") is True, state.get("machinery") is True
        unchosen = "users" not in state and hidden == ["nice", "state", "threads", "tty"]  # an older release's default
        self.hidden = set(hidden if isinstance(hidden, list) and not unchosen else process_table.HIDDEN)
        shown.stale = True
        numbers = {each.number for each in self.om.view.nodes} if self.om.view else set()
        only = node if isinstance(node, int) and node and (node in numbers or not numbers) else None
        if only != shown.only:
            self._show_node(only)

    # ---- data

    def on_screen_resume(self) -> None:
        self.lay_out()
        node, self.om.show_jobs_of = self.om.show_jobs_of, 0
        if node:
            self._before = self._before or (self.list.only, self.list.jobs_only)
            self.list.jobs_only = True
        if (to_show := self.om.processes_to_show) is not None:
            self.om.processes_to_show, node = None, to_show.node
            self.list.as_tree, self.list.jobs_only, self.full = True, False, False
            self.list.key, self.list.touched, self.list.seeking = to_show.key, True, True
            self.set_filter(to_show.filter)
        if node:
            self._show_node(node)
        elif self._stream is None or self._stream.is_finished:
            self._listen()
        self._find_chosen_job()
        super().on_screen_resume()

    def on_screen_suspend(self) -> None:
        """Stop the process updates when another screen is shown, but not when a dialog opens."""
        if not isinstance(self.app.screen, ModalScreen) and self._stream is not None:
            self._questions.tail(None, 0.0)
            self._stream.cancel()
            self._stream = None
            if self._before is not None:
                (only, self.list.jobs_only), self._before = self._before, None
                self.list.show_node(only)

    def engine_back(self) -> None:
        if self.is_current and (self._stream is None or self._stream.is_finished):
            self._listen()

    def _listen(self) -> None:
        nodes = () if self.list.only is None else (self.list.only,)
        follow = partial(self.om.feed.processes, nodes, self._take)
        self._stream = self.run_worker(follow, group="list", exclusive=True)

    def _take(self, delta: ProcDelta) -> None:
        first = not self.list.book.asked or delta.full
        self.list.book.apply(delta, self.om.clock())
        if first:
            self.list.stale, self.list.asked_at = True, self.om.clock()
            self._find_chosen_job()
            self.redraw()  # later updates wait for the next tick

    def _find_chosen_job(self) -> None:
        if self.om.chosen_job:
            known = self.list.book.procs.values()
            root = next((proc.key for proc in known if proc.job == self.om.chosen_job and proc.root), None)
            if root is not None:
                self.list.key, self.om.chosen_job, self.list.moved_at = root, "", self.om.clock()
                self.list.stale = self.list.touched = True

    def _show_node(self, number: int | None) -> None:
        self.list.show_node(number)
        if number is not None:
            self.om.node = number
        self._listen()
        self.redraw()

    def _keep_following(self, look: DrawContext) -> None:
        """Show the node to which the followed process moved; say so when it ended."""
        followed = self.list.followed
        if followed is None:
            return
        at, node = self.list.current(), self.list.whereabouts(look.view)
        if node is None:
            self.list.followed = None
            text = f"{fmt.with_pid(followed.proc.name, followed.proc.key.pid)} has ended."
            self.call_next(self.om.sentence, "follow", text, spec="move")  # deferred until this frame is drawn
        elif self.list.only not in {None, node} and followed.job is not None:
            self.om.chosen_job = followed.job.id
            self.call_next(self._show_node, node)
        elif at is not None and (at.proc.key == followed.proc.key or (at.job and at.proc.job == followed.proc.job)):
            self.list.followed = at

    # ---- what the keys act on

    def job_at_cursor(self) -> JobView | None:
        seen = self.list.current()
        return seen.job if seen else None

    def proc_at_cursor(self) -> ProcView | None:
        seen = self.list.current()
        return seen.proc if seen else None

    def node_of_row(self) -> int:
        proc = self.proc_at_cursor()
        return proc.key.node if proc is not None else 0

    def rows_count(self) -> int:
        return len(self.list)

    def cursor_line(self) -> int | None:
        return None if self.full else self._table_y + 1 + self.list.line

    def situation(self) -> Situation:
        filtered = bool(self.text or self.list.tagged) or self.list.jobs_only
        many, whole = len(self.list.subjects()), bool(self.list.members(self.list.key))
        now, view = super().situation(), self.om.view
        able = bool(view and now.proc and not now.job and self.list.adoptable.of(now.proc, view).able)
        return replace(now, filtered=filtered, zoomed=self.full, tagged=many, program=whole, adoptable=able)

    def kill_warning(self) -> str:
        proc = self.proc_at_cursor()
        return kill_consequences(proc, self.list.book.procs.values(), self.om.view) if proc is not None else ""

    # ---- drawing

    def draw(self, sheet: Sheet, look: DrawContext) -> None:
        self.list.update(look.view, look.now)
        self._keep_following(look)
        y = 1
        if sheet.height >= 30:
            drawing.second_line(sheet, 2, self.list, look)
            y = 3
        self._filter_bar(sheet, y)
        self._table_y = top = y + (2 if y == 3 else 1)
        bottom, some = sheet.height - 1, self.list.current() is not None
        full = self.full and some
        pane = sheet.width >= 140 and self.beside and some
        low = sheet.height >= 20 and self.beside and some and not pane
        width = sheet.width - SIDE_WIDTH - 1 if pane else sheet.width
        hidden = self.hidden | drawing.pointless(self.list, look)
        if not full:
            drawing.table(
                sheet, y=top, width=width, bottom=bottom - (5 if low else 0), shown=self.list, look=look, hidden=hidden
            )
            self.notes_corner = width, bottom - (4 if low else 0)
        self._questions.check_rows(look, column=not full and "move" not in hidden)
        seen, members = self.list.current(), self.list.members(self.list.key)
        tail = self._questions.tail(seen.job if seen and (pane or full) else None, look.now)
        if seen is None:
            return
        plan = self._forecasts.of(seen, look, self.list.moved_at, full=self.full)
        about = details.About(seen, plan, self.list.adoptable.of(seen.proc, look.view), self.list.book.trails, tail)
        if full:
            details.side(sheet, x=2, y=top, width=sheet.width - 4, height=bottom - top, about=about, look=look)
        elif pane and members:
            program.side(
                sheet, x=width + 1, y=top, width=SIDE_WIDTH, height=bottom - top, whole=seen.proc, members=members
            )
        elif pane:
            details.side(sheet, x=width + 1, y=top, width=SIDE_WIDTH, height=bottom - top, about=about, look=look)
        elif low and members:
            program.below(sheet, sheet.height - 5, seen.proc, members)
        elif low:
            details.below(sheet, sheet.height - 5, about, look)

    def _filter_bar(self, sheet: Sheet, y: int) -> None:
        note: Ink = []
        if sheet.height < 30 and self.list.only is not None and self.om.view is not None:
            note = [("on ", "faint"), (node_name(self.om.view, self.list.only), "text b"), ("   ", "text")]
        counts = (self.list.hits if self.filter.finds else len(self.list)), self.list.total
        instead = f"jobs only;  {key_for('show.jobs')} shows all processes" if self.list.jobs_only else ""
        typing = self.focused is not None
        self.entry_at = draw_bar(sheet, y, self.filter, counts, typing=typing, note=note, instead=instead)
        if not (typing or self.text) and 0 <= self.om.clock() - self._stepped_at < ORDERS_S:
            drawing.orders(sheet, y, self.list.order)

    # ---- moving, opening, leaving

    def on_key(self) -> None:
        self.list.touched = True

    def action_down(self, lines: int) -> None:
        """Move the cursor."""
        self.list.followed = None
        self.list.move(lines, self.om.clock())
        self.redraw()

    def action_page(self, pages: int) -> None:
        """Move the cursor by a page."""
        self.action_down(pages * max(1, self.list.room - 1))

    def action_open(self) -> None:
        """Toggle full-screen details, or list the processes of a grouped row."""
        if self.list.by_program:
            seen = self.list.current()
            self.list.by_program = False
            if seen is not None:
                self.set_filter(f'{"user" if self.list.by_user else "name"}="{seen.proc.name}"')
            return
        self.full = not self.full
        self.redraw()

    def action_leave(self) -> None:
        """Dismiss the first of: filter input, details, toasts, filter, tags, jobs-only mode. Otherwise go back."""
        if self.full and self.focused is None:
            self.full = False
        elif self.focused is not None or self.om.toasts or self.text:
            super().action_leave()
        elif self.list.tagged:
            self.list.tagged.clear()
        elif self.list.jobs_only:
            self.list.jobs_only, self.list.stale = False, True
        else:
            super().action_leave()
        self.redraw()

    def clicked(self, hit: Hit, count: int) -> None:
        kind, value = hit
        if kind == "proc" and isinstance(value, ProcKey):
            self.list.followed = None
            self.list.go_to(value, self.om.clock())
            self.redraw()
            if count > 1:
                self.action_open()
        elif kind == "order":
            self._set_order(str(value))

    def action_inside(self) -> None:
        """Show files, sockets, limits and environment of the process."""
        proc = self.proc_at_cursor()
        if proc is not None and self.may("inside"):
            self.app.push_screen(ProcessDetailsDialog(proc))

    def action_renice(self) -> None:
        """Ask for the new niceness of the process."""
        if (proc := self.proc_at_cursor()) is not None and self.may("renice"):
            ask_renice(self.om, proc)

    def uncut(self, hit: Hit) -> str:
        proc = self.list.book.procs.get(hit[1]) if isinstance(hit[1], ProcKey) else None
        return proc.command if proc is not None else super().uncut(hit)

    def copied(self) -> tuple[str, str]:
        tagged, proc = self.list.tagged.values(), self.proc_at_cursor()
        if tagged:
            return fmt.count(len(tagged), "command"), "\n".join(seen.proc.command for seen in tagged)
        return (
            (f"the command of {fmt.with_pid(proc.name, proc.key.pid)}", proc.command) if proc is not None else ("", "")
        )

    def action_follow(self) -> None:
        """Stay on this process wherever it moves, until it ends."""
        self.list.follow()
        if (seen := self.list.followed) is not None:
            text = f"Following {fmt.with_pid(seen.proc.name, seen.proc.key.pid)} until it ends. Filters do not hide it."
            self.om.sentence("follow", text)
        self.redraw()

    # ---- what is shown

    def action_side(self) -> None:
        """Show or hide details beside or below the list."""
        if self.full:
            self.full = False
        else:
            self.beside = not self.beside
        self.redraw()

    def action_order(self) -> None:
        """Sort by the next column."""
        self._stepped_at = self.om.clock()
        at = procs.ORDERS.index(self.list.order) if self.list.order in procs.ORDERS else -1
        self._set_order(procs.ORDERS[(at + 1) % len(procs.ORDERS)])

    def action_order_by(self, order: str) -> None:
        """Sort by this column, and go to the first row."""
        self.list.order, self.list.reversed = order, False
        self._sort_and_redraw(cursor=True)

    def _set_order(self, order: str) -> None:
        self.list.reversed = not self.list.reversed if order == self.list.order else False
        self.list.order = order
        self._sort_and_redraw()

    def _sort_and_redraw(self, *, cursor: bool = False) -> None:
        self.list.to_top(cursor=cursor)
        self.redraw()

    def action_reverse(self) -> None:
        """Reverse the order."""
        self._set_order(self.list.order)

    def action_tree(self) -> None:
        """Show a tree, or a flat list."""
        self.list.as_tree, self.list.by_program = not self.list.as_tree, False
        self.list.seeking = self.list.as_tree
        self._sort_and_redraw()

    def action_programs(self) -> None:
        """Show one row for each program, or for each process.  So `g` twice goes to the first row, as in vi."""
        self._group(by_user=False)

    def action_users(self) -> None:
        """Show one row for each user, or for each process."""
        self._group(by_user=True)

    def _group(self, *, by_user: bool) -> None:
        shown, self.full = self.list, False
        shown.by_program, shown.by_user = not (shown.by_program and shown.by_user == by_user), by_user
        self._sort_and_redraw(cursor=True)

    def action_machinery(self) -> None:
        """Show or hide omview's own processes and the kernel's."""
        self.list.machinery = not self.list.machinery
        self._sort_and_redraw()

    def action_jobs_only(self) -> None:
        """Show only jobs, or all processes."""
        self.list.jobs_only = not self.list.jobs_only
        self._sort_and_redraw()

    def action_columns(self) -> None:
        """Choose the columns."""
        self.app.push_screen(ColumnsDialog(self.hidden, self.redraw))

    def action_node_before(self) -> None:
        """Show the previous node; before the first one show all."""
        self._step_node(-1)

    def action_node_after(self) -> None:
        """Show the next node; after the last one show all."""
        self._step_node(1)

    def _step_node(self, step: int) -> None:
        choices: list[int | None] = [None, *(node.number for node in self.om.view.nodes)] if self.om.view else [None]
        at = choices.index(self.list.only) if self.list.only in choices else 0
        self._show_node(choices[(at + step) % len(choices)])

    def action_all_nodes(self) -> None:
        """Show the processes of all nodes."""
        self._show_node(None)

    # ---- filter

    def filter_changed(self, *, typed: bool) -> None:
        if self.filter.finding:  # hidden rows come in, and are searched too
            self.list.stale = True
            self.redraw()
        else:
            self.list.to_top(cursor=False)
        super().filter_changed(typed=typed)

    def row(self) -> int:
        return self.list.index()

    def find(self, start: int) -> None:
        self.list.find(start, self.om.clock())
        self.redraw()

    # ---- many at once

    def action_tag(self) -> None:
        """Tag or untag the row, and go to the next."""
        self.list.tag()
        self.action_down(1)

    def action_tag_all(self) -> None:
        """Tag all rows that match the filter; untag them if all are tagged."""
        self.list.tag_all()
        self.redraw()

    def action_tag_range(self) -> None:
        """Tag the rows from the one tagged last to this one."""
        self.list.tag_range()
        self.redraw()

    def _ask_many(self, action: BulkAction) -> bool:
        """Open one dialog for all processes that a command would act on; False without tags or a grouped row."""
        subjects = self.list.subjects()
        if subjects and self.om.live:
            ask_many(self.om, action, subjects)
        return bool(subjects)

    def _jobs(self) -> list[JobView]:
        return [seen.job for seen in self.list.subjects() if seen.job]

    def action_migrate(self) -> None:
        """Move each tagged job to its best node. Without tags, open the move dialog for the selected job."""
        if not self._ask_many("move"):
            super().action_migrate()

    def action_home(self) -> None:
        """Bring the tagged jobs, or the selected one, home."""
        if not self._ask_many("home"):
            super().action_home()

    def action_lock(self) -> None:
        """Lock the tagged jobs or the selected one; unlock them if all are locked."""
        jobs = self._jobs()
        if self._ask_many("unlock" if jobs and all(job.locked for job in jobs) else "lock"):
            return
        if self.job_at_cursor() is None and (proc := self.proc_at_cursor()) is not None:
            self.om.sentence("no-job", f"{proc.name} is not a job, so there is nothing to lock.", spec="busy")
        else:
            super().action_lock()

    def action_stop(self) -> None:
        """Stop the tagged jobs or the selected one; continue them if all are stopped."""
        jobs = self._jobs()
        stopped = bool(jobs) and all(job.state is JobState.STOPPED for job in jobs)
        if not self._ask_many("continue" if stopped else "stop"):
            super().action_stop()

    def action_kill(self) -> None:
        """Send a signal to the tagged processes or the selected one."""
        if not self._ask_many("kill"):
            super().action_kill()
