"""`python -m tests.chaos.night SEED... [--labs N] [-v]`: plays nights side by side, each lab in its own process."""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import sys
import time
import traceback

from omcore.errors import OmError
from tests.chaos.hosts import end_on_sigterm
from tests.chaos.night.play import Night, new_lab
from tests.generated.as_user import ANY_USER, run_as


async def play(seeds: list[int], verbose: bool) -> int:
    """Return 1 if a night has failed.  The next one then gets a new lab."""
    end_on_sigterm()
    status = 0
    while seeds:
        async with new_lab() as lab:
            while seeds:
                night, began = Night(lab, seed := seeds.pop(0), verbose), time.monotonic()
                try:
                    await night.play()
                except* AssertionError, OmError, OSError, RuntimeError:
                    night.site.fault("not judged", traceback.format_exc())
                report(night, seed, time.monotonic() - began, verbose)
                if night.site.faults:
                    status = 1
                    break
    return status


def report(night: Night, seed: int, took_s: float, verbose: bool) -> None:
    site = night.site
    words = f"{'separate' if site.separate else 'shared'} disks, {site.tasks} tasks, {site.runs} runs, {took_s:.0f} s"
    words += f", {night.cpu_s:.0f} s of CPU"
    words += "".join(f"; nothing reached {point}" for point in night.events.missed)
    lines = [f"{'FAILED ' * bool(site.faults)}night {seed}: {words}"]
    if site.faults:
        lines += site.faults if verbose else site.story
        for host in site.lab.hosts.values():
            logged = [line for line in night.logged(host).splitlines() if " INFO " not in line]
            lines += [f"{host.name}: {line}" for line in logged[-10:]]
    print("\n    ".join(lines), flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=int, nargs="*", default=list(range(30)))
    parser.add_argument("--labs", type=int, default=1, help="how many nights run side by side")
    parser.add_argument("-v", "--verbose", action="store_true", help="print each event at once")
    given = parser.parse_args()
    again = [sys.executable, "-m", __package__, *["-v"] * given.verbose]
    if os.getuid() == 0:
        return run_as(ANY_USER, [*again, f"--labs={given.labs}", *map(str, given.seeds)])
    if given.labs == 1:
        return asyncio.run(play(given.seeds, given.verbose))
    shares = filter(None, (given.seeds[at :: given.labs] for at in range(given.labs)))
    labs = [subprocess.Popen([*again, *map(str, share)]) for share in shares]
    try:
        return int(any([lab.wait() for lab in labs]))
    finally:
        for lab in labs:
            lab.terminate()
            lab.wait()


if __name__ == "__main__":
    sys.exit(main())
