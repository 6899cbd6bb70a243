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
    Command("job.details", ("enter",), "open", "details", "details: can it move?",
            group="job", screens=("processes",), when=when.rows, rank=1),
    Command("job.migrate", ("m",), "migrate", "migrate", "migrate: choose where",
            group="job", screens=LISTS, when=when.migrate, rank=2, name="Move {job} to …"),
    Command("job.output", ("L",), "output", "output", "its output, live",
            group="job", screens=ALL[1:], when=when.output, rank=2, name="Output of {job}", yields=True),
    Command("job.attach", ("A",), "attach", "attach", "attach to its terminal",
            group="job", screens=LISTS[1:], when=when.attach, name="Attach to {job}", yields=True),
    Command("job.renice", ("r", "f7"), "renice", "nice", "renice this process",
            group="job", screens=("processes",), when=when.inside, name="Renice this process …", yields=True),
    Command("job.home", ("h",), "home", "home", "bring it home",
            group="job", screens=LISTS, when=when.home, rank=4, name="Bring {job} home to {home}"),
    Command("job.lock", ("l",), "lock", "lock", "lock, unlock",
            group="job", screens=LISTS, when=when.job, rank=3, name="Lock or unlock {job}"),
    Command("job.adopt", ("a",), "adopt", "adopt", "adopt: make it a job",
            group="job", screens=("processes",), when=when.adopt, name="Adopt this process: make it a job"),
    Command("job.stop", ("z",), "stop", "stop", "stop (SIGSTOP), continue",
            group="job", screens=LISTS, when=when.job, name="Stop or continue {job}"),
    Command("job.kill", ("K", "f9"), "kill", "kill", "kill: choose the signal",
            group="job", screens=LISTS, when=when.kill, rank=8, name="Kill {job} …"),
    Command("job.wishes", ("w",), "job_settings", "settings", "settings: where, how often",
            group="job", screens=LISTS, when=when.job_settings, name="Settings of {job}: where it may run, priority …"),
    Command("job.why", ("y",), "why", "why", "why: the last decision",
            group="job", screens=("node", "processes", "migrations", "jobs"), when=when.job_there,
            name="Why is {job} on its node?"),
    Command("job.undo", ("U",), "undo", "undo", "undo the last move",
            group="job", when=when.undo, rank=7, name="Undo the last move{undo}"),
    Command("job.cancel", ("x",), "cancel", "cancel move", "cancel its move",
            group="job", screens=LISTS, when=when.cancel, rank=1, name="Cancel the move of {job}"),
    Command("job.decide", ("d",), "decide", "decide", "resolve a job in doubt",
            group="job", screens=LISTS, when=when.decide, rank=1, name="Decide about a job in doubt"),
    Command("job.checkpoint", ("C",), "checkpoint", "checkpoint", "take a checkpoint now",
            group="job", screens=("processes", "jobs"), when=when.checkpoint, rank=5,
            name="Take a checkpoint of {job}", yields=True),
    Command("job.checkpoints", ("V",), "checkpoints", "", "list its checkpoints",
            group="job", screens=("processes", "jobs"), when=when.checkpoints, name="Checkpoints of {job}",
            yields=True),
    Command("job.restore", ("W",), "restore", "restore", "restore a lost job",
            group="job", screens=("cluster", *LISTS), when=when.restore, rank=1,
            name="Restore a lost job from its checkpoint …", yields=True),
    Command("job.suspend", ("Z",), "suspend_job", "suspend", "suspend to disk, resume",
            group="job", screens=("processes", "jobs"), when=when.suspend, name="Suspend {job} to disk, or resume it",
            yields=True),
    Command("job.describe", ("i",), "describe", "describe", "describe it in full",
            group="job", screens=("jobs",), when=when.rows, rank=5, name="Describe {job}", yields=True),
    Command("job.dismiss", ("X",), "dismiss_failure", "dismiss", "dismiss its failure",
            group="job", screens=("jobs",), when=when.news, rank=1, name="Dismiss the failure of {job}", yields=True),
    Command("job.failure", ("enter",), "next_failure", "next failure", "next failure, or describe",
            group="job", screens=("jobs",), when=when.rows, rank=1, name="Select the next failed task of {job}",
            yields=True),
    Command("job.retry", ("r",), "retry", "retry", "retry its failed tasks",
            group="job", screens=("jobs",), when=when.retry, rank=1, name="Retry the failed tasks of {job} …",
            yields=True),
    # on a node
    Command("node.open", ("enter",), "open", "open node", "open this node",
            group="node", screens=("cluster",), when=when.rows, rank=1, name="Open {node}"),
    Command("node.there", ("enter",), "there", "open node", "open node, or move there",
            group="node", screens=("migrations",), when=when.there, rank=1, name="Open {node}"),
    Command("node.move", ("m",), "move_from", "move a job", "move a job from here",
            group="node", screens=("cluster",), when=when.live, rank=2, name="Move a job off {node}"),
    Command("node.settings", ("n",), "settings", "settings", "settings of this node",
            group="node", when=when.node, rank=14, name="Settings of {node} …"),
    Command("node.shell", ("dollar_sign",), "shell", "shell", "a shell on this node",
            group="node", name="Open a shell on {node}", yields=True),
    Command("node.stay", ("S",), "stay", "stay", "stay: no automatic moves",
            group="node", screens=MAPS, when=when.node, name="Stay on {node}, on or off"),
    Command("node.block", ("B",), "block", "block", "block: refuse guests",
            group="node", screens=MAPS, when=when.node, name="Block {node}, or take guests again"),
    Command("node.drain", ("D",), "drain", "drain", "drain: all jobs leave",
            group="node", screens=MAPS, when=when.drain, rank=15, name="Drain {node} …, or undrain it"),
    Command("node.balance", ("a",), "balance", "balance", "balancing on, off",
            group="node", screens=("decisions",), when=when.live, rank=3,
            name="Balance automatically: on or off for all nodes"),
    Command("node.home", ("H",), "all_home", "bring home", "bring all its jobs home",
            group="node", screens=MAPS, when=when.node, name="Bring all jobs of {node} home"),
    Command("node.zoom", ("enter",), "open", "zoom chart", "zoom the chosen chart",
            group="node", screens=("node",), rank=5, name="Zoom the chosen chart"),
    Command("node.pane", ("tab",), "pane(1)", "next chart", "next chart",
            group="shown", screens=("node",), rank=6),
    Command("node.pane_before", ("shift+tab",), "pane(-1)", "", "previous chart",
            group="shown", screens=("node",)),
    Command("node.longer", ("minus",), "span(1)", "", "charts: a longer span",
            group="shown", screens=("node",), name="Charts: show a longer span"),
    Command("node.shorter", ("plus", "equals_sign"), "span(-1)", "", "charts: a shorter span",
            group="shown", screens=("node",), name="Charts: show a shorter span"),
    Command("node.chart", ("g",), "zoom", "big chart", "all nodes in one chart",
            group="node", screens=("cluster",), when=when.rows, rank=3, name="Chart of all nodes"),
    Command("node.add", ("A",), "add_machine", "add", "add: install omview there",
            group="node", screens=("cluster", "node"), when=when.add, rank=2, name="Add {node} to your cluster …"),
    # on a session
    Command("session.open", ("enter",), "open", "open tree", "its processes as a tree",
            group="session", screens=("sessions",), when=when.rows, rank=1, name="Open the processes of this session"),
    Command("session.migrate", ("m",), "move_busiest", "move", "move its busiest program",
            group="session", screens=("sessions",), when=when.session, rank=2,
            name="Move the busiest program of this session …"),
    Command("session.follow", ("f",), "follow", "follow", "go to foreground program",
            group="session", screens=("sessions",), when=when.rows, rank=5, name="Go to the foreground program"),
    Command("session.tell", ("w",), "tell", "write", "write to its terminal",
            group="session", screens=("sessions",), when=when.session, rank=3,
            name="Write to the terminal of this session …"),
    Command("session.disconnect", ("X",), "disconnect", "disconnect", "disconnect: asks first",
            group="session", screens=("sessions",), when=when.session, rank=4, name="Disconnect this session …"),
    # what is shown
    Command("show.longer", ("minus",), "longer", "longer", "a longer span",
            group="shown", screens=("history",), rank=2, name="Show a longer span"),
    Command("show.shorter", ("plus", "equals_sign"), "shorter", "shorter", "a shorter span",
            group="shown", screens=("history",), rank=3, name="Show a shorter span"),
    Command("show.views", ("v",), "views", "views", "all, moved, left, events",
            group="shown", screens=("decisions",), rank=6, name="Show all decisions and events, or some"),
    Command("show.export", ("e",), "export", "export", "export the list to a file",
            group="shown", screens=("decisions",), when=when.rows, rank=7, name="Export what is listed as JSON lines"),
    Command("show.group", ("g",), "group", "group", "by person, node, origin",
            group="shown", screens=("sessions",), when=when.rows, rank=6,
            name="Group sessions by person, node or origin"),
    Command("show.pane", ("tab",), "pane", "next pane", "switch map and list",
            group="shown", screens=("migrations",), when=when.map, rank=5),
    Command("show.filter", ("slash", "f4"), "filter", "filter", "filter, live",
            group="shown", screens=FILTERED, rank=6, name="Filter what is listed"),
    Command("show.find", ("f3",), "find", "", "find, find next",
            group="shown", screens=FOUND, name="Find, and go to the next one"),
    Command("show.order", ("o", "f6"), "order", "sort", "sort by the next column",
            group="shown", screens=("processes",), rank=6, name="Sort by the next column"),
    Command("show.job_order", ("o", "f6"), "order", "sort", "sort by the next column",
            group="shown", screens=("jobs",), rank=6, name="Sort jobs by the next column", yields=True),
    Command("order.cpu", ("P",), "order_by('cpu')", "", "sort by cpu",
            group="shown", screens=("processes",), name="Sort processes by cpu", yields=True),
    Command("order.memory", ("M",), "order_by('mem')", "", "sort by memory",
            group="shown", screens=("processes",), name="Sort processes by memory", yields=True),
    Command("order.time", ("T",), "order_by('time')", "", "sort by cpu time",
            group="shown", screens=("processes",), name="Sort processes by cpu time", yields=True),
    Command("show.reverse", ("O",), "reverse", "reverse", "reverse the order",
            group="shown", screens=("processes",), name="Reverse the order"),
    Command("show.tree", ("t", "f5"), "tree", "tree", "tree, flat",
            group="shown", screens=("processes",), rank=9, name="Tree or flat list"),
    Command("show.jobs", ("J",), "jobs_only", "jobs only", "jobs only, all processes",
            group="shown", screens=("processes",), rank=7, name="Jobs only, or all processes"),
    Command("show.programs", ("g",), "programs", "group", "group by program",
            group="shown", screens=("processes",), rank=9, name="Group processes by program"),
    Command("show.users", ("u",), "users", "users", "group by user",
            group="shown", screens=("processes",), rank=9, name="Group processes by user", yields=True),
    Command("show.machinery", ("I",), "machinery", "", "show hidden processes",
            group="shown", screens=("processes",), name="Show or hide omview's own processes and kernel threads",
            yields=True),
    Command("show.follow", ("f",), "follow", "follow", "follow this process",
            group="shown", screens=("processes",), when=when.rows, rank=9,
            name="Follow this process across nodes until it ends"),
    Command("show.columns", ("c",), "columns", "columns", "choose columns",
            group="shown", screens=("processes",), rank=9, name="Choose the columns"),
    Command("tag.one", ("space",), "tag", "tag", "tag for a bulk action",
            group="shown", screens=TAGGED, when=when.rows, rank=9,
            name="Tag this row: commands act on all tagged rows"),
    Command("tag.all", ("asterisk",), "tag_all", "", "tag all shown, or none",
            group="shown", screens=TAGGED, when=when.rows, name="Tag all that are shown, or none"),
    Command("tag.range", ("ctrl+@",), "tag_range", "", "tag up to here",
            group="shown", screens=TAGGED, when=when.rows, name="Tag all from the last one to here"),
    Command("job.inside", ("e",), "inside", "more", "files, sockets, limits …",
            group="job", screens=("processes",), when=when.inside, rank=10,
            name="Files, sockets, limits, environment of this process"),
    Command("show.side", ("E",), "side", "", "details pane, on and off",
            group="shown", screens=("processes",), name="Details beside the list"),
    Command("show.previous", ("left_square_bracket",), "node_before", "", "previous node",
            group="shown", screens=("processes", "node"), when=when.many),
    Command("show.next", ("right_square_bracket",), "node_after", "node", "next node",
            group="shown", screens=("processes", "node"), when=when.many, rank=10),
    Command("show.all", ("backslash",), "all_nodes", "", "all nodes",
            group="shown", screens=("processes",), name="Processes of all nodes"),
    Command("show.cards", ("c",), "layout('cards')", "cards", "cards",
            group="shown", screens=("cluster",), when=when.cards, rank=5, name="Show nodes as cards"),
    Command("show.rows", ("w",), "layout('rows')", "rows", "wide rows",
            group="shown", screens=("cluster",), when=when.as_rows, rank=6, name="Show nodes as rows"),
    Command("show.bars", ("v",), "layout('bars')", "bars", "upright bars",
            group="shown", screens=("cluster",), rank=7, name="Show nodes as upright bars"),
    Command("show.map", ("V",), "layout('map')", "map", "a heat map",
            group="shown", screens=("cluster",), rank=8, name="Show nodes as a heat map"),
    Command("bars.load", ("l",), "display('l')", "", "bars: load per core",
            group="shown", screens=("cluster",), name="Bars show the load per core"),
    Command("bars.log", ("L",), "display('L')", "", "bars: load, logarithmic",
            group="shown", screens=("cluster",), name="Bars show the load on a logarithmic scale"),
    Command("bars.speed", ("s",), "display('s')", "", "bars: speed of a core",
            group="shown", screens=("cluster",), name="Bars show the speed of a core"),
    Command("bars.memory", ("M",), "display('M')", "", "bars: memory, share",
            group="shown", screens=("cluster",), name="Bars show the share of memory in use"),
    Command("bars.raw", ("r",), "display('r')", "", "bars: memory in GiB",
            group="shown", screens=("cluster",), name="Bars show the memory in use in GiB"),
    Command("bars.useful", ("u",), "display('u')", "", "bars: CPU utilization",
            group="shown", screens=("cluster",), name="Bars show CPU utilization"),
    Command("bars.wait", ("i",), "display('i')", "", "bars: time threads waited",
            group="shown", screens=("cluster",), name="Bars show how long threads waited"),
    Command("show.larger", ("plus", "equals_sign"), "size(1)", "", "larger cells of the map",
            group="shown", screens=("cluster",), when=when.on_map),
    Command("show.smaller", ("minus",), "size(-1)", "", "smaller cells of the map",
            group="shown", screens=("cluster",), when=when.on_map),
    Command("show.by_load", ("o",), "by_load", "by load", "by load, by number",
            group="shown", screens=("cluster",), when=when.many, rank=9, name="Sort nodes by load, or by number"),
    Command("show.lost", ("d",), "lost", "", "lost nodes, on and off",
            group="shown", screens=("cluster",), name="Show lost nodes, or leave them out"),
    Command("show.totals", ("t",), "totals", "", "totals, on and off",
            group="shown", screens=("cluster",), name="Show totals of the cluster"),
    Command("show.yardstick", ("Y",), "yardstick", "", "what 1.00 means",
            group="shown", screens=("cluster",), name="What a speed and a load of 1.00 mean"),
    Command("show.auto", ("a",), "layout('auto')", "", "automatic layout",
            group="shown", screens=("cluster",), name="Show nodes in the layout that fits"),
    Command("show.compare", ("c",), "compare", "compare", "values, or what changed",
            group="shown", screens=("history",), rank=8, name="Show what changed instead of values"),
    Command("show.marker", ("M",), "marker", "marker", "compare with this moment",
            group="shown", screens=("history",), rank=7, name="Set a marker: compare with this moment"),
    Command("show.play", ("f",), "play", "play", "play from here to now",
            group="shown", screens=("history",), rank=9, name="Play from here to now"),
    # everywhere
    Command("time.back", ("comma",), "time(-1)", "back", "back in time: a minute",
            group="everywhere", rank=4, name="Go back in time by a minute"),
    Command("time.on", ("full_stop",), "time(1)", "forward", "forward in time",
            group="everywhere", rank=5),
    Command("time.back_ten", ("less_than_sign",), "time(-10)", "", "back: ten steps",
            group="everywhere", name="Go back in time by ten minutes"),
    Command("time.on_ten", ("greater_than_sign",), "time(10)", "", "forward: ten steps",
            group="everywhere"),
    Command("time.go", ("at",), "go_to_time", "go to", "go to a time: 03:00",
            group="everywhere", rank=4, name="Go to a time …", yields=True),
    Command("time.now", ("0",), "now", "now", "back to now",
            group="everywhere", when=when.past, rank=3, name="Go back to now"),
    Command("go.cluster", ("1",), "go('cluster')", "", "Cluster",
            group="everywhere", when=when.not_on("cluster"), name="Go to Cluster"),
    Command("go.node", ("2",), "go('node')", "", "Node",
            group="everywhere", when=when.not_on("node"), name="Go to Node"),
    Command("go.processes", ("3",), "go('processes')", "processes", "Processes",
            group="everywhere", when=when.not_on("processes"), rank=11, name="Go to Processes"),
    Command("go.migrations", ("4",), "go('migrations')", "", "Moves",
            group="everywhere", when=when.not_on("migrations"), name="Go to Moves"),
    Command("go.sessions", ("5",), "go('sessions')", "", "Sessions",
            group="everywhere", when=when.not_on("sessions"), name="Go to Sessions"),
    Command("go.decisions", ("6",), "go('decisions')", "", "Decisions",
            group="everywhere", when=when.not_on("decisions"), name="Go to Decisions"),
    Command("go.history", ("7",), "go('history')", "", "History",
            group="everywhere", when=when.not_on("history"), name="Go to History"),
    Command("go.jobs", ("8",), "go('jobs')", "", "Jobs",
            group="everywhere", when=when.not_on("jobs"), name="Go to Jobs", yields=True),
    Command("app.best", ("b",), "best_move", "", "best next move",
            group="everywhere", when=when.best, name="Look at the best next move"),
    Command("app.run", ("R",), "run_new", "run", "run a new job",
            group="everywhere", when=when.live, name="Run a new job …"),
    Command("app.add", ("N",), "add_named", "add machine", "add a machine over ssh",
            group="everywhere", when=when.live, name="Add a machine over ssh …"),
    Command("app.alerts", ("exclamation_mark",), "alerts", "", "alert rules, try one",
            group="everywhere", when=when.live, name="Alert rules: show matches, or test a rule"),
    Command("app.jump", ("ctrl+o", "f2"), "jump", "", "jump to an item by letter",
            group="everywhere", name="Jump: a letter on everything that can be clicked"),
    Command("app.keys", ("f12",), "keys", "", "ids of the keys",
            group="everywhere", name="Keys: list the ids for remapping"),
    Command("show.saved", ("v", "f8"), "saved", "", "saved views",
            group="everywhere", screens=("node", "processes", "migrations", "sessions", "history", "jobs"),
            name="Saved views: show or save one"),
    Command("show.saved_too", ("f8",), "saved", "", "saved views",
            group="everywhere", screens=("cluster", "decisions"), name="Saved views: show or save one"),
    Command("cursor.first", ("g",), "ends(0)", "", "first row",
            group="shown", screens=("node", "migrations", "decisions", "history", "jobs"), yields=True),
    Command("cursor.last", ("G",), "ends(1)", "", "last row",
            group="shown", yields=True),
    Command("cursor.half_down", ("ctrl+d",), "half_page(1)", "", "half a page down",
            group="shown", yields=True),
    Command("cursor.half_up", ("ctrl+u",), "half_page(-1)", "", "half a page up",
            group="shown", yields=True),
    Command("app.suspend", ("ctrl+z",), "suspend", "", "suspend; fg resumes",
            group="everywhere", name="Suspend the app", yields=True),
    Command("app.pause", ("p",), "pause", "", "pause the screen",
            group="everywhere", name="Pause or continue the screen"),
    Command("app.copy", ("ctrl+y",), "copy", "", "copy the selection",
            group="everywhere", name="Copy what the cursor is on: its command, name or line"),
    Command("app.shot", ("ctrl+e",), "shot", "", "screenshot (SVG)",
            group="everywhere", name="Save a screenshot (SVG)"),
    Command("app.theme", ("ctrl+t",), "next_theme", "", "next theme",
            group="everywhere", name="Next theme"),
    Command("app.redraw", ("ctrl+l",), "redraw", "", "redraw, reconnect",
            group="everywhere", name="Redraw the screen"),
    Command("app.escape", ("escape",), "leave", "clear", "close, clear, go back",
            group="everywhere", when=when.escape, rank=12),
    Command("app.quit", ("q", "f10"), "quit", "quit", "quit",
            group="everywhere", rank=13, name="Quit"),
    Command("app.help", ("question_mark", "f1"), "help", "help", "this help",
            group="everywhere"),
    Command("app.palette", ("ctrl+p", "colon"), "palette", "all commands", "all commands",
            group="everywhere"),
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
    "slash": "/", "exclamation_mark": "!", "asterisk": "*", "ctrl+@": "^space", "question_mark": "?", "backslash": "\\",
    "left_square_bracket": "[", "right_square_bracket": "]", "colon": ":", "minus": "-", "plus": "+",
    "equals_sign": "=", "less_than_sign": "<", "greater_than_sign": ">", "comma": ",", "full_stop": ".",
    "escape": "esc", "f1": "F1", "f2": "F2", "f3": "F3", "f4": "F4", "f5": "F5", "f6": "F6", "f8": "F8", "f9": "F9",
    "f10": "F10", "f12": "F12",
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
