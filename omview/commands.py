"""The table of all commands of the app.  Key bindings, footer, help and palette are made from it.  Pure."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

import msgspec

from omcore.types import JobState
from omview import when
from omview.when import HIDDEN as HIDDEN
from omview.when import Situation as Situation
from omview.when import When

ALL = ("cluster", "node", "processes", "migrations", "sessions", "decisions", "history", "jobs")
LISTS = ("node", "processes", "migrations", "decisions", "jobs")
MAPS = ("cluster", "node", "migrations")  # screens with a selected node
TAGGED = ("cluster", "processes")  # screens whose rows can be tagged for a bulk action
FOUND = ("cluster", "processes", "migrations", "sessions", "decisions", "jobs")  # with a list that can be searched
FILTERED = (*FOUND, "history")
NO_KEY = "unbound"  # for a command whose default key the user has reassigned
LAST = 99  # footer rank of commands that appear there only for tagged rows


class Command(msgspec.Struct, frozen=True):
    """One command of the app."""

    id: str
    keys: tuple[str, ...]
    action: str
    label: str  # in the footer
    help: str  # in help and tooltips
    group: str  # "job", "node", "session", "shown", "everywhere"
    screens: tuple[str, ...] = ALL
    when: When = when.always
    rank: int = 0  # place in the footer, 1 first; 0: not shown there
    name: str = ""  # in the palette, with {job} {node} {home}; "" not there
    yields: bool = False  # loses its key if config.toml, which may predate the command, assigns that key


COMMANDS: tuple[Command, ...] = (
    # on a job
    Command("job.details", ("enter",), "open", "details", "details: can it move?", "job", ("processes",), when.rows, 1),
    Command("job.migrate", ("m",), "migrate", "migrate", "migrate: choose where", "job", LISTS, when.migrate, 2, "Move {job} to …"),
    Command("job.output", ("L",), "output", "output", "its output, live", "job", ALL[1:], when.output, 2, "Output of {job}", True),
    Command("job.attach", ("A",), "attach", "attach", "attach to its terminal", "job", LISTS[1:], when.attach, 0, "Attach to {job}", True),
    Command("job.renice", ("r", "f7"), "renice", "nice", "renice this process", "job", ("processes",), when.inside, 0, "Renice this process …", True),
    Command("job.home", ("h",), "home", "home", "bring it home", "job", LISTS, when.home, 4, "Bring {job} home to {home}"),
    Command("job.lock", ("l",), "lock", "lock", "lock, unlock", "job", LISTS, when.job, 3, "Lock or unlock {job}"),
    Command("job.adopt", ("a",), "adopt", "adopt", "adopt: make it a job", "job", ("processes",), when.adopt, 0, "Adopt this process: make it a job"),
    Command("job.stop", ("z",), "stop", "stop", "stop (SIGSTOP), continue", "job", LISTS, when.job, 0, "Stop or continue {job}"),
    Command("job.kill", ("K", "f9"), "kill", "kill", "kill: choose the signal", "job", LISTS, when.kill, 8, "Kill {job} …"),
    Command("job.wishes", ("w",), "job_settings", "settings", "settings: where, how often", "job", LISTS, when.job_settings, 0, "Settings of {job}: where it may run, priority …"),
    Command("job.why", ("y",), "why", "why", "why: the last decision", "job", ("node", "processes", "migrations", "jobs"), when.job_there, 0, "Why is {job} on its node?"),
    Command("job.undo", ("U",), "undo", "undo", "undo the last move", "job", ALL, when.undo, 7, "Undo the last move{undo}"),
    Command("job.cancel", ("x",), "cancel", "cancel move", "cancel its move", "job", LISTS, when.cancel, 1, "Cancel the move of {job}"),
    Command("job.decide", ("d",), "decide", "decide", "resolve a job in doubt", "job", LISTS, when.decide, 1, "Decide about a job in doubt"),
    Command("job.checkpoint", ("C",), "checkpoint", "checkpoint", "take a checkpoint now", "job", ("processes", "jobs"), when.checkpoint, 5, "Take a checkpoint of {job}", True),
    Command("job.checkpoints", ("V",), "checkpoints", "", "list its checkpoints", "job", ("processes", "jobs"), when.checkpoints, 0, "Checkpoints of {job}", True),
    Command("job.restore", ("W",), "restore", "restore", "restore a lost job", "job", ("cluster", *LISTS), when.restore, 1, "Restore a lost job from its checkpoint …", True),
    Command("job.suspend", ("Z",), "suspend_job", "suspend", "suspend to disk, resume", "job", ("processes", "jobs"), when.suspend, 0, "Suspend {job} to disk, or resume it", True),
    Command("job.describe", ("i",), "describe", "describe", "describe it in full", "job", ("jobs",), when.rows, 5, "Describe {job}", True),
    Command("job.dismiss", ("X",), "dismiss_failure", "dismiss", "dismiss its failure", "job", ("jobs",), when.news, 1, "Dismiss the failure of {job}", True),
    Command("job.failure", ("enter",), "next_failure", "next failure", "next failure, or describe", "job", ("jobs",), when.rows, 1, "Select the next failed task of {job}", True),
    Command("job.retry", ("r",), "retry", "retry", "retry its failed tasks", "job", ("jobs",), when.retry, 1, "Retry the failed tasks of {job} …", True),
    # on a node
    Command("node.open", ("enter",), "open", "open node", "open this node", "node", ("cluster",), when.rows, 1, "Open {node}"),
    Command("node.there", ("enter",), "there", "open node", "open node, or move there", "node", ("migrations",), when.there, 1, "Open {node}"),
    Command("node.move", ("m",), "move_from", "move a job", "move a job from here", "node", ("cluster",), when.live, 2, "Move a job off {node}"),
    Command("node.settings", ("n",), "settings", "settings", "settings of this node", "node", ALL, when.node, 14, "Settings of {node} …"),
    Command("node.shell", ("dollar_sign",), "shell", "shell", "a shell on this node", "node", ALL, when.always, 0, "Open a shell on {node}", True),
    Command("node.stay", ("S",), "stay", "stay", "stay: no automatic moves", "node", MAPS, when.node, 0, "Stay on {node}, on or off"),
    Command("node.block", ("B",), "block", "block", "block: refuse guests", "node", MAPS, when.node, 0, "Block {node}, or take guests again"),
    Command("node.drain", ("D",), "drain", "drain", "drain: all jobs leave", "node", MAPS, when.drain, 15, "Drain {node} …, or undrain it"),
    Command("node.balance", ("a",), "balance", "balance", "balancing on, off", "node", ("decisions",), when.live, 3, "Balance automatically: on or off for all nodes"),
    Command("node.home", ("H",), "all_home", "bring home", "bring all its jobs home", "node", MAPS, when.node, 0, "Bring all jobs of {node} home"),
    Command("node.zoom", ("enter",), "open", "zoom chart", "zoom the chosen chart", "node", ("node",), when.always, 5, "Zoom the chosen chart"),
    Command("node.pane", ("tab",), "pane(1)", "next chart", "next chart", "shown", ("node",), when.always, 6),
    Command("node.pane_before", ("shift+tab",), "pane(-1)", "", "previous chart", "shown", ("node",), when.always, 0),
    Command("node.longer", ("minus",), "span(1)", "", "charts: a longer span", "shown", ("node",), when.always, 0, "Charts: show a longer span"),
    Command("node.shorter", ("plus", "equals_sign"), "span(-1)", "", "charts: a shorter span", "shown", ("node",), when.always, 0, "Charts: show a shorter span"),
    Command("node.chart", ("g",), "zoom", "big chart", "all nodes in one chart", "node", ("cluster",), when.rows, 3, "Chart of all nodes"),
    Command("node.add", ("A",), "add_machine", "add", "add: install omview there", "node", ("cluster", "node"), when.add, 2, "Add {node} to your cluster …"),
    # on a session
    Command("session.open", ("enter",), "open", "open tree", "its processes as a tree", "session", ("sessions",), when.rows, 1, "Open the processes of this session"),
    Command("session.migrate", ("m",), "move_busiest", "move", "move its busiest program", "session", ("sessions",), when.session, 2, "Move the busiest program of this session …"),
    Command("session.follow", ("f",), "follow", "follow", "go to foreground program", "session", ("sessions",), when.rows, 5, "Go to the foreground program"),
    Command("session.tell", ("w",), "tell", "write", "write to its terminal", "session", ("sessions",), when.session, 3, "Write to the terminal of this session …"),
    Command("session.disconnect", ("X",), "disconnect", "disconnect", "disconnect: asks first", "session", ("sessions",), when.session, 4, "Disconnect this session …"),
    # what is shown
    Command("show.longer", ("minus",), "longer", "longer", "a longer span", "shown", ("history",), when.always, 2, "Show a longer span"),
    Command("show.shorter", ("plus", "equals_sign"), "shorter", "shorter", "a shorter span", "shown", ("history",), when.always, 3, "Show a shorter span"),
    Command("show.views", ("v",), "views", "views", "all, moved, left, events", "shown", ("decisions",), when.always, 6, "Show all decisions and events, or some"),
    Command("show.export", ("e",), "export", "export", "export the list to a file", "shown", ("decisions",), when.rows, 7, "Export what is listed as JSON lines"),
    Command("show.group", ("g",), "group", "group", "by person, node, origin", "shown", ("sessions",), when.rows, 6, "Group sessions by person, node or origin"),
    Command("show.pane", ("tab",), "pane", "next pane", "switch map and list", "shown", ("migrations",), when.map, 5),
    Command("show.filter", ("slash", "f4"), "filter", "filter", "filter, live", "shown", FILTERED, when.always, 6, "Filter what is listed"),
    Command("show.find", ("f3",), "find", "", "find, find next", "shown", FOUND, when.always, 0, "Find, and go to the next one"),
    Command("show.order", ("o", "f6"), "order", "sort", "sort by the next column", "shown", ("processes",), when.always, 6, "Sort by the next column"),
    Command("show.job_order", ("o", "f6"), "order", "sort", "sort by the next column", "shown", ("jobs",), when.always, 6, "Sort jobs by the next column", True),
    Command("order.cpu", ("P",), "order_by('cpu')", "", "sort by cpu", "shown", ("processes",), when.always, 0, "Sort processes by cpu", True),
    Command("order.memory", ("M",), "order_by('mem')", "", "sort by memory", "shown", ("processes",), when.always, 0, "Sort processes by memory", True),
    Command("order.time", ("T",), "order_by('time')", "", "sort by cpu time", "shown", ("processes",), when.always, 0, "Sort processes by cpu time", True),
    Command("show.reverse", ("O",), "reverse", "reverse", "reverse the order", "shown", ("processes",), when.always, 0, "Reverse the order"),
    Command("show.tree", ("t", "f5"), "tree", "tree", "tree, flat", "shown", ("processes",), when.always, 9, "Tree or flat list"),
    Command("show.jobs", ("J",), "jobs_only", "jobs only", "jobs only, all processes", "shown", ("processes",), when.always, 7, "Jobs only, or all processes"),
    Command("show.programs", ("g",), "programs", "group", "group by program", "shown", ("processes",), when.always, 9, "Group processes by program"),
    Command("show.users", ("u",), "users", "users", "group by user", "shown", ("processes",), when.always, 9, "Group processes by user", True),
    Command("show.machinery", ("I",), "machinery", "", "show hidden processes", "shown", ("processes",), when.always, 0, "Show or hide omview's own processes and kernel threads", True),
    Command("show.follow", ("f",), "follow", "follow", "follow this process", "shown", ("processes",), when.rows, 9, "Follow this process across nodes until it ends"),
    Command("show.columns", ("c",), "columns", "columns", "choose columns", "shown", ("processes",), when.always, 9, "Choose the columns"),
    Command("tag.one", ("space",), "tag", "tag", "tag for a bulk action", "shown", TAGGED, when.rows, 9, "Tag this row: commands act on all tagged rows"),
    Command("tag.all", ("asterisk",), "tag_all", "", "tag all shown, or none", "shown", TAGGED, when.rows, 0, "Tag all that are shown, or none"),
    Command("tag.range", ("ctrl+@",), "tag_range", "", "tag up to here", "shown", TAGGED, when.rows, 0, "Tag all from the last one to here"),
    Command("job.inside", ("e",), "inside", "more", "files, sockets, limits …", "job", ("processes",), when.inside, 10, "Files, sockets, limits, environment of this process"),
    Command("show.side", ("E",), "side", "", "details pane, on and off", "shown", ("processes",), when.always, 0, "Details beside the list"),
    Command("show.previous", ("left_square_bracket",), "node_before", "", "previous node", "shown", ("processes", "node"), when.many, 0),
    Command("show.next", ("right_square_bracket",), "node_after", "node", "next node", "shown", ("processes", "node"), when.many, 10),
    Command("show.all", ("backslash",), "all_nodes", "", "all nodes", "shown", ("processes",), when.always, 0, "Processes of all nodes"),
    Command("show.cards", ("c",), "layout('cards')", "cards", "cards", "shown", ("cluster",), when.cards, 5, "Show nodes as cards"),
    Command("show.rows", ("w",), "layout('rows')", "rows", "wide rows", "shown", ("cluster",), when.as_rows, 6, "Show nodes as rows"),
    Command("show.bars", ("v",), "layout('bars')", "bars", "upright bars", "shown", ("cluster",), when.always, 7, "Show nodes as upright bars"),
    Command("show.map", ("V",), "layout('map')", "map", "a heat map", "shown", ("cluster",), when.always, 8, "Show nodes as a heat map"),
    Command("bars.load", ("l",), "display('l')", "", "bars: load per core", "shown", ("cluster",), when.always, 0, "Bars show the load per core"),
    Command("bars.log", ("L",), "display('L')", "", "bars: load, logarithmic", "shown", ("cluster",), when.always, 0, "Bars show the load on a logarithmic scale"),
    Command("bars.speed", ("s",), "display('s')", "", "bars: speed of a core", "shown", ("cluster",), when.always, 0, "Bars show the speed of a core"),
    Command("bars.memory", ("M",), "display('M')", "", "bars: memory, share", "shown", ("cluster",), when.always, 0, "Bars show the share of memory in use"),
    Command("bars.raw", ("r",), "display('r')", "", "bars: memory in GiB", "shown", ("cluster",), when.always, 0, "Bars show the memory in use in GiB"),
    Command("bars.useful", ("u",), "display('u')", "", "bars: CPU utilization", "shown", ("cluster",), when.always, 0, "Bars show CPU utilization"),
    Command("bars.wait", ("i",), "display('i')", "", "bars: time threads waited", "shown", ("cluster",), when.always, 0, "Bars show how long threads waited"),
    Command("show.larger", ("plus", "equals_sign"), "size(1)", "", "larger cells of the map", "shown", ("cluster",), when.on_map, 0),
    Command("show.smaller", ("minus",), "size(-1)", "", "smaller cells of the map", "shown", ("cluster",), when.on_map, 0),
    Command("show.by_load", ("o",), "by_load", "by load", "by load, by number", "shown", ("cluster",), when.many, 9, "Sort nodes by load, or by number"),
    Command("show.lost", ("d",), "lost", "", "lost nodes, on and off", "shown", ("cluster",), when.always, 0, "Show lost nodes, or leave them out"),
    Command("show.totals", ("t",), "totals", "", "totals, on and off", "shown", ("cluster",), when.always, 0, "Show totals of the cluster"),
    Command("show.yardstick", ("Y",), "yardstick", "", "what 1.00 means", "shown", ("cluster",), when.always, 0, "What a speed and a load of 1.00 mean"),
    Command("show.auto", ("a",), "layout('auto')", "", "automatic layout", "shown", ("cluster",), when.always, 0, "Show nodes in the layout that fits"),
    Command("show.compare", ("c",), "compare", "compare", "values, or what changed", "shown", ("history",), when.always, 8, "Show what changed instead of values"),
    Command("show.marker", ("M",), "marker", "marker", "compare with this moment", "shown", ("history",), when.always, 7, "Set a marker: compare with this moment"),
    Command("show.play", ("f",), "play", "play", "play from here to now", "shown", ("history",), when.always, 9, "Play from here to now"),
    # everywhere
    Command("time.back", ("comma",), "time(-1)", "back", "back in time: a minute", "everywhere", ALL, when.always, 4, "Go back in time by a minute"),
    Command("time.on", ("full_stop",), "time(1)", "forward", "forward in time", "everywhere", ALL, when.always, 5),
    Command("time.back_ten", ("less_than_sign",), "time(-10)", "", "back: ten steps", "everywhere", ALL, when.always, 0, "Go back in time by ten minutes"),
    Command("time.on_ten", ("greater_than_sign",), "time(10)", "", "forward: ten steps", "everywhere", ALL, when.always, 0),
    Command("time.go", ("at",), "go_to_time", "go to", "go to a time: 03:00", "everywhere", ALL, when.always, 4, "Go to a time …", True),
    Command("time.now", ("0",), "now", "now", "back to now", "everywhere", ALL, when.past, 3, "Go back to now"),
    Command("go.cluster", ("1",), "go('cluster')", "", "Cluster", "everywhere", ALL, when.not_on("cluster"), 0, "Go to Cluster"),
    Command("go.node", ("2",), "go('node')", "", "Node", "everywhere", ALL, when.not_on("node"), 0, "Go to Node"),
    Command("go.processes", ("3",), "go('processes')", "processes", "Processes", "everywhere", ALL, when.not_on("processes"), 11, "Go to Processes"),
    Command("go.migrations", ("4",), "go('migrations')", "", "Moves", "everywhere", ALL, when.not_on("migrations"), 0, "Go to Moves"),
    Command("go.sessions", ("5",), "go('sessions')", "", "Sessions", "everywhere", ALL, when.not_on("sessions"), 0, "Go to Sessions"),
    Command("go.decisions", ("6",), "go('decisions')", "", "Decisions", "everywhere", ALL, when.not_on("decisions"), 0, "Go to Decisions"),
    Command("go.history", ("7",), "go('history')", "", "History", "everywhere", ALL, when.not_on("history"), 0, "Go to History"),
    Command("go.jobs", ("8",), "go('jobs')", "", "Jobs", "everywhere", ALL, when.not_on("jobs"), 0, "Go to Jobs", True),
    Command("app.best", ("b",), "best_move", "", "best next move", "everywhere", ALL, when.best, 0, "Look at the best next move"),
    Command("app.run", ("R",), "run_new", "run", "run a new job", "everywhere", ALL, when.live, 0, "Run a new job …"),
    Command("app.add", ("N",), "add_named", "add machine", "add a machine over ssh", "everywhere", ALL, when.live, 0, "Add a machine over ssh …"),
    Command("app.alerts", ("exclamation_mark",), "alerts", "", "alert rules, try one", "everywhere", ALL, when.live, 0, "Alert rules: show matches, or test a rule"),
    Command("app.jump", ("ctrl+o", "f2"), "jump", "", "jump to an item by letter", "everywhere", ALL, when.always, 0, "Jump: a letter on everything that can be clicked"),
    Command("app.keys", ("f12",), "keys", "", "ids of the keys", "everywhere", ALL, when.always, 0, "Keys: list the ids for remapping"),
    Command("show.saved", ("v", "f8"), "saved", "", "saved views", "everywhere", ("node", "processes", "migrations", "sessions", "history", "jobs"), when.always, 0, "Saved views: show or save one"),
    Command("show.saved_too", ("f8",), "saved", "", "saved views", "everywhere", ("cluster", "decisions"), when.always, 0, "Saved views: show or save one"),
    Command("cursor.first", ("g",), "ends(0)", "", "first row", "shown", ("node", "migrations", "decisions", "history", "jobs"), yields=True),
    Command("cursor.last", ("G",), "ends(1)", "", "last row", "shown", yields=True),
    Command("cursor.half_down", ("ctrl+d",), "half_page(1)", "", "half a page down", "shown", yields=True),
    Command("cursor.half_up", ("ctrl+u",), "half_page(-1)", "", "half a page up", "shown", yields=True),
    Command("app.suspend", ("ctrl+z",), "suspend", "", "suspend; fg resumes", "everywhere", ALL, when.always, 0, "Suspend the app", True),
    Command("app.pause", ("p",), "pause", "", "pause the screen", "everywhere", ALL, when.always, 0, "Pause or continue the screen"),
    Command("app.copy", ("ctrl+y",), "copy", "", "copy the selection", "everywhere", ALL, when.always, 0, "Copy what the cursor is on: its command, name or line"),
    Command("app.shot", ("ctrl+e",), "shot", "", "screenshot (SVG)", "everywhere", ALL, when.always, 0, "Save a screenshot (SVG)"),
    Command("app.theme", ("ctrl+t",), "next_theme", "", "next theme", "everywhere", ALL, when.always, 0, "Next theme"),
    Command("app.redraw", ("ctrl+l",), "redraw", "", "redraw, reconnect", "everywhere", ALL, when.always, 0, "Redraw the screen"),
    Command("app.escape", ("escape",), "leave", "clear", "close, clear, go back", "everywhere", ALL, when.escape, 12),
    Command("app.quit", ("q", "f10"), "quit", "quit", "quit", "everywhere", ALL, when.always, 13, "Quit"),
    Command("app.help", ("question_mark", "f1"), "help", "help", "this help", "everywhere", ALL),
    Command("app.palette", ("ctrl+p", "colon"), "palette", "all commands", "all commands", "everywhere", ALL),
)  # fmt: skip
"""All commands; within a group, the help lists them in this order."""

MOVES: tuple[tuple[str, str], ...] = (
    ("down", "down(1)"), ("up", "down(-1)"), ("j", "down(1)"), ("k", "down(-1)"),
    ("right", "right(1)"), ("left", "right(-1)"),
    ("pagedown", "page(1)"), ("pageup", "page(-1)"), ("home", "ends(0)"), ("end", "ends(1)"),
)  # fmt: skip
"""The cursor keys, as (key, action). The footer does not list them."""

NAMES = {
    "dollar_sign": "$", "at": "@", "f7": "F7", NO_KEY: "(no key)",
    "slash": "/", "exclamation_mark": "!", "asterisk": "*", "ctrl+@": "^space", "question_mark": "?", "backslash": "\\", "left_square_bracket": "[", "right_square_bracket": "]",
    "colon": ":", "minus": "-", "plus": "+", "equals_sign": "=", "less_than_sign": "<", "greater_than_sign": ">", "comma": ",", "full_stop": ".", "escape": "esc", "f1": "F1", "f2": "F2", "f3": "F3", "f4": "F4", "f5": "F5", "f6": "F6", "f8": "F8", "f9": "F9", "f10": "F10", "f12": "F12",
}  # fmt: skip


NEEDS_ENGINE = frozenset(
    command.id
    for command in COMMANDS
    if command.group in ("job", "node", "session")
    and command.when not in (when.always, when.rows, when.add, when.there)
) | {"app.best", "app.run", "session.migrate"}
"""Commands that are unavailable for machines without an engine."""


PAST = "a past moment is shown"
UNKEPT = frozenset({"processes", "sessions", "jobs"})  # screens whose contents have no history
LOOKS = frozenset({"job.details", "node.open", "node.there"})  # job and node commands that change nothing


ACTS = frozenset(("app.best", "app.run", "app.add"))  # global commands that change something


def acts(command: Command) -> bool:
    """True if a command changes something, which is impossible while a past moment is shown."""
    return (command.group in {"job", "node", "session"} and command.id not in LOOKS) or command.id in ACTS


MANY = {
    "processes": frozenset(("job.migrate", "job.home", "job.lock", "job.stop", "job.kill")),
    "cluster": frozenset(("node.settings", "node.stay", "node.block", "node.drain", "node.home")),
}
"""For each screen, the commands that can act on many rows at once; the dialog shows which rows qualify."""


def on_tagged(command: Command, now: Situation) -> bool:
    """True if a command would act on all tagged rows instead of the row under the cursor."""
    return now.tagged > 0 and command.id in MANY.get(now.screen, ())


def why_not(command: Command, now: Situation) -> str:
    """Return why a command cannot work now; "" if it can, `HIDDEN` if it makes no sense here."""
    if now.past and (acts(command) or (now.screen in UNKEPT and command.group != "everywhere")):
        return PAST
    if now.view_only and command.id in NEEDS_ENGINE:
        return f"this machine has no engine and is read-only. {key_for('node.add', 'cluster')} on Cluster adds it"
    return when.live(now) if on_tagged(command, now) else _with_key(command.when(now))


def _with_key(reason: str) -> str:
    return reason.replace(when.DECIDE_KEY, key_for("job.decide")) if when.DECIDE_KEY in reason else reason


def key_name(key: str) -> str:
    """Return the display name of a key: `/` rather than `slash`."""
    return NAMES.get(key, key)


_in_use: list[Command] = list(COMMANDS)  # the table with the keys that this user has


def use(commands: Sequence[Command]) -> None:
    """Install the command table from `keymap.remapped`, so that key hints show the user's own keys."""
    _in_use[:] = commands
    by_id.cache_clear()


@cache
def by_id(name: str, screen: str = "") -> Command:
    """Return the command with this id and the user's keys.  `screen` chooses among screens with different keys."""
    return next(command for command in _in_use if command.id == name and (not screen or screen in command.screens))


def key_for(name: str, screen: str = "") -> str:
    """Return the key for a command, as the user has set it.  Every text that names a key must use this."""
    return key_name(by_id(name, screen).keys[0])


def of_screen(screen: str) -> list[Command]:
    """Return the commands of a screen, in the table's order."""
    return [command for command in _in_use if screen in command.screens]


def by_action(screen: str, action: str) -> Command | None:
    """Return the command of a screen that runs this action, with or without its argument."""
    found = (command for command in of_screen(screen) if command.action in {action, f"{action}()"})
    return next(found, None)


FIRST_ON_CLUSTER = frozenset(("app.run", "node.drain", "node.settings", "app.add", "show.filter"))
"""The most wanted commands, which come before the layout keys in the footer of Cluster."""
RANKS_ON_JOBS = {"job.kill": 2.2, "job.suspend": 2.4, "job.wishes": 2.6, "app.run": 7, "node.settings": 0}


def _rank(command: Command, now: Situation) -> float:
    if command.keys[0] == NO_KEY:
        return 0
    if now.screen == "cluster" and command.id in FIRST_ON_CLUSTER:
        return 2.2 if command.id == "app.run" else 2.5
    return RANKS_ON_JOBS.get(command.id, command.rank) if now.screen == "jobs" else command.rank


def footer(now: Situation) -> list[Command]:
    """Return the commands for the footer: those that work now, most useful first."""
    able = [
        command
        for command in of_screen(now.screen)
        if (_rank(command, now) or on_tagged(command, now)) and command.label and not why_not(command, now)
    ]
    if now.typing:
        return [command for command in of_screen(now.screen) if command.id in {"job.details", "app.escape"}]
    if now.aim:
        return [command for command in able if command.id in {"node.there", "app.escape"}]
    if not now.past and now.screen != "history":  # listed in the help; leave the room to actions
        able = [command for command in able if not command.id.startswith("time.")]
    if now.job is None and not (now.tagged or now.adoptable):  # `m` would only explain; that is nothing to offer
        able = [command for command in able if command.id != "job.migrate"]
    if when.failures(now):  # enter describes it
        able = [command for command in able if command.id != "job.describe"]
    if now.zoomed:  # the list is not seen
        able = [command for command in able if command.group != "shown"]
    return sorted(able, key=lambda command: (not on_tagged(command, now), _rank(command, now) or LAST))


def label(command: Command, now: Situation) -> str:
    """Return the footer label for a command in this situation."""
    if on_tagged(command, now):
        return f"{command.label or command.id.partition('.')[2]} {now.tagged}"
    if command.id == "job.lock" and now.job is not None and now.job.locked:
        return "unlock"
    if command.id == "job.suspend" and now.job is not None and now.job.suspended:
        return "resume"
    if command.id == "node.drain" and now.settings.drain:
        return "undrain"
    if command.id == "job.stop" and now.job is not None and now.job.state is JobState.STOPPED:
        return "continue"
    if command.id == "job.details" and (now.typing or now.zoomed or now.program):
        return "done" if now.typing else "back to the list" if now.zoomed else "its processes"
    if command.id == "job.failure" and now.workflow:
        return "steps" if now.workflow == "folded" else "fold"
    if command.id == "job.failure" and when.failures(now):
        return "describe"
    if command.id == "node.there" and now.aim:
        return "move there …"
    if command.id == "app.escape" and (now.typing or not now.filtered):
        return "cancel" if now.aim else "close" if now.typing or now.zoomed or now.toasts else "back"
    return command.label
