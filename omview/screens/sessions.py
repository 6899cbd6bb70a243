"""Screen 5: who is logged in to which node, from where, and which programs run in each session."""

from __future__ import annotations

from typing import TYPE_CHECKING

from omcore.types import ClusterView, ProcKey, replace
from omview import format as fmt
from omview.dialogs import session_actions
from omview.model.cluster import node_name
from omview.model.filters import SESSIONS
from omview.model.process_rows import Filter
from omview.model.session_groups import GROUPS, GroupBy, Path, SessionGroup, groups, in_words, paths, sums
from omview.model.terminals import way_back, without_terminal
from omview.saved_layouts import State
from omview.screens.base import bindings
from omview.screens.filtered import FilteredScreen
from omview.screens.polling import PollingScreen
from omview.widgets import session_views as drawing
from omview.widgets.draw_context import DrawContext
from omview.widgets.process_table import scroll_bar
from omview.widgets.sheet import Hit, Sheet

if TYPE_CHECKING:
    from omcore.protocol.requests import SessionsSeen

TREE_ROWS = 7
EXAMPLES = ("ana", "node=atlas", "from=laptop", "idle>1h", "!chain", "command=*vim*")


class SessionScreen(FilteredScreen, PollingScreen):
    """The sessions in groups, and below them processes and path of the chosen one."""

    NAME = "sessions"
    UNKEPT = "who was logged in"
    BINDINGS = bindings("sessions")

    def __init__(self) -> None:
        super().__init__()
        self.seen: SessionsSeen | None = None
        self.error = ""
        self.by: GroupBy = "person"
        self.key: ProcKey | None = None
        self.top = 0
        self._at = 0  # where the cursor was, for when its session ends
        self._arrived = 0.0
        self.filter: Filter[Path] = Filter(SESSIONS, EXAMPLES)

    def state(self) -> State:
        return {**super().state(), "by": self.by}

    def restore(self, state: State) -> None:
        super().restore(state)
        self.by = next((by for by in GROUPS if by == state.get("by")), self.by)

    # ---- data

    async def follow(self) -> None:
        await self.om.feed.poll(lambda: self.om.feed.client.sessions(), self._take, self._failed)

    def _take(self, seen: SessionsSeen) -> None:
        first = self.seen is None
        self.seen, self.error, self._arrived = seen, "", self.om.clock()
        if first:
            self.redraw()  # later updates wait for the next tick

    def _failed(self, reason: str) -> None:
        self.error = reason
        self.redraw()

    def _groups(self) -> tuple[SessionGroup, ...]:
        view = self.om.view
        hides = self.filter.hides
        return groups(filter(hides, self._paths()) if hides else self._paths(), self.by, view) if view else ()

    def _paths(self) -> tuple[Path, ...]:
        return paths(self.seen, self.om.view) if self.seen is not None and self.om.view is not None else ()

    def listed(self) -> list[Path]:
        return [path for group in self._groups() for path in group.paths]

    def current(self) -> Path | None:
        """Return the session under the cursor."""
        flat = self.listed()
        return flat[self._index(flat)] if flat else None

    def row(self) -> int:
        return self._index(self.listed())

    def _index(self, flat: list[Path]) -> int:
        found = (number for number, path in enumerate(flat) if path.session.key == self.key)
        return next(found, max(0, min(self._at, len(flat) - 1)))

    def rows_count(self) -> int:
        return len(self.listed())

    # ---- drawing

    def draw(self, sheet: Sheet, look: DrawContext) -> None:
        y = 2 if sheet.height >= 30 else 1
        every = self._paths()
        self.cursor_y = None
        if self.seen is None:
            sheet.put(2, y, self.error or "Asking the nodes who is logged in …", "muted")
            return
        look = replace(look, now=self._arrived)  # ages are relative to this, so times do not drift between polls
        drained = {node.number for node in look.view.nodes if node.info.settings.drain}
        blocking = sum(path.session.key.node in drained for path in every)
        drawing.sums_line(sheet, y, sums(every), self.by, blocking)
        y += 2 if sheet.height >= 30 else 1
        if self.seen.silent or self.error:
            names = ", ".join(node_name(look.view, number) for number in self.seen.silent)
            text = self.error or f"{names} did not answer: sessions there are missing."
            sheet.put(2, y, fmt.cut(text, sheet.width - 4), "busy")
            y += 1
        y = _draw_ways_back(sheet, y, look.view)
        if not every:
            sheet.put(2, y, "Nobody is logged in.", "muted")
            return
        y = self.draw_filter(sheet, y, len(every))
        if not self.listed():
            sheet.put(2, y, self.no_match(), "muted")
            return
        bottom = sheet.height - 1
        extra = 0
        if sheet.height >= 46:
            people = len({path.session.user for path in every} | {event.user for event in self.seen.events})
            extra = min(people, 6) + 3 + 6
        elif sheet.height >= 36:
            extra = 6
        below = TREE_ROWS + 1 if sheet.height >= 30 else 5 if sheet.height >= 20 else 0
        if below and sheet.height < 46:  # the tree gets the rows that the list does not need
            spare = bottom - extra - y - len(every) - len({path.session.user for path in every}) - 3
            below = max(below, min(spare, 2 * TREE_ROWS)) if self.by == "person" else below
        end = self._list(sheet, y, bottom - extra - below, look)
        at = self.current()
        if at is None:
            return
        y = min(end + 1, bottom - extra - below) if sheet.height >= 46 else bottom - extra - below
        if below:
            self._below(sheet, y, below, at, every, look)
        y += below + 1
        if sheet.height >= 46:
            y += (
                drawing.draw_strips(
                    sheet, x=2, y=y, width=sheet.width - 4, height=8, every=every, events=self.seen.events, look=look
                )
                + 1
            )
        if extra and bottom - y >= 3:
            drawing.draw_lately(
                sheet, x=2, y=y, width=sheet.width - 4, height=min(bottom - y, 12), events=self.seen.events, look=look
            )

    def _below(self, sheet: Sheet, y: int, height: int, at: Path, every: tuple[Path, ...], look: DrawContext) -> None:
        if sheet.width >= 130:
            half = sheet.width // 2
            drawing.draw_tree(sheet, x=2, y=y, width=half - 4, height=height - 1, one=at.session, look=look)
            drawing.draw_way(sheet, x=half + 2, y=y, width=sheet.width - half - 4, path=at, every=every, look=look)
        else:
            drawing.draw_tree(
                sheet,
                x=2,
                y=y,
                width=sheet.width - 4,
                height=height - (1 if height > 5 else 0),
                one=at.session,
                look=look,
            )

    def _list(self, sheet: Sheet, y: int, bottom: int, look: DrawContext) -> int:
        """Draw the list between two rows; return the row below."""
        columns = drawing.plan(sheet.width)
        drawing.draw_head(sheet, y, columns, self.by)
        airy = sheet.height >= 46
        lines: list[SessionGroup | Path | None] = []
        for group in self._groups():
            lines.append(group)
            lines.extend(group.paths)
            if airy:
                lines.append(None)
        flat = self.listed()
        index = self._index(flat)
        self._at = index
        if flat:
            self.key = flat[index].session.key
        chosen = next(n for n, line in enumerate(lines) if isinstance(line, Path) and line.session.key == self.key)
        room = max(1, bottom - y - 1)
        self.top = max(0, min(self.top, len(lines) - room))
        self.top = min(max(self.top, chosen - room + 1), max(0, chosen - 1))
        for row, line in enumerate(lines[self.top : self.top + room], y + 1):
            if isinstance(line, SessionGroup):
                drawing.draw_group(sheet, row, line)
            elif isinstance(line, Path):
                at = line.session.key == self.key
                self.cursor_y = row if at else self.cursor_y
                drawing.draw_path(sheet, row, columns, line, look, self.by, chosen=at)
        scroll_bar(sheet, sheet.width - 1, y + 1, room, self.top, len(lines))
        return y + 1 + min(room, len(lines))

    # ---- keys

    def action_down(self, lines: int) -> None:
        """Move the cursor by sessions."""
        flat = self.listed()
        if flat:
            self.key = flat[max(0, min(len(flat) - 1, self._index(flat) + lines))].session.key
            self.redraw()

    def clicked(self, hit: Hit, count: int) -> None:
        if hit[0] == "session" and isinstance(hit[1], ProcKey):
            self.key = hit[1]
            self.redraw()
            if count > 1:
                self.action_open()

    def action_group(self) -> None:
        """Group in the next way: by person, node or origin."""
        self.by = GROUPS[(GROUPS.index(self.by) + 1) % len(GROUPS)]
        self.redraw()

    def action_open(self) -> None:
        """Show the session's processes as a tree on screen 3."""
        path = self.current()
        if path is not None:
            session_actions.show(self.om, path.session, path.session.key)

    def action_move_busiest(self) -> None:
        """Ask where the session's busiest movable program or one of its shells should go."""
        path = self.current()
        if path is not None and self.may("move_busiest"):
            session_actions.ask_migrate(self.om, path.session)

    def action_follow(self) -> None:
        """Show the session's processes on screen 3, with the cursor on the foreground program."""
        path = self.current()
        if path is not None:
            front = next(
                (proc.key for proc in path.session.procs if proc.front and (proc.outlives or not path.session.inside)),
                path.session.key,
            )
            session_actions.show(self.om, path.session, front)

    def copied(self) -> tuple[str, str]:
        path = self.current()
        return (f"the session of {path.session.user}", in_words(path)) if path is not None else ("", "")

    def uncut(self, hit: Hit) -> str:
        path = next((path for path in self.listed() if hit == ("session", path.session.key)), None)
        return in_words(path) if path is not None else super().uncut(hit)

    def action_tell(self) -> None:
        """Write a line to the session's terminal."""
        path = self.current()
        if path is not None and self.may("tell"):
            if path.session.tty:
                session_actions.ask_tell(self.om, path.session)
            else:
                self.om.say_not_now(None, "this session has no terminal")

    def action_disconnect(self) -> None:
        """End the session, after showing what ends with it."""
        path = self.current()
        if path is not None and self.may("disconnect"):
            if path.session.detached:
                self.om.say_not_now(None, "nobody is logged in to it")
            else:
                session_actions.ask_disconnect(self.om, path.session)


def _draw_ways_back(sheet: Sheet, y: int, view: ClusterView) -> int:
    """Say how to get back the terminals that a reboot has closed; return the next free row."""
    jobs, most = without_terminal(view), max(2, sheet.height // 10)
    lines = [way_back(view, job) for job in jobs]
    if len(lines) > most:
        lines[most - 1 :] = [f"{len(lines) - most + 1} more jobs have lost theirs. See: omview jobs"]
    for row, line in enumerate(lines, y):
        sheet.put(2, row, fmt.cut_middle(line, sheet.width - 4), "busy")
    return y + len(lines)
