"""What a new user can do next, shown on screen 1 while the cluster has one node."""

from __future__ import annotations

from omview.commands import by_id, key_for
from omview.widgets.sheet import Ink, Sheet

_STEPS = (
    (
        "app.run",
        "Start something that can move",
        "omview run -d COMMAND",
        "Started here or with -d, it outlives this terminal.",
    ),
    (
        "app.add",
        "Add a machine you reach by SSH",
        "omview add USER@MACHINE",
        "Installs the same version there. No root is needed.",
    ),
    ("node.move", "Move it", "omview migrate JOB NODE", "Pick the job, pick the node. Its terminal stays where it is."),
)


def draw_first_steps(sheet: Sheet, y: int) -> None:
    """Draw three steps to a cluster, each with its key and its command."""
    sheet.put(2, y, "This machine is on its own. Three steps to a cluster:", "text b")
    for index, (command, what, how, why) in enumerate(_STEPS):
        line = y + 2 + index * 3
        sheet.fill(2, line, 3, 1, "accent")
        sheet.put(2, line, f" {key_for(command, 'cluster')} ", "bg b")
        sheet.hit(2, line, 38, 1, "key", by_id(command, "cluster").keys[0])
        sheet.put(7, line, what, "text b")
        sheet.ink(40, line, [("or in a shell: ", "faint"), (how, "own b")])
        sheet.put(7, line + 1, why, "muted")
    looking: Ink = [("omview lab up -n 3", "own b"), (" makes three test machines inside this one.", "muted")]
    sheet.ink(2, y + 11, [("Just looking?  ", "muted"), *looking])
