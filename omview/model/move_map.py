"""The map of moves: which nodes have a tile, where it lies, and the path of each move.  Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal

import msgspec

from omcore.types import ClusterView, JobId, JobView, MoveView, NodeState, Step
from omview.model.cluster import ended_moves, job_label, refusal, running_moves

Kind = Literal["runs", "aim", "best", "past"]
Cell = tuple[int, int]
MOST_TILES = 8
LATELY_S = 600.0  # moves that ended in this time leave a trace
MOST_TRACES = 4
LEAST_TILE = 3  # rows: title, load bar, jobs
GAP = 40  # columns between the tiles at least: names and figures of moves stand there


class MoveArrow(msgspec.Struct, frozen=True):
    """A job that moves, moved or could move from one node to another."""

    kind: Kind
    job: JobId
    name: str
    source: int
    dest: int
    move: MoveView | None = None


class Tile(msgspec.Struct, frozen=True):
    """The place of a node on the map."""

    node: int
    x: int
    y: int
    width: int
    height: int
    left: bool  # at the left side: its moves leave to the right


class Trail(msgspec.Struct, frozen=True):
    """The map cells that a move's line passes through, from source to destination."""

    link: MoveArrow
    cells: tuple[Cell, ...]


def links(view: ClusterView, behind_s: float, aim: tuple[JobView, int] | None = None) -> list[MoveArrow]:
    """Return the map's arrows: running moves, the proposed one, then recent ones. `behind_s` is the age of `view`."""
    found = [MoveArrow("runs", move.job, move.name, move.source, move.dest, move) for move in running_moves(view)]
    if aim is not None:
        job, dest = aim
        found.append(MoveArrow("aim", job.id, job_label(job), job.node, dest))
    elif view.best_move is not None:
        best = view.best_move
        found.append(MoveArrow("best", best.job, best.name, best.source, best.dest))
    traces = [
        MoveArrow("past", move.job, move.name, move.source, move.dest, move)
        for move in ended_moves(view)
        if move.step is Step.DONE and move.started_age_s + behind_s <= LATELY_S
    ]
    return [link for link in found + traces[:MOST_TRACES] if link.source != link.dest]


def shown(view: ClusterView, drawn: Iterable[MoveArrow], chosen: int, most: int, aiming: JobView | None) -> list[int]:
    """Return the nodes that get a tile: all, or the chosen one, those with moves, and possible targets."""
    numbers = [node.number for node in view.nodes]
    if len(numbers) <= most:
        return numbers
    wanted = [chosen, *(node for link in drawn for node in (link.source, link.dest))]
    if aiming is not None:
        able = [node for node in view.nodes if not refusal(view, aiming, node.number)]
        wanted += [node.number for node in sorted(able, key=lambda node: node.sample.load)]
    return sorted(list(dict.fromkeys(number for number in wanted if number in numbers))[:most])


def room_for(width: int, height: int) -> int:
    """Return how many node tiles fit in an area of this size; 0 if there is no room for a map."""
    if width < 2 * 28 + GAP:
        return 0
    return min(MOST_TILES, 2 * ((height + 1) // (LEAST_TILE + 1)))


def tiles(numbers: Sequence[int], x: int, y: int, width: int, height: int) -> list[Tile]:
    """Lay out the nodes' tiles in two columns, leaving room for moves between them."""
    rows = max(1, -(-len(numbers) // 2))
    each = min(12, (height + 1) // rows - 1)
    wide = max(28, min(50, width // 4))
    return [
        Tile(node, x if index % 2 == 0 else x + width - wide, y + index // 2 * (each + 1), wide, each, index % 2 == 0)
        for index, node in enumerate(numbers)
    ]


def trails(placed: Iterable[Tile], drawn: Iterable[MoveArrow]) -> list[Trail]:
    """Route each move's arrow between the tiles of its nodes, omitting arrows for which no screen row is free."""
    by = {tile.node: tile for tile in placed}
    taken: set[int] = set()
    bends = 0
    found = []
    for link in drawn:
        source, dest = by.get(link.source), by.get(link.dest)
        if source is None or dest is None:
            continue
        if source.y == dest.y and source.left != dest.left:
            row = _row(source, taken, from_top=True)
            rows = None if row is None else (row, row)
        else:
            first = _row(source, taken, from_top=False)
            second = _row(dest, taken | {first or 0}, from_top=False)
            rows = None if first is None or second is None else (first, second)
            bends += 1
        if rows is None:
            continue
        taken |= set(rows)
        found.append(Trail(link, tuple(_way(source, dest, rows, bends))))
    return found


def _row(tile: Tile, taken: set[int], *, from_top: bool) -> int | None:
    """Return a free row for an arrow beside a node's tile, preferably with room for a label above; None if full."""
    free = [row for row in range(tile.y + 1, tile.y + tile.height) if row not in taken]
    order = sorted(free, reverse=not from_top)

    def room(row: int) -> int:
        near = min((abs(row - other) for other in taken), default=3)
        return min(near, 3) - (row == tile.y + 1)

    return max(order, key=room, default=None)  # the first row wins a tie


def _way(source: Tile, dest: Tile, rows: tuple[int, int], bends: int) -> Iterable[Cell]:
    start = source.x + source.width + 1 if source.left else source.x - 2
    end = dest.x + dest.width + 1 if dest.left else dest.x - 2
    if rows[0] == rows[1]:
        yield from ((x, rows[0]) for x in _towards(start, end))
        return
    lane = start + (4 + 5 * bends) * (1 if source.left else -1)
    yield from ((x, rows[0]) for x in _towards(start, lane))
    yield from ((lane, y) for y in list(_towards(rows[0], rows[1]))[1:-1])
    yield from ((x, rows[1]) for x in _towards(lane, end))


def _towards(start: int, end: int) -> Iterable[int]:
    return range(start, end + 1) if start <= end else range(start, end - 1, -1)


def beside(placed: Sequence[Tile], node: int, right: int, down: int) -> int:
    """Return the node whose tile lies beside that of `node`; `node` itself if there is none."""
    index = next((place for place, tile in enumerate(placed) if tile.node == node), 0)
    if not placed:
        return node
    column = index % 2 + right
    wanted = index + right + 2 * down
    return placed[wanted].node if 0 <= column <= 1 and 0 <= wanted < len(placed) else node


def first_target(view: ClusterView, job: JobView) -> int:
    """Return the default destination: that of `view.best_move` if it moves this job, else the least loaded node."""
    if view.best_move is not None and view.best_move.job == job.id:
        return view.best_move.dest
    able = [node for node in view.nodes if not refusal(view, job, node.number)]
    able = able or [node for node in view.nodes if node.number != job.node]
    known = [node for node in able if node.state is NodeState.UP] or able
    return min(known, key=lambda node: node.sample.load).number if known else job.node
