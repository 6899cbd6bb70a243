"""A case is a list of steps, one a line: operations of the program, events that happen to it, and how it is started.

start terminal            an option of the start: terminal, file, append (its output), descriptor, nohup,
                          copy or live (its parts' /tmp, or else its own), sharing, adopted (not by `omview run`)
/a map_anonymous 3 2 shared 5
move node2 plain          also verified, suspended first, frozen afterwards, or busy: operations run meanwhile
rollback node2 restored   a move that fails at one of `POINTS`
part /a node3             the process leaves its job, or moves on if it has left
checkpoint
restart                   its node loses power, and it resumes from the checkpoint
"""

from tests.generated.program.table import OPERATIONS

NODES = ("node1", "node2", "node3")
POINTS = {
    "dumped": "source.drain.after",
    "sent": "dest.recv.first",
    "restored": "dest.restore.done",
    "killed": "dest.restore.done",
}
"""Where a move is made to fail: the first two by an I/O error, then by a cancel, and by the death of the new pod."""


def is_operation(step):
    return step[0].startswith("/")


def process_of(step):
    return step[0].partition(":")[0]


def child_of(process, name):
    return f"{process.rstrip('/')}/{name}"


def within(process, top):
    return f"{process}/".startswith(f"{top.rstrip('/')}/")


def traits(step):
    return OPERATIONS[step[1]].traits


def split(text):
    """Steps from lines, or from one line with semicolons."""
    return [tuple(words) for line in text.replace(";", "\n").splitlines() if (words := line.split("#")[0].split())]


def parse(text):
    """As `split`; raises ValueError for an unknown step."""
    steps = split(text)
    counts = {"start": 2, "move": 3, "rollback": 3, "part": 3, "checkpoint": 1, "restart": 1}
    for step in steps:
        known = step[1:] and step[1] in OPERATIONS if is_operation(step) else counts.get(step[0]) == len(step)
        if not known:
            raise ValueError(f"not a step: {' '.join(step)}")
    return steps


def show(steps):
    return "; ".join(" ".join(step) for step in steps)


def with_ending(steps):
    """The steps, and then a look at all that is left.  Shrinking need not keep the step that shows a fault."""
    forks = (child_of(process_of(step), step[2]) for step in steps if step[1:2] == ("fork",))
    processes = sorted({"/", *forks})
    ending = [(one, "look") for one in processes]
    ending += [(one.rpartition("/")[0] or "/", "resume", one[-1]) for one in processes[1:]]
    ending += [(one, name) for name in ("use_up", "look") for one in processes]
    return [*steps, *ending, ("/", "end_children"), ("/", "list", "tmp"), ("/", "list", "work")]
