"""A monkey at the face: seeded random keys, clicks, wheel turns, pastes and sizes, while the cluster changes beneath.

    python -m tests.omview.app.monkey --seeds 1-20 --deeds 5000

What the face raises ends the run with the seed and the last deeds, so that the same run can be had again.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import tempfile
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from unittest.mock import patch

from textual import events
from textual.drivers.headless_driver import HeadlessDriver
from textual.geometry import Size

from omcore.client import Client
from omcore.errors import EngineUnreachable, Refused
from omcore.types import ClusterView, JobState, NodeState, ProcDelta, ProcKey, replace
from omview.app import OmView
from omview.commands import COMMANDS, MOVES
from tests.support import demo

KEYS = tuple(sorted({key for command in COMMANDS for key in command.keys} | {key for key, _ in MOVES}))
DIALOG_KEYS = ("enter", "escape", "tab", "shift+tab", "space", "y", "n", "backspace", "up", "down", "left", "right")
TYPED = tuple("abcxyzKU0123456789!<>=\"'()[]{}%&\\~^*;|é漢🙂\u0301")
SIZES = ((80, 24), (160, 50), (240, 70), (60, 16), (59, 15), (100, 30), (20, 5), (20, 3), (5, 2), (1, 1), (300, 80))
PASTES = ("cpu>50 user=ana", "\x1b[31mred", "x" * 5000, "a\nb\r\nc", "漢字" * 40, "")
SETTLE = 10  # so many deeds later it may catch up
LONG = "a-very-long-name-" * 12
NASTY = "\x1b]0;title\x07 \x1b[2J 漢字🙂👩‍👩‍👧 e\u0301\u0301 \u202eleft \x00 \t\n \x9b31m " + "w" * 4000


@dataclass(slots=True)
class Clock:
    """A clock that jumps now and then."""

    offset: float = 0.0

    def __call__(self) -> float:
        """Unix seconds."""
        return demo.NOW + self.offset + time.monotonic() % 1000


@dataclass(slots=True)
class World:
    """The engine behind the face: gone and back, with other views of the cluster each time."""

    chance: Random
    client: demo.DemoClient = field(default_factory=demo.DemoClient)

    async def connect(self) -> Client:
        """The engine is back, in two of three tries."""
        if self.chance.random() < 0.3:
            raise EngineUnreachable("The engine does not answer.", "Start it.")
        self.client = demo.DemoClient(self.view())
        return self.client

    def view(self) -> ClusterView:
        """One of the clusters that a face may meet."""
        whole = demo.view(serial=self.chance.randrange(1 << 30))
        lost = replace(whole.nodes[2], state=NodeState.LOST, age_s=500.0)
        unknown = replace(whole.nodes[3], state=NodeState.STALE, age_s=None)
        named = tuple(replace(node, name=LONG + node.name) for node in whole.nodes)
        many = tuple(replace(whole.nodes[n % 4], number=n + 1, name=f"n{n}", me=n == 0) for n in range(300))
        still = tuple(job for job in whole.jobs if job.state is not JobState.MOVING)
        nasty = tuple(replace(job, name=NASTY[:64], command=(NASTY, NASTY), user=LONG) for job in whole.jobs)
        return self.chance.choice(
            (
                whole,
                replace(whole, nodes=(*whole.nodes[:2], lost, unknown)),
                replace(whole, nodes=whole.nodes[:1], jobs=(), moves=(), events=()),
                replace(whole, nodes=whole.nodes[1:]),
                replace(whole, nodes=named, cluster=LONG),
                replace(whole, nodes=many),
                replace(whole, jobs=still, moves=whole.moves[1:]),
                replace(whole, jobs=nasty),
                replace(whole, jobs=demo.with_queue().jobs),
                replace(whole, nodes=(), jobs=(), moves=()),
            )
        )

    def procs(self) -> ProcDelta:
        """Processes come, go and change."""
        some = self.chance.sample(self.client.procs, min(20, len(self.client.procs)))
        changed = tuple(replace(proc, cpu_percent=self.chance.choice((0.0, 3.0, 4000.0))) for proc in some[:10])
        fresh = replace(some[10], key=ProcKey(2, self.chance.randrange(1, 1 << 22), 5), command=NASTY, name=NASTY[:15])
        return ProcDelta((1, 2, 3, 4), (*changed, fresh), gone=tuple(proc.key for proc in some[11:]))

    def trouble(self) -> None:
        """Something happens to the engine."""
        client = self.client
        match self.chance.randrange(8):
            case 0:
                client.gone = "The engine does not answer."
                client.push()
            case 1:
                client.deltas.put_nowait(None)
            case 2:
                client.refuse = None if client.refuse else Refused("Not now.", "Later.")
            case 3 | 4:
                client.deltas.put_nowait(self.procs())
            case _:
                client.push(self.view())


def deed(app: OmView, world: World, clock: Clock) -> str:
    """One random deed, sent the way a terminal's driver sends it; what it was."""
    chance = world.chance
    what = chance.choices(("key", "dialog", "typed", "click", "wheel", "size", "paste", "engine", "clock"),
                          (50, 12, 8, 8, 3, 3, 1, 8, 1))[0]  # fmt: skip
    width, height = app.size
    x, y = chance.randrange(max(1, width)), chance.randrange(max(1, height))
    match what:
        case "key" | "dialog" | "typed":
            key = chance.choice({"key": KEYS, "dialog": DIALOG_KEYS, "typed": TYPED}[what])
            app.simulate_key(key)
            return key
        case "click":
            for kind in (events.MouseMove, events.MouseDown, events.MouseUp) * chance.choice((1, 2)):
                app.post_message(kind(None, x, y, 0, 0, 1, False, False, False))
            return f"click {x},{y}"
        case "wheel":
            turned = chance.choice((events.MouseScrollDown, events.MouseScrollUp))
            app.post_message(turned(None, x, y, 0, 0, 0, False, False, False))
        case "size":
            size = Size(*chance.choice(SIZES))
            assert isinstance(app._driver, HeadlessDriver)
            app._driver._size = size
            app.post_message(events.Resize(size, size))
            return f"size {size.width}x{size.height}"
        case "paste":
            app.post_message(events.Paste(chance.choice(PASTES)))
        case "engine":
            world.trouble()
        case "clock":
            clock.offset += chance.choice((-86400.0, -3.0, 3.0, 7200.0, 400 * 86400.0))
    return what


async def _nowhere(*, here: bool = False) -> Client:
    raise EngineUnreachable("A monkey adds no machines.")


@patch("omview.dialogs.add_node.connect_or_start", _nowhere)
async def play(seed: int, deeds: int, story: Callable[[str], None] = lambda _: None) -> int:
    """Do that many things to the face, which is started again whenever it was quit; how often it was.

    Whatever the face raises comes out of here.
    """
    chance, done, starts = Random(seed), 0, 0
    while done < deeds:
        world, clock, starts = World(chance), Clock(), starts + 1
        app = OmView(world.client, connect=world.connect, clock=clock, ascii=chance.random() < 0.2)
        async with app.run_test(size=chance.choice(SIZES)) as pilot:
            while done < deeds and app.is_running and not app._exit:
                story(deed(app, world, clock))
                done += 1
                for _ in range(chance.choice((0, 3, 30))):  # the next one finds the face at any stage of its work
                    await asyncio.sleep(0)
                if done % SETTLE == 0:
                    await pilot._wait_for_screen()
    return starts


def main() -> int:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", default="1", help="one, or first-last")
    parser.add_argument("--deeds", type=int, default=5000)
    asked = parser.parse_args()
    first, _, last = asked.seeds.partition("-")
    last_deeds: deque[str] = deque(maxlen=20)
    with tempfile.TemporaryDirectory() as place:
        os.chdir(place)  # for the screenshots that it takes
        for seed in range(int(first), int(last or first) + 1):
            begun = time.monotonic()
            try:
                starts = asyncio.run(play(seed, asked.deeds, last_deeds.append))
            except BaseException:
                print(f"seed {seed}, after: {'; '.join(last_deeds)}")
                raise
            print(f"seed {seed}: {asked.deeds} deeds, {starts} starts, {time.monotonic() - begun:.0f} s")
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
