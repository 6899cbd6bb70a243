"""Screen 4: a map of nodes with their jobs, the running moves step by step, and what was moved or left, and why."""

from __future__ import annotations

from omcore.types import ClusterView, JobView, MoveView, Step, replace
from omview import format as fmt
from omview.commands import Situation, key_for
from omview.context import Undo
from omview.dialogs.job_actions import ask_migrate
from omview.model import move_log, move_map
from omview.model.cluster import ended_moves, live_job, live_jobs, node_name, refusal, running_moves
from omview.model.filters import MOVES, Moved, named
from omview.model.move_map import Tile
from omview.model.process_rows import Filter
from omview.screens.base import bindings
from omview.screens.filtered import FilteredScreen
from omview.screens.polling import LogScreen
from omview.widgets.bars import nice_top
from omview.widgets.draw_context import DrawContext
from omview.widgets.explanation import draw_answer
from omview.widgets.move_map import Pointed, draw_map, tile_jobs
from omview.widgets.moves import between_line, doubts_section, history_head, history_line, in_words, two_lines
from omview.widgets.process_table import scroll_bar
from omview.widgets.sheet import Hit, Ink, Sheet

EXAMPLES = ("ffmpeg", "user=ana", "from=atlas", "to=gpu[1-4]", "frozen>1s", "result=refused", "by=balancer")


class MigrationScreen(FilteredScreen, LogScreen):
    """A map if there is room, and below it running and past moves.

    `tab` switches between map and lists.  After `m` on a job, the arrows choose its destination, and `enter` opens the
    move dialog.
    """

    NAME = "migrations"
    BINDINGS = bindings("migrations")

    def __init__(self) -> None:
        super().__init__()
        self.chosen = ""  # a move's id
        self.job: str | None = None  # id of the job selected on the map; "" on an empty node; None at first
        self.on_map = True  # which part has the cursor, where there is a map
        self.aiming: JobView | None = None
        self.target = 0
        self.top = 0
        self._tiles: list[Tile] = []
        self.filter: Filter[Moved] = Filter(MOVES, EXAMPLES)

    def _all(self) -> list[MoveView]:
        return [one.move for one in self.listed()]

    def listed(self) -> list[Moved]:
        look = self.om.look()
        view = (self.om.travel.look(look) or look).view if look else None
        return [named(move, view) for some in self._moves(view) for move in some] if view else []

    def _moves(self, view: ClusterView) -> tuple[list[MoveView], list[MoveView]]:
        """Return the moves that match the filter: running ones, ended ones."""
        hides, both = self.filter.hides, (running_moves(view), ended_moves(view))
        if hides is None:
            return both
        running, ended = ([move for move in some if hides(named(move, view))] for some in both)
        return running, ended

    def open_entry(self, *, finding: bool) -> None:
        self.on_map = False
        super().open_entry(finding=finding)

    @property
    def mapped(self) -> bool:
        """True if the cursor is on the map."""
        return self.on_map and bool(self._tiles)

    def rows_count(self) -> int:
        return len(self._all())

    def row(self) -> int:
        return next((i for i, move in enumerate(self._all()) if move.id == self.chosen), 0)

    def job_at_cursor(self) -> JobView | None:
        if self.om.view is None:
            return None
        if self.mapped:
            return self._job_on_map()
        moves = self._all()
        wanted = moves[self.row()].job if moves else ""
        return live_job(self.om.view, wanted)

    def _job_on_map(self) -> JobView | None:
        """Return the chosen job, else one that moves, else the first of the chosen node."""
        view = self.om.view
        assert view is not None
        jobs = {job.id: job for job in live_jobs(view)}
        if self.job in jobs:
            return jobs[self.job]  # type: ignore[index]  # an id as a plain word
        moving = next((jobs[move.job] for move in running_moves(view) if move.job in jobs), None)
        return (moving if self.job is None else None) or next(iter(tile_jobs(view, self.om.node)), None)

    def undoable(self) -> Undo | None:
        moves = self._all()
        if not self.mapped and moves:
            move, job = moves[self.row()], self.job_at_cursor()
            if move.step is Step.DONE and job is not None and job.node == move.dest:
                return Undo(job.id, move.name, move.source)
        return super().undoable()

    def situation(self) -> Situation:
        aim = node_name(self.om.view, self.target) if self.om.view and self.aiming else ""
        return replace(super().situation(), aim=aim, mapped=bool(self._tiles), on_map=self.mapped)

    def node_of_row(self) -> int:
        return self._node() if self.mapped else 0

    # ---- keys and mouse

    def action_pane(self) -> None:
        """Switch between map and lists."""
        self.on_map, self.aiming = not self.on_map, None
        self.redraw()

    def action_down(self, lines: int) -> None:
        """Go to the next job on the map, after the last one to the tile below; in the lists to the next move."""
        moves = self._all()
        if self.aiming is not None:
            self._aim(0, 1 if lines > 0 else -1)
        elif self.mapped:
            self._walk(lines)
        elif moves:
            self.chosen = moves[max(0, min(len(moves) - 1, self.row() + lines))].id
            self.redraw()

    def action_right(self, cells: int) -> None:
        """Move to the tile on the left or right."""
        step = 1 if cells > 0 else -1
        if self.aiming is not None:
            self._aim(step, 0)
        elif self.mapped:
            self._choose(move_map.beside(self._tiles, self._node(), step, 0))

    def _node(self) -> int:
        job = self.job_at_cursor()
        return job.node if job is not None else self.om.node

    def _walk(self, lines: int) -> None:
        assert self.om.view is not None
        jobs, node = tile_jobs(self.om.view, self._node()), self._node()
        at = next((i for i, job in enumerate(jobs) if job == self.job_at_cursor()), 0) + lines
        if 0 <= at < len(jobs):
            self.job, self.om.node = jobs[at].id, node
            self.redraw()
        else:
            following = move_map.beside(self._tiles, node, 0, 1 if lines > 0 else -1)
            if following != node:
                self._choose(following, last=lines < 0)

    def _choose(self, node: int, *, last: bool = False) -> None:
        assert self.om.view is not None
        jobs = tile_jobs(self.om.view, node)
        self.om.node, self.job = node, jobs[-1 if last else 0].id if jobs else ""
        self.redraw()

    def _aim(self, right: int, down: int) -> None:
        self.target = move_map.beside(self._tiles, self.target, right, down)
        self.redraw()

    def action_migrate(self) -> None:
        """Choose the target on the map; without a map, in the dialog."""
        job = self.job_at_cursor()
        if not self._tiles:
            super().action_migrate()
        elif job is not None and self.om.view is not None and self.may("migrate"):
            self.aiming, self.target, self.on_map = job, move_map.first_target(self.om.view, job), True
            self.redraw()

    def copied(self) -> tuple[str, str]:
        moves = self._all()
        if self.mapped or not moves:
            return super().copied()
        move = moves[self.row()]
        return f"the move of {move.name}", self.uncut(("move", move.id))

    def uncut(self, hit: Hit) -> str:
        look = self.om.look()
        move = next((move for move in self._all() if hit == ("move", move.id)), None)
        return in_words(look, move) if look is not None and move is not None else super().uncut(hit)

    def action_there(self) -> None:
        """Open the selected node's screen or, while a destination is being chosen, the dialog for a move there."""
        if self.aiming is None:
            self.om.node = self.node_of_row() or self.om.node
            self.om.go("node")
            return
        job, self.aiming = self.aiming, None
        if job is not None and self.om.view is not None:
            why_not = refusal(self.om.view, job, self.target)
            if why_not:
                name = node_name(self.om.view, self.target)
                self.om.sentence("aim", f"Cannot move {job.name} to {name}: {why_not}.", spec="busy")
            else:
                ask_migrate(self.om, job, to=self.target)
        self.redraw()

    def action_leave(self) -> None:
        """Cancel the choice of a destination, or else handle Esc as on other screens."""
        if self.aiming is None:
            super().action_leave()
        self.aiming = None
        self.redraw()

    def clicked(self, hit: Hit, count: int) -> None:
        kind, value = hit
        jobs = {job.id: job for job in live_jobs(self.om.view)} if self.om.view else {}
        if kind == "move":
            self.chosen, self.on_map = str(value), False
        elif kind == "node" and isinstance(value, int) and self.aiming is not None:
            self.target = value
            self.action_there()
        elif kind == "node" and isinstance(value, int):
            self.on_map = True
            self._choose(value)
            if count > 1:
                self.action_there()
        elif kind == "job" and value in jobs:
            self.on_map, self.job = True, str(value)
            self.om.node = jobs[value].node  # type: ignore[index]  # it is in there
        self.redraw()

    # ---- drawing

    def draw(self, sheet: Sheet, look: DrawContext) -> None:
        running, ended = self._moves(look.view)
        index = self.row()
        y = 2 if sheet.height >= 30 else 1
        y = doubts_section(sheet, 2, y, sheet.width - 4, look)
        y = self.draw_filter(sheet, self._map(sheet, y, look), len(look.view.moves))
        sheet.title(2, y, sheet.width - 4, "Running", [(str(len(running)), "move b" if running else "muted")])
        y += 1
        self.cursor_y = None
        if not running:
            words = "Moves in progress are not recorded." if look.past else "No move is in progress."
            words = "No move in progress matches." if self.filter.hides and running_moves(look.view) else words
            sheet.put(2, y, words, "faint")
            y += 1
        room = max(1, (sheet.height - y - 8) // 2)
        for number, move in enumerate(running[:room]):
            if number == index and not self.mapped:
                sheet.put(0, y, "▌", "accent")
                sheet.put(0, y + 1, "▌", "accent")
                self.cursor_y = y
            sheet.hit(0, y, sheet.width, 2, "move", move.id)
            two_lines(sheet, 2, y, sheet.width - 4, look, move)
            y += 2
        if len(running) > room:
            sheet.put(2, y, f"… and {len(running) - room} more", "faint")
            y += 1
        self._history(sheet, y + 1, ended, index - len(running), look)

    def _map(self, sheet: Sheet, y: int, look: DrawContext) -> int:
        """Draw the map if there is room; return the row below."""
        height = (sheet.height - y) // 2 - 2
        most = move_map.room_for(sheet.width - 4, height) if sheet.height >= 30 else 0
        if not most or len(look.view.nodes) < 2:
            self._tiles, self.aiming = [], None
            return y
        if self.aiming is not None:  # refresh the job, and stop choosing a target if it has ended or moved
            job = live_job(look.view, self.aiming.id)
            self.aiming = job if job is not None and job.node == self.aiming.node else None
        aim = (self.aiming, self.target) if self.aiming is not None else None
        drawn = move_map.links(look.view, look.behind_s, aim)
        numbers = move_map.shown(look.view, drawn, look.node, most, self.aiming)
        self._tiles = move_map.tiles(numbers, 2, y + 2, sheet.width - 4, height)
        hidden = len(look.view.nodes) - len(numbers)
        words: Ink = (
            [("as it was then", "faint")]
            if look.past
            else [("drag a job, or ", "faint"), (key_for("job.migrate"), "accent b"), (" and arrows", "faint")]
        )
        if self.aiming is not None:
            words = [
                ("arrows", "accent b"),
                (" choose the node, ", "muted"),
                (key_for("node.there"), "accent b"),
                (" selects", "muted"),
            ]
        elif hidden:
            words = [(f"{hidden} nodes without moves are not drawn   ", "muted"), *words]
        sheet.title(2, y, sheet.width - 4, "Map", words, "accent b" if self.on_map else "text b")
        if self.on_map:
            sheet.put(0, y, "▌", "accent")
        job = self.job_at_cursor() if self.on_map else None
        if job is not None:
            look = replace(look, node=job.node)
        pointed = Pointed(job.id if job else "", self.aiming, self.target)
        draw_map(sheet, self._tiles, move_map.trails(self._tiles, drawn), look, pointed)
        return max(tile.y + tile.height for tile in self._tiles) + 1

    def _history(self, sheet: Sheet, y: int, ended: list[MoveView], index: int, look: DrawContext) -> None:
        freezes = sorted(move.freeze_s for move in ended if move.freeze_s is not None)
        figures: Ink = [(move_log.outcomes(ended), "text b")]
        if freezes and sheet.width >= 76:
            median = (freezes[(len(freezes) - 1) // 2] + freezes[len(freezes) // 2]) / 2
            figures += [("   median freeze ", "muted"), (fmt.freeze(median), "text b")]
            if sheet.width >= 100:
                figures += [(", longest ", "muted"), (fmt.freeze(freezes[-1]), "text b")]
        sheet.title(2, y, sheet.width - 4, "Events", figures)
        if not ended and ended_moves(look.view):
            sheet.put(2, y + 1, self.no_match(), "faint")
            return
        worst = nice_top(freezes, 1.0)
        if ended:
            history_head(sheet, y + 1, worst)
        else:
            sheet.put(2, y + 1, f"No moves yet. Select a job and press {key_for('job.migrate')}.", "faint")
        self._log(sheet, y + 2, ended, ended[index] if 0 <= index < len(ended) else None, worst, look)

    def _log(
        self, sheet: Sheet, y: int, ended: list[MoveView], at: MoveView | None, worst: float, look: DrawContext
    ) -> None:
        """Draw the ended moves with what happened between them, and below why the move `at` the cursor was made."""
        entries, rows = self.entries(look), sheet.height - 1 - y
        timed = [(move, look.moments.of_move(move, look.now)) for move in ended]
        lines = move_log.lines(timed, () if self.filter.hides else entries)
        if at is not None:
            if rows >= 10:
                low = min(16, max(4, rows // 3, rows - len(lines)))
                rows -= low
                entry = move_log.explaining(at, look.moments.of_move(at, look.now), entries, look.view)
                draw_answer(sheet, x=2, y=y + rows + 1, width=sheet.width - 4, height=low - 1, entry=entry, look=look)
            index = lines.index(at)
            self.top = min(max(0 if at is ended[0] else self.top, index - rows + 1), index)
        self.top = max(0, min(self.top, len(lines) - rows))
        for row, line in enumerate(lines[self.top : self.top + max(0, rows)], y):
            if isinstance(line, MoveView):
                self.cursor_y = row if line is at and not self.mapped else self.cursor_y
                history_line(sheet, row, look, line, worst, chosen=line is at, focused=not self.mapped)
            else:
                between_line(sheet, row, line, look)
        scroll_bar(sheet, sheet.width - 1, y, rows, self.top, len(lines))
