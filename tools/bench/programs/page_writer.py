"""A job that computes, changes random pages at a steady rate, and tells how far it gets.

usage: page_writer.py MIB MIB_A_SECOND

It prints "WORK time steps computed_s" twenty times a second, and its freezes as `ticker.py` does.  `computed_s` is
its CPU time without the writes to memory.  With a rate of 0 it sleeps.
"""

from __future__ import annotations

import os
import random
import sys
import time

MIB = 1 << 20
PAGE = 4096


def main(megabytes: int, rate: int) -> None:
    """Work for ever."""
    memory = bytearray(megabytes * MIB)
    for start in range(0, len(memory), MIB):
        memory[start : start + MIB] = os.urandom(MIB)
    host, last, told, steps, due = os.uname().nodename, time.time(), 0.0, 0, 0.0
    computed_s = 0.0
    gaps = [0.0, 0.0]  # the freeze may fall between reading the clock and the name
    print("READY", flush=True)
    while True:
        here, now = os.uname().nodename, time.time()
        gaps, last, steps = [gaps[1], now - last], now, steps + 1
        if here != host:
            print(f"GAP {max(gaps):.6f} {here}", flush=True)
            host = here
        if not rate:
            time.sleep(0.001)
            continue
        computed_s -= time.thread_time()
        sum(range(5000))
        computed_s += time.thread_time()
        pages, due = divmod(due + min(gaps[1], 0.1) * rate * MIB, PAGE)
        for _ in range(int(pages)):
            memory[random.randrange(len(memory))] ^= 1
        if now - told >= 0.05:
            print(f"WORK {now:.4f} {steps} {computed_s:.6f}", flush=True)
            told = now


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
