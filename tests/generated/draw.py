"""Draws a case from a seed.

A case has few topics and few names, so that its operations meet.  The drawer notes only which names were made, and
as what; whether an operation succeeds is left to the kernel.
"""

import copy
import random

from tests.generated.left_out import comparable
from tests.generated.program import descriptors, memory
from tests.generated.program.table import OPERATIONS, Makes, Uses
from tests.generated.steps import NODES, POINTS, child_of, within

TOPICS = sorted({topic for one in OPERATIONS.values() for topic in one.topics})
NEEDS = {
    "stops": "children",
    "groups": "children",
    "ages": "children",
    "tcp": "sockets",
    "large": "memory",
    "mutexes": "children",
}
OFTEN = ("names", "names", "names", "mappings", "mappings", "inputs")
EVENTS = ("moves", "parts", "restarts")
NAMES = {
    "fd": descriptors.FDS,
    "page": range(memory.PAGES - 4),
    "child": "ab",
    "mutex": "mn",
    "key": "kl",
    "timer": "xy",
    "wait": "vw",
}
DEEPEST = 2


class Drawer:
    def __init__(self, seed, topics, events):
        self.random = chance = random.Random(seed)
        self.events = chance.choice(events or ("moves", "moves", *EVENTS))
        chosen = {chance.choice(topics or (*TOPICS, *OFTEN)) for _ in range(chance.choice((1, 1, 2, 3)))}
        chosen |= {NEEDS[one] for one in chosen if one in NEEDS}
        if chance.random() < 0.35:
            chosen.add("children")
        self.topics = chosen
        self.weights = {
            name: one.weight * chance.choice((0.3, 1, 1, 3))
            for name, one in OPERATIONS.items()
            if chosen & {*one.topics}
        }
        self.places = chance.choice((["tmp"], ["tmp"], ["work"], ["tmp", "work"]))
        if chosen == {"names"}:
            self.places = ["tmp"]
        self.threads = 0.3 if "threads" in chosen or chance.random() < 0.2 else 0
        self.paths = {}
        self.made = {"/": {}}
        self.favourite = "/"
        self.steps = []

    def case(self):
        chance = self.random
        starts = {"terminal": 1 if "terminal" in self.topics else 0.05, chance.choice(("file", "append")): 0.3}
        starts |= dict.fromkeys(("descriptor", "nohup"), 0.5 if "start" in self.topics else 0)
        self.steps += [("start", option) for option, odds in starts.items() if chance.random() < odds]
        self.operations(chance.randint(6, 24))
        for _ in range(chance.randint(2, 3)):
            getattr(self, self.events if chance.random() < 0.7 else "moves")()
            if chance.random() < 0.4:
                self.steps.append((chance.choice(list(self.made)), "look"))
            self.operations(chance.randint(4, 16))
        return self.steps

    def moves(self):
        chance = self.random
        if chance.random() < 0.3:
            self.steps.append(("rollback", chance.choice(NODES), chance.choice(list(POINTS))))
        else:
            self.steps.append(
                (
                    "move",
                    chance.choice(NODES),
                    chance.choice(("plain",) * 7 + ("verified",) * 3 + ("busy", "busy")),
                )
            )

    def parts(self):
        chance = self.random
        if self.favourite != "/" and chance.random() < 0.5:
            self.add(self.favourite.rpartition("/")[0] or "/", "end", self.favourite[-1], "0")
            self.add(self.favourite.rpartition("/")[0] or "/", "wait", self.favourite[-1], "ended")
        while self.favourite == "/":  # the operations may end the new child
            name = chance.choice(NAMES["child"])
            self.add("/", "fork", name, "bare" if chance.random() < 0.85 else "inheriting")
            self.favourite = f"/{name}"
            self.operations(chance.randint(0, 8))
        self.steps.append(("part", chance.choice([self.favourite] * 4 + list(self.made)[1:]), chance.choice(NODES)))

    def restarts(self):
        self.steps.append(("checkpoint",))
        self.operations(self.random.randint(0, 8))
        if self.random.random() < 0.2:
            self.moves()
        self.steps.append(("restart",))
        if self.random.random() < 0.7:  # a reboot costs as much as several cases
            self.events = "moves"

    def operations(self, count):
        chance = self.random
        for _ in range(10 * count):
            name = chance.choices(list(self.weights), list(self.weights.values()))[0]
            process = self.favourite if chance.random() < 0.4 else chance.choice(list(self.made))
            arguments = self.arguments(process, OPERATIONS[name].arguments)
            if arguments is None or (name == "fork" and process.count("/") >= DEEPEST):
                continue
            if self.steps[-4:].count((process, name, *arguments)) > 1:
                continue
            threaded = "thread" in OPERATIONS[name].traits and chance.random() < self.threads
            self.add(f"{process}:{chance.choice('tu')}" if threaded else process, name, *arguments)
            if not (count := count - 1):
                break

    def add(self, actor, name, *arguments):
        self.steps.append((actor, name, *arguments))
        process = actor.partition(":")[0]
        made = self.made.get(process, {})
        if name == "fork" and child_of(process, arguments[0]) not in self.made:
            made.setdefault("child", {})[arguments[0]] = ""
            inherited = copy.deepcopy(made) if arguments[1] == "inheriting" else {}
            self.made[child_of(process, arguments[0])] = inherited | {"child": {}}
        elif name == "close":
            made["fd"].pop(arguments[0])
        elif name == "wait" and self.steps[-2][1:3] == ("end", arguments[0]):
            gone = child_of(process, arguments[0])
            self.made = {one: its for one, its in self.made.items() if not within(one, gone)}
            made["child"].pop(arguments[0], None)
            self.favourite = self.favourite if self.favourite in self.made else "/"

    def arguments(self, process, wanted):
        """Words for the arguments of an operation; None if it needs something that was not made yet."""
        words, new, kind = [], [], ""
        for one in wanted:
            if not isinstance(one, Makes | Uses):
                words.append(str(self.random.choice(one)))
                continue
            known = self.paths if one.sort == "path" else self.made[process].setdefault(one.sort, {})
            if isinstance(one, Uses):
                names = [name for name, its in known.items() if not one.kinds or its in one.kinds.split()]
                if not names:
                    return None
                words.append(self.random.choice(names))
                kind = known[words[-1]]
            else:
                words.append(self.new_name(one.sort, [*known, *words]))
                if words[-1] in known and one.sort in ("mutex", "timer", "wait", "child"):  # these cannot be replaced
                    return None
                new.append((one.sort, known, words[-1], kind if one.kind == "same" else one.kind))
        for sort, known, name, kind in new:
            known[name] = kind
            if sort == "page":
                known[str(int(name) + 1)] = kind
        return words

    def new_name(self, sort, taken):
        chance = self.random
        if sort == "path":
            directories = [path for path, kind in self.paths.items() if kind == "directory" and path.count("/") < 3]
            return f"{chance.choice(self.places * 2 + directories)}/{chance.choice('aabbc')}"
        names = [str(name) for name in NAMES[sort]]
        free = [name for name in names if name not in taken]
        return chance.choice(free if free and chance.random() < 0.85 else names)


def draw(seed, topics=(), events=()):
    steps = Drawer(seed, topics, events).case()
    tmp = ("copy", "live" * any(step[0] == "part" for step in steps), "")[seed % 3]
    return comparable([("start", tmp), *steps] if tmp else steps)


def sharing(steps):
    """The case with --share-memory, and with children that inherit all mappings."""
    inheriting = ((*step[:3], "sharing") if step[1:2] + step[3:] == ("fork", "bare") else step for step in steps)
    return comparable([("start", "sharing"), *(step for step in inheriting if step[0] not in ("move", "rollback"))])


def large(steps):
    """The case with so much memory that its moves can be streamed."""
    first = sum(step[0] == "start" for step in steps)
    return comparable([*steps[:first], ("/", "ballast", "1"), *steps[first:]])


def adopted(steps):
    """The case as a program that is adopted, and so can have no checkpoints."""
    return comparable([("start", "adopted"), *(step for step in steps if step[0] not in ("checkpoint", "restart"))])
