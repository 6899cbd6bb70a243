"""A job that measures its own freezes: it looks at the clock all the time and says when it was not let.

It holds 8 MiB of data beside Python's own (or what the first argument says), touches pages of it at random all the
time, and prints a line each time it wakes on another host: "GAP seconds host". The wall clock is used on purpose: the
monotonic one stands still for a job that is frozen. The second argument is its pause between two looks, a millisecond:
where twenty of them run that would be most of two cores.
"""

from __future__ import annotations

import os
import random
import sys
import time

MIB = 1 << 20
PAGE = 4096
TOUCHES = 16  # pages each time


def main(megabytes: int, pause_s: float) -> None:
    """Watch the clock for ever."""
    ballast = bytearray(megabytes * MIB)
    for start in range(0, len(ballast), MIB):
        ballast[start : start + MIB] = os.urandom(MIB)  # nothing that could be merged, skipped or packed
    dice = random.Random(megabytes)
    host, last = os.uname().nodename, time.time()
    print(f"READY {os.getpid()} {len(ballast)}", flush=True)
    while True:
        time.sleep(pause_s)
        now, here = time.time(), os.uname().nodename
        if here != host:
            print(f"GAP {now - last:.6f} {here}", flush=True)
            host, now = here, time.time()
        last = now
        for _ in range(TOUCHES):
            ballast[dice.randrange(len(ballast) // PAGE) * PAGE] ^= 1


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 8, float(sys.argv[2]) if len(sys.argv) > 2 else 0.001)
