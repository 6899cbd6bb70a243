"""Run random programs plainly and as jobs that move, and compare.  The status is 1 after a mismatch."""

import argparse
import itertools
import os
import pwd
import random
import signal
import sys
import time
from pathlib import Path

import omcore
from omcore.errors import OmError
from omcore.host.criu import find_criu
from tests.generated.as_user import run_as
from tests.generated.campaign import Campaign
from tests.generated.draw import EVENTS, TOPICS, adopted, draw, large, sharing
from tests.generated.hosts import Hosts
from tests.generated.resumes import steps as resumes
from tests.generated.steps import parse, show, split

ROOT = Path(__file__).resolve().parents[2]


def seeds(text):
    spans = (word.partition("-") for word in text.split(","))
    return [seed for first, _, last in spans for seed in range(int(first), int(last or first) + 1)]


def with_moves(steps, how):
    return [(*step[:2], how) if step[0] == "move" else step for step in steps]


def case_of(seed, asked):
    """Every fifth seed gives a case of resumes, unless the options ask for something else."""
    events = [one for one in asked.events if one != "resumes"]
    narrowed = events or asked.topics or asked.suspend or asked.freeze or asked.sharing or asked.streamed or asked.adopt
    narrowed = narrowed or asked.separate
    if {*asked.events} == {"resumes"} or (seed % 5 == 0 and ("resumes" in asked.events or not narrowed)):
        return resumes.draw(seed)
    steps = draw(seed, asked.topics, events)
    if asked.suspend or asked.freeze:
        steps = with_moves(steps, "suspended" if asked.suspend else "frozen")
    if asked.streamed:
        steps = large(with_moves(steps, "verified"))
    if asked.adopt:
        steps = adopted(steps)
    return sharing(steps) if asked.sharing else steps


def case(text):
    return split(text) if resumes.is_case(split(text)) else parse(text)


def options():
    parser = argparse.ArgumentParser("python -m tests.generated", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=seeds, help="such as 1-20,35; without it, seeds from a random one on")
    add("--minutes", type=float, help="begin no case after so long; 1 without --seeds")
    add("--topics", nargs="+", choices=TOPICS, default=(), metavar="TOPIC", help=f"only these: {' '.join(TOPICS)}")
    add("--events", nargs="+", choices=(*EVENTS, "resumes"), default=(), help="cases of these kinds only")
    add("--suspend", action="store_true", help="suspend and resume the job before each move")
    add("--freeze", action="store_true", help="after each move the node's owner returns for a moment")
    add("--sharing", action="store_true", help="children inherit all memory and leave with --share-memory")
    add("--streamed", action="store_true", help="large jobs, no room for their images, and all memory verified")
    add("--adopt", action="store_true", help="the program starts without omview, and is adopted at its first event")
    add("--separate", action="store_true", help="the program works on a disk that only its home has")
    add("--replay", type=case, action="append", metavar="STEPS", help="run these steps, as a failure prints them")
    add("--show", action="store_true", help="print the steps of the seeds, and run nothing")
    add("--shrink", type=float, default=120, metavar="SECONDS", help="for each new kind of finding; 0: do not")
    add("--patience", type=float, default=30, metavar="SECONDS", help="after so long a silent program hangs")
    add("--user", type=pwd.getpwnam, help="for root: run as this ordinary user")
    add("--omview", type=Path, metavar="CHECKOUT", help="test the omview of another checkout")
    try:
        return parser, parser.parse_args()
    except KeyError:
        parser.error("--user names no account of this machine")


def start_again(parser, asked):
    """Become the other user, or load the other omview, by starting anew."""
    loaded = Path(omcore.__file__).resolve().parents[1]
    checkout = (asked.omview or loaded).resolve()
    if not (checkout / "omcore" / "__init__.py").exists():
        parser.error(f"{checkout} is no checkout of omview")
    os.environ["PYTHONPATH"] = f"{checkout}:{ROOT}"
    # The other checkout comes first in the path, and has a generator of its own.
    ours = f"import runpy, sys; sys.path.insert(0, {str(ROOT)!r}); import tests.generated; del sys.path[0]"
    script = f"{ours}; runpy.run_module('tests.generated', run_name='__main__')"
    command = [sys.executable, "-P", "-c", script, *sys.argv[1:]]
    if asked.user and asked.user.pw_uid != os.getuid():
        if os.getuid():
            parser.error("only root can use --user")
        sys.exit(run_as(asked.user.pw_name, command))
    if checkout != loaded:
        os.execv(sys.executable, command)


def main():
    parser, asked = options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    start_again(parser, asked)
    numbers = asked.seeds or itertools.count(random.randrange(10**9))
    cases = ((str(seed), case_of(seed, asked)) for seed in numbers)
    if asked.replay:
        cases = ((f"replay-{number}", steps) for number, steps in enumerate(asked.replay, 1))
    if asked.show:
        for label, steps in cases if asked.seeds else itertools.islice(cases, 1):
            print(f"{label}: {show(steps)}")
        return 0
    if find_criu() is None:
        sys.exit("This user has no CRIU. Run `make criu` as that user, or name one in OMVIEW_CRIU.")
    os.chdir("/")
    minutes = asked.minutes or (float("inf") if asked.seeds or asked.replay else 1)
    print(f"omview of {Path(omcore.__file__).parents[1]}, as {pwd.getpwuid(os.getuid()).pw_name}", flush=True)
    with Hosts(asked.streamed, own=asked.separate) as hosts:
        campaign, end = Campaign(hosts, asked.patience, asked.shrink), time.monotonic() + 60 * minutes
        try:
            for label, steps in itertools.takewhile(lambda _: time.monotonic() < end, cases):
                campaign.run(label, steps)
        finally:
            print(f"\n{campaign.summary()}", flush=True)
    return 0 if campaign.passed() else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except OmError as error:
        sys.exit(f"{error.text}\n{error.hint}")
    except KeyboardInterrupt:
        sys.exit(130)
