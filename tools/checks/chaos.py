"""Seeded chaos: real jobs move between real hosts while engines, shims, criu, links, memory and disks fail.

usage: python -m tools.checks.chaos [--runs N] [--first SEED] [--labs N] [--seeds A,B,...] [-v]

Each run must lose nothing, do nothing twice and print the same bytes as without any fault (`tests/chaos`).  The report
tells what was hit how often, and which seeds failed: `--seeds` replays them.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import pickle
import sys
import time
from collections import Counter, deque

from omcore.errors import LabError
from tests.chaos.heirs import run_seed
from tests.chaos.hosts import ChaosLab, end_on_sigterm
from tests.chaos.plan import (
    AHEAD,
    AHEAD_FROM,
    HEIRS_FROM,
    KILLING,
    LOCKS_FROM,
    PARTING,
    PARTS_FROM,
    POINTS,
    SHARERS_FROM,
    STALLS_FROM,
    STREAMED_FROM,
    TAKEOVER,
    WORKERS_FROM,
    draw,
)
from tests.chaos.run import NOT_JUDGED, Result

LINE_BYTES = 1 << 24


async def work() -> None:
    """One lab: take seeds from stdin, a line each; a lab that a run left in trouble is not used again."""
    loop = asyncio.get_running_loop()
    end_on_sigterm()
    more = True
    while more:
        async with ChaosLab() as lab:
            while more:
                line = await loop.run_in_executor(None, sys.stdin.readline)
                more = bool(line.strip())
                if more:
                    result = await run_seed(lab, draw(int(line.strip("\n+"))), line.startswith("+"))
                    tell(result)
                    if result.problems:
                        break


def tell(what: Result | LabError) -> None:
    """To the process that gave us the seed."""
    print(base64.b64encode(pickle.dumps(what)).decode(), flush=True)


async def supply(seeds: deque[tuple[int, bool]], results: list[Result], verbose: bool) -> None:
    """Have processes work through seeds, one after the other: as a rule the first does them all."""
    while seeds:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-P", "-m", "tools.checks.chaos", "--worker",
            stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, limit=LINE_BYTES,
        )  # fmt: skip
        assert process.stdin is not None
        assert process.stdout is not None
        while seeds:
            seed, other = seeds.popleft()
            process.stdin.write(b"%s%d\n" % (b"+" if other else b"", seed))
            line = await process.stdout.readline()
            # Our own child wrote it.
            result = pickle.loads(base64.b64decode(line)) if line else None  # noqa: S301
            if isinstance(result, LabError):
                raise result
            result = result or Result(draw(seed), NOT_JUDGED, problems=["the run itself died"])
            results.append(result)
            if result.outcome.startswith("doubt") and not other:
                seeds.append((seed, True))  # answered once with each choice
            short = f"{result.plan.seed}: {result.outcome} {result.seconds:.1f} s"
            print(result if verbose or result.problems else short, flush=True)
            if not line:
                break
        process.stdin.close()
        await process.wait()


async def chaos(seeds: list[int], labs: int, verbose: bool = False) -> list[Result]:
    """Run these seeds in so many labs at once."""
    waiting, results = deque((seed, False) for seed in seeds), list[Result]()
    await asyncio.gather(*(supply(waiting, results, verbose) for _ in range(min(labs, len(seeds)))))
    return results


def report(results: list[Result], seconds: float) -> int:
    """Print what happened; 0 if nothing bad did."""
    hits: Counter[str] = Counter()
    actions: Counter[str] = Counter()
    for result in results:
        hits += result.hits
        actions.update(one.split()[0] for one in result.fired)
    failed = sorted(result.plan.seed for result in results if result.problems)
    words = [problem for result in results for problem in result.problems]
    print(f"\n{len(results)} runs in {seconds:.0f} s, {sum(len(one.fired) for one in results)} faults")
    print("outcomes:", ", ".join(f"{n} {what}" for what, n in Counter(one.outcome for one in results).most_common()))
    kinds = Counter(word for one in results for word in one.plan.kinds)
    print("jobs:", ", ".join(f"{n} {what}" for what, n in kinds.most_common()))
    print("faults:", ", ".join(f"{n} {what}" for what, n in actions.most_common()))
    print("steps hit:")
    for point in (*POINTS, *TAKEOVER, *PARTING, *KILLING, *AHEAD):
        struck = sum(f" at {point} " in one for result in results for one in result.fired)
        print(f"  {point:<32} reached {hits[point]:>6}   struck {struck:>4}")
    doubled = sum("two copies ran" in word or word.startswith("deed") for word in words)
    lost = sum("lost, but" in word or "killed, but" in word for word in words)
    doubts = sum(one.outcome.startswith("doubt") for one in results)
    unjudged = sum(one.outcome == NOT_JUDGED for one in results)
    print(f"lost {lost}, doubled {doubled}, in doubt {doubts}, {NOT_JUDGED} {unjudged}")
    if failed:
        print(f"FAILED seeds: {','.join(map(str, failed))}")
    return 1 if failed else 0


async def main() -> int:
    """What the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--runs", type=int, default=500)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--labs", type=int, default=3, help="how many at once: they mostly wait")
    parser.add_argument("--seeds", default="", help="only these, with commas between them")
    parser.add_argument("-v", "--verbose", action="store_true")
    parser.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    asked = parser.parse_args()
    if asked.worker:
        try:
            await work()
        except LabError as error:
            tell(error)
        return 0
    seeds = [int(seed) for seed in asked.seeds.split(",") if seed] or list(range(asked.first, asked.first + asked.runs))
    if not asked.seeds and asked.first < PARTS_FROM:
        for start in (PARTS_FROM, AHEAD_FROM, WORKERS_FROM, SHARERS_FROM, LOCKS_FROM, STREAMED_FROM):
            seeds += range(start + asked.first, start + asked.first + asked.runs // 5)
        seeds += range(STALLS_FROM + asked.first, STALLS_FROM + asked.first + asked.runs // 20)
        if asked.first < HEIRS_FROM:
            seeds += range(HEIRS_FROM + asked.first // 10 * 10 + 9, PARTS_FROM, 10)[: asked.runs // 20]
    started = time.monotonic()
    return report(await chaos(seeds, asked.labs, asked.verbose), time.monotonic() - started)


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
