"""The steps of a case, and how a seed gives them.  Any step, and any change in a step, can be left out.

given pipe                 standard input is a pipe instead of a file; `given ask` is `--restart ask`
use work/log tmp/parts     the job does a round of work on each subject
save node3 CHANGE...       it is saved in a file, and resumes on that node
suspend node3 CHANGE...
crash guest CHANGE...      a checkpoint, and a power failure of its node, which is another one or its `home`

A change happens between the image and the resume:

delete:work/log            by another program; also grow, replace, rewrite, rename, make and lock
use:work/parts             by the job itself, after its checkpoint
empty:tmp, stale:tmp       the job's files in /tmp are gone, or its new node has others under their names
logout:terminal
"""

import random

from tests.generated.resumes.program import HABITS
from tests.generated.steps import NODES

HOME, GUEST = NODES[1:]
"""The first node never loses power, because the lab's client is connected to it."""
TARGETS = {"save": NODES, "suspend": NODES, "crash": ("guest", "home")}
PLACES = ("work", "work/sub", "tmp", "tmp/sub")
SUBJECTS = {"stdin", *(f"{place}/{habit}" for place in PLACES for habit in HABITS if habit != "stdin")}
OF_FILES = ("delete", "grow", "replace", "rewrite", "rename", "make")
OF_SURROUNDINGS = ("empty:tmp", "stale:tmp", "logout:terminal")
INPUTS = ("feed", "table")
WRITTEN_OPEN = ("log", "record", "mapping", "sparse")
WRITTEN_CLOSED = ("notes", "counter", "state", "parts", "queue", "marks")
LOCKS = ("flock", "lockf")


def habit_of(subject):
    return subject.rpartition("/")[2]


def changes_of(step):
    """Pairs of what happens, and to what."""
    return [tuple(word.split(":")) for word in step[2:]] if step[0] in TARGETS else []


def subjects_of(steps):
    return sorted({subject for step in steps if step[0] == "use" for subject in step[1:]})


def is_case(steps):
    """Whether these are steps of this kind, in which only subjects that are in use change."""
    for at, (name, *words) in enumerate(steps):
        if name in TARGETS:
            known = {f"{how}:{one}" for how in (*OF_FILES, "lock", "use") for one in subjects_of(steps[:at])}
            valid = words and words[0] in TARGETS[name] and {*words[1:]} <= {*known, *OF_SURROUNDINGS}
        else:
            valid = words and {*words} <= {"use": SUBJECTS, "given": {"pipe", "ask"}}.get(name, set())
        if not valid:
            return False
    return bool(steps)


def draw(seed):
    chance = random.Random(seed)
    crashes, quiet = chance.random() < 0.35, chance.random() < 0.25
    habits = chance.sample(sorted(HABITS.keys() - {"stdin"}), chance.randint(2, 5))
    # The path of a socket is limited to 108 bytes.
    subjects = [f"{chance.choice(PLACES[2:] if one == 'server' else ('work', *PLACES))}/{one}" for one in habits]
    subjects += ["stdin"] * (chance.random() < 0.35)
    options = {"pipe": "stdin" in subjects, "ask": crashes}
    steps = [("given", option) for option, matters in options.items() if matters and chance.random() < 0.4]
    homes, unchanged = [HOME], list(subjects)
    for _ in range(chance.randint(1, 2 if crashes else 3)):
        steps.append(("use", *subjects, *chance.choices(subjects, k=chance.randint(0, 2))))
        kind = chance.choice(("crash",) * 5 + ("suspend",) if crashes else ("save", "save", "suspend"))
        target = chance.choice(TARGETS[kind] if kind == "crash" else (*NODES, *homes[-2:-1] * 3))
        words = []
        for _ in range(0 if quiet else chance.choice((0, 1, 1, 1, 2))):
            if possible := _possible(chance, kind, target != homes[-1], subjects, unchanged):
                words.append(chance.choice(possible))
                # One change for each: so a subject has two right results at most, with the change and without it.
                unchanged = [one for one in unchanged if not words[-1].endswith(f":{one}")]
        if kind == "crash":
            words += [f"use:{one}" for one in unchanged]
        homes += [target] * (kind == "save")
        steps.append((kind, target, *dict.fromkeys(words)))
    return steps


def _possible(chance, kind, elsewhere, subjects, unchanged):
    words = ["logout:terminal"] * (4 if "stdin" in subjects else 1) * (kind == "suspend")
    if any(one.startswith("tmp") for one in subjects):
        words += ["empty:tmp"] + ["stale:tmp"] * (kind == "save" and elsewhere)
    for one in unchanged:
        habit = habit_of(one)
        words += [f"use:{one}"] * 3 * (kind == "crash" and habit in WRITTEN_CLOSED)
        if one.startswith("work"):
            words.append(f"{chance.choice(OF_FILES)}:{one}")
            words += [f"grow:{one}"] * (habit in INPUTS) + [f"lock:{one}"] * 2 * (habit in LOCKS)
    return words
