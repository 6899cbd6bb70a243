"""Pictures of the real app on a real cluster: `make screenshots`.

python -m tools.demo.screenshots DIR [NAME...]  writes DIR/NAME.svg for each shot below, or those named, and DIR/web.png

Run it as an ordinary user on a quiet machine.  `demo` is an animation of `make demo`, in real time.
A lab of one host shows the first start, and one of three the queue. One of four, with balancing and logins over ssh,
shows all else. This file runs once more in each lab, on node1, with `--inside`.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import msgspec

from omcore.client import Client, connect
from omcore.setup.lab.demo import start_jobs
from omcore.setup.lab.record import demo_directory
from omview.app import OmView
from omview.model.cluster import MetricHistory
from omview.palettes import palette
from omview.widgets.canvas import Canvas
from tools.bench.lab import OMVIEW, PYTHON, ROOT, Hosts, hosts
from tools.demo import logins, svg
from tools.demo import story as demo_story
from tools.demo.browser import chromium, find_chromium

SETTLE_S = 100.0  # the time axis is then nearly full, and still holds the first moves
FRAME_S, MOST_BYTES = 0.25, 2_000_000
BEFORE_S = 34  # of data when the recording begins, so that it ends with nearly a minute in the graphs
SCENES = (("1", 21.0), ("8", 3.0))  # of the animation: a key, and the seconds after it
SHOWN_S = 60.0
WEB_S = 20.0  # until the page has the app, and that its figures
WAVES = """\
import random, sys, time
data = [random.randbytes(1 << 20) for _ in range(int(sys.argv[1]))]
while True:
    end = time.time() + random.uniform(30, 90)
    while time.time() < end:
        pass
    time.sleep(random.uniform(5, 20))
"""
MOVED = "model"  # large enough for its move to take seconds
WORK = ((MOVED, "node1", 200), ("render", "node2", 60), ("solve", "node3", 90), ("encode", "node4", 40))  # MiB


class Shot(msgspec.Struct, frozen=True):
    """One picture: the keys pressed before it, what is to be seen then, the size of the terminal, the theme."""

    name: str
    keys: tuple[str, ...] = ()
    shows: str = "node1"
    size: tuple[int, int] = (120, 36)
    theme: str = "om-night"
    moving: bool = False  # taken in the middle of a move


FIRST = Shot("first-start", shows="Three steps to a cluster")
DEMO = Shot("demo", shows="node3")
JOBS = Shot("jobs", ("8",), "Output of sweep")
SHOTS = (
    Shot("cluster", size=(140, 48), moving=True),
    Shot("cluster-day", size=(140, 48), theme="om-day"),
    Shot("cluster-80x24", size=(80, 24)),
    Shot("node", ("2",), "Disks", (140, 44)),
    Shot("drain", ("2", "right", "D"), "Load before and after"),
    Shot("processes", ("3", *"/job", "enter"), "primes.py", (140, 36)),
    Shot("processes-80x24", ("3", *"/job", "enter"), "primes", (80, 24)),
    Shot("migrate", ("3", *"/job primes", "enter", "m"), "Yes, move it"),
    Shot("output", ("3", *"/job primes", "enter", "L"), "Output of primes", (100, 24)),
    Shot("migrations", ("4",), "frozen", (140, 40)),
    Shot("decisions", ("6", "v"), "Outcome", (150, 46)),
    Shot("help", ("question_mark",), "keys and symbols", (128, 40)),
    Shot("palette", ("3", *"/job", "enter", "ctrl+p", *"mo"), "Move ", (128, 36)),
    Shot("tiny", size=(38, 9)),
    Shot("history", ("7",), "Load per core", (140, 40)),
    Shot("sessions", ("5", "down"), "tmux: ", (140, 36)),
    JOBS,
)


def text(app: OmView) -> str:
    """What is on the top screen."""
    canvas = app.screen.query(Canvas)
    return canvas.first().sheet.text() if canvas else ""


async def take(shot: Shot, folder: Path, book: MetricHistory) -> None:
    """Start the app with figures that were kept before, press the keys, keep the picture when it shows what it must."""
    async with await connect() as client:
        app = OmView(client, connect=connect, theme=shot.theme)
        app.book = book
        async with app.run_test(size=shot.size) as pilot:
            await seen(app, "node1", shot)
            for key in shot.keys:
                await pilot.press({"/": "slash", " ": "space", "!": "exclamation_mark"}.get(key, key))
                await pilot.pause(0.05 if len(key) == 1 and not key.isdigit() else 2.5)
            await seen(app, shot.shows, shot)
            await pilot.pause(2.5)
            frame = await during_move(app, client) if shot.moving else svg.frame_of(app)
    write(shot, folder, [frame])


def write(shot: Shot, folder: Path, frames: list[svg.Frame]) -> None:
    """Write a picture, unless it is too large for a README."""
    data = svg.picture(frames, shot.size[0], palette(shot.theme, "truecolor")["bg"], FRAME_S).encode()
    if len(data) > MOST_BYTES:
        raise SystemExit(f"{shot.name}.svg would have {len(data):,} bytes")
    (folder / f"{shot.name}.svg").write_bytes(data)
    print(f"{shot.name}.svg", flush=True)


async def record(folder: Path) -> None:
    """Record the app during the demo's story."""
    frames: list[svg.Frame] = []
    async with await connect() as client:
        app = OmView(client, connect=connect, theme=DEMO.theme)
        async with app.run_test(size=DEMO.size) as pilot:
            await seen(app, DEMO.shows, DEMO)
            await asyncio.sleep(BEFORE_S - max(len(one.values) * one.step_s for one in await client.history()))
            story = asyncio.create_task(demo_story.tell(client))
            for key, seconds in SCENES:
                await pilot.press(key)
                began = time.monotonic()
                for index in range(1, round(seconds / FRAME_S) + 1):
                    await asyncio.sleep(began + index * FRAME_S - time.monotonic())
                    frames.append(svg.frame_of(app))
            if not story.cancel():
                story.result()  # raises its error
    write(DEMO, folder, frames)


async def during_move(app: OmView, client: Client) -> svg.Frame:
    """Move the large job, and return the middle one of the pictures that show the move."""
    assert app.view is not None
    job = next(job for job in app.view.jobs if job.name == MOVED)
    move, pictures = asyncio.create_task(client.migrate(job.id, "node4")), []
    while not move.done():
        if f"» {MOVED}  node1 → node4" in text(app):
            pictures.append(svg.frame_of(app))
        await asyncio.sleep(0.2)
    if not pictures:
        raise SystemExit(f"The move was never on the screen: {move.result()}")
    return pictures[len(pictures) // 2]


async def seen(app: OmView, words: str, shot: Shot) -> None:
    """Wait until the words are on the screen."""
    end = time.monotonic() + SHOWN_S
    while words not in text(app):
        if time.monotonic() > end:
            raise SystemExit(f"{shot.name} does not show “{words}”:\n{text(app)}")
        await asyncio.sleep(0.1)


async def keep(book: MetricHistory) -> None:
    """Note the figures of the cluster, as an app does that is left open."""
    async with await connect() as client:
        async for view in client.snapshots():
            book.record(view, time.time())
            with contextlib.suppress(Exception):  # disks of a part of a machine are not its own
                book.look_at(view.number, await client.hardware(view.number), time.time())


async def take_web(folder: Path) -> None:
    """The same app in a browser; it is shown to ordinary users only, so root becomes one."""
    user = ("unshare", "--user", "--map-user=1000", "--map-group=1000") if os.geteuid() == 0 else ()
    words = (*user, sys.executable, "-u", "-P", "-m", "omview", "--web")
    server = await asyncio.create_subprocess_exec(*words, stdout=asyncio.subprocess.PIPE)
    assert server.stdout is not None
    try:
        address = (await server.stdout.readline()).decode().split()[1]
        async with chromium() as page:
            await page.open(address)
            await asyncio.sleep(WEB_S)
            (folder / "web.png").write_bytes(await page.picture())
    finally:
        server.terminate()
        await server.wait()
    print("web.png", flush=True)


def fill_queue() -> None:
    """Queue a list of which some tasks fail, and later a job that has to wait."""
    run = (sys.executable, "-P", "-m", "omview", "run", "-d", "--name")
    with tempfile.NamedTemporaryFile("w", prefix="sweep-", suffix=".txt") as file:
        steps = "for step in $(seq 8); do echo step $step of 8 on $(uname -n); sleep 0.{}; done; {}\n"
        errors = {3: "ValueError: matrix is singular", 9: "ValueError: matrix is singular", 11: "MemoryError"}
        ends = (f"echo {errors[seed % 14]} >&2; exit 1" if seed % 14 in errors else "true" for seed in range(90))
        file.writelines(steps.format(4 + seed % 4, end) for seed, end in enumerate(ends))
        file.flush()
        subprocess.run([*run, "sweep", "--each", file.name], check=True)
    time.sleep(25.0)  # until a third of the tasks have ended
    subprocess.run([*run, "report", "-q", "--priority", "-1", "--", "sleep", "60"], check=True)


async def inside(folder: Path, names: list[str], settle_s: float) -> None:
    """On a host: wait, then take the pictures with these names."""
    os.environ.update(COLORTERM="truecolor")
    if DEMO.name in names:
        await record(folder)
        return
    book = MetricHistory()
    keeping = asyncio.create_task(keep(book))
    await asyncio.sleep(settle_s)
    for shot in (FIRST, *SHOTS):
        if shot.name in names:
            if shot is JOBS:
                await asyncio.to_thread(fill_queue)
            await take(shot, folder, book)
    if "web" in names and find_chromium():
        await take_web(folder)
    keeping.cancel()


def start_work(made: Hosts) -> None:
    """Give every node a job that the balancers leave there, so that all are busy."""
    folder = demo_directory(made.status.name)
    for name, node, size_mib in WORK:
        (folder / f"{name}.py").write_text(WAVES)
        run = (OMVIEW, "run", "-d", "--name", name, "--max-moves", "0", "--", "nice", "python3", f"{name}.py")
        made.on(node, "env", "-C", str(folder), *run, str(size_mib))


def main(folder: Path, wanted: list[str]) -> None:
    """Make the labs and have the pictures taken there."""
    names = wanted or [*(shot.name for shot in (DEMO, FIRST, *SHOTS)), "web"]
    folder.mkdir(exist_ok=True)
    if os.geteuid() == 0:
        print("All jobs in these pictures will belong to root. For the manual, use an ordinary account.", flush=True)
    again = PYTHON, "-P", "-m", "tools.demo.screenshots", "--inside"

    def there(made: Hosts, *which: str, settle_s: float) -> None:
        subprocess.run(made.words("node1", *again, str(settle_s), str(folder), *which), check=True, cwd=ROOT)

    if DEMO.name in names:
        subprocess.run(["bash", ROOT / "tools/demo/run.sh", *again, "0", folder, DEMO.name], check=True, cwd=ROOT)
    if FIRST.name in names:
        with hosts("first", 1) as made:
            there(made, FIRST.name, settle_s=20.0)
    if JOBS.name in names:
        with hosts("queue", 3) as made:  # the busy lab has no free core for a task
            there(made, JOBS.name, settle_s=1.0)
    rest = [name for name in names if name not in (DEMO.name, FIRST.name, JOBS.name)]
    if rest:
        with hosts("pictures", 4, settings=("balance = true",)) as made:
            logins.main(made.status.name)
            start_jobs(made.status)
            start_work(made)
            there(made, *rest, settle_s=SETTLE_S)


if __name__ == "__main__":
    if sys.argv[1] == "--inside":
        asyncio.run(inside(Path(sys.argv[3]), sys.argv[4:], float(sys.argv[2])))
    else:
        main(Path(sys.argv[1]).resolve(), sys.argv[2:])
