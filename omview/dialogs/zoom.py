"""One metric of all nodes, or the cores of one node, in a large chart with axes."""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar

from textual.binding import Binding, BindingType
from textual.geometry import Region

from omcore.types import HardwareView, replace
from omview import format as fmt
from omview.dialogs.base import Dialog
from omview.model.cluster import WINDOW_S, Metric
from omview.widgets.charts.lines import ChartSeries, MoveMark, marks_of, token_of
from omview.widgets.charts.plot import Scale, draw
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Sheet

MOST = 8  # more lines than this cannot be told apart: the busiest are drawn
SCALES: dict[Metric, Scale] = {
    "load": Scale("Load per core", "", 1.0, 1.5, 1.0),
    "cpu": Scale("CPU", "%", 1.0, 100.0),
    "mem": Scale("Memory", "GiB", 1 / 2**30, 1.0),
    "in": Scale("Network in", "B/s", 1.0, 1.0),
    "out": Scale("Network out", "B/s", 1.0, 1.0),
    "read": Scale("Disk read", "B/s", 1.0, 1.0),
    "written": Scale("Disk written", "B/s", 1.0, 1.0),
    "wait": Scale("Waited for a core", "% of time", 1.0, 10.0),
    "swap": Scale("Swap", "GiB", 1 / 2**30, 1.0),
    "temp": Scale("Temperature", "°C", 1.0, 100.0),
    "cores": Scale("Cores", "%", 1.0, 100.0),
}
"""The title and scale of each metric. Disk, swap and temperature are known only for nodes that the user has viewed."""


class ZoomDialog(Dialog[None]):
    """Shows one metric in a large chart. Left and right select the node; Esc or Enter closes the dialog."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape,enter,q,g", "close", show=False),
        Binding("right,right_square_bracket", "step(1)", show=False),
        Binding("left,left_square_bracket", "step(-1)", show=False),
        Binding("down", "line(1)", show=False),
        Binding("up", "line(-1)", show=False),
    ]

    def __init__(
        self, metric: Metric = "load", window_s: float = WINDOW_S, moved: Callable[[], None] | None = None
    ) -> None:
        """Create the chart dialog. `moved` is called when the user selects another node."""
        super().__init__()
        self.metric, self.window_s, self._moved = metric, window_s, moved
        self._core: int | None = None  # the highlighted core; None: the busiest
        self._cores: list[int] = []  # the cores that are drawn

    def wanted(self) -> tuple[int, int]:
        margin = 8 if self.size.width >= 100 else 0
        return self.size.width - margin, self.size.height - (4 if margin else 0)

    def on_mount(self) -> None:
        super().on_mount()
        self.set_interval(1.0, self.redraw)

    def action_step(self, step: int) -> None:
        """Highlight the previous or next node."""
        view = self.om.view
        if view is not None and view.nodes:
            numbers = [node.number for node in view.nodes]
            index = numbers.index(self.om.node) if self.om.node in numbers else 0
            self.om.node, self._core = numbers[(index + step) % len(numbers)], None
            if self._moved is not None:
                self._moved()
            self.redraw()

    def action_line(self, step: int) -> None:
        """Highlight the previous or next line of the chart, which is a core or a node."""
        if self.metric != "cores":
            self.action_step(step)
        elif self._cores:
            index = self._cores.index(self._core) if self._core in self._cores else 0
            self._core = self._cores[(index + step) % len(self._cores)]
            self.redraw()

    def draw(self, sheet: Sheet) -> None:
        look = self.om.look()
        if look is None:
            return
        scale, width, cores = SCALES[self.metric], sheet.width - 6, self.metric == "cores"
        look = replace(look, window_s=self.window_s)
        window_s = WINDOW_S if cores else look.axis_s
        lines, chosen, span_s, marks = (
            (*self._of_cores(look), ()) if cores else self._of_nodes(look, max(1, min(300, width)))
        )
        if scale.unit == "B/s":
            scale, lines = _in_best_unit(scale, lines)
        minutes = fmt.count(round(window_s / 60), "minute").removeprefix("1 ")
        name = lines[chosen].name if lines else ""
        title = scale.title
        if cores:
            node = look.node_view(look.node)
            title += f" of {fmt.cut_middle(node.name, 20)}" if node is not None else ""
            total = len(look.book.hardware[look.node].cores) if lines else 0
            name = f"the busiest {len(lines)} of {total}, {name}" if total > len(lines) else name
        sheet.ink(3, 1, [(title, "text b"), (f"   the last {minutes}{f', {name} on top' if name else ''}", "muted")])
        sheet.right(sheet.width - 3, 1, [(scale.unit, "faint")])
        if any(value is not None for line in lines for value in line.values):
            area = Region(3, 3, width, sheet.height - 6)
            draw(
                sheet,
                area,
                lines,
                chosen,
                span_s=span_s,
                paint=self.om.paint,
                scale=scale,
                window_s=window_s,
                marks=marks,
            )
        else:
            sheet.put(3, 4, "Nothing recorded yet.", "muted")
        keys = [("↑ ↓", " another core   ")] if cores else []
        keys += [("← →", " another node   "), ("esc", " close")]
        sheet.ink(3, sheet.height - 2, [part for key, text in keys for part in ((key, "accent b"), (text, "muted"))])
        sheet.right(sheet.width - 3, sheet.height - 2, [("minutes", "faint")])

    def _of_nodes(self, look: DrawContext, count: int) -> tuple[list[ChartSeries], int, float, tuple[MoveMark, ...]]:
        """Return the nodes' chart lines, the index of the highlighted one, the seconds per value, and the moves."""
        nodes = sorted(look.view.nodes, key=lambda node: (node.number != look.node, -node.sample.load))[:MOST]
        columns = {node.number: look.columns(node, self.metric, count) for node in nodes}
        drawn = [node for node in nodes if node.number == look.node or any(columns[node.number].values)]
        drawn.sort(key=lambda node: node.number)
        factor = SCALES[self.metric].factor
        lines = [
            ChartSeries(
                fmt.cut_middle(node.name, 12),
                tuple(None if value is None else value * factor for value in columns[node.number].values),
                token_of(index),
            )
            for index, node in enumerate(drawn)
        ]
        chosen = next((index for index, node in enumerate(drawn) if node.number == look.node), 0)
        tokens = {node.number: line.token for node, line in zip(drawn, lines, strict=True)}
        return lines, chosen, look.axis_s / count, marks_of(look, look.now, look.axis_s, tokens)

    def _of_cores(self, look: DrawContext) -> tuple[list[ChartSeries], int, float]:
        """Return lines for a node's busiest cores, the index of the highlighted one, and the seconds per value."""
        known = look.book.hardware.get(look.node, HardwareView())
        past = [step for step in known.past if len(step) == len(known.cores)]
        busiest = sorted(range(len(known.cores)), key=lambda core: -sum(step[core] for step in past))[:MOST]
        self._cores = sorted(busiest)
        top = self._core if self._core in busiest else next(iter(busiest), 0)
        lines = [
            ChartSeries(f"core {core}", tuple(float(step[core]) for step in past), "accent" if core == top else "faint")
            for core in self._cores
        ]
        return lines, self._cores.index(top) if self._cores else 0, known.past_step_s


def _in_best_unit(scale: Scale, lines: list[ChartSeries]) -> tuple[Scale, list[ChartSeries]]:
    """Convert bytes per second to the unit that suits the highest value."""
    unit, name = fmt.rate_unit(max((value or 0.0 for line in lines for value in line.values), default=0.0))
    scaled = [replace(line, values=tuple(value and value / unit for value in line.values)) for line in lines]
    return replace(scale, unit=name), scaled
