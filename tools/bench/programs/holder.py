"""Holds memory and does nothing: `holder.py MIB [--lock FILE] [--forks N] [--swapped]`.

It checks all of that memory at each SIGUSR1.  After a move it says for how long it was frozen, and how
much CPU time the whole machine has used meanwhile.
"""

import argparse
import fcntl
import mmap
import os
import signal
import time
import zlib

_MADV_PAGEOUT = 21


def busy_s() -> float:
    """Return the CPU seconds that this machine has used."""
    with open("/proc/stat") as file:
        user, nice, system, _, _, hard, soft = map(int, file.readline().split()[1:8])
    return (user + nice + system + hard + soft) / os.sysconf("SC_CLK_TCK")


def main() -> None:
    """Run until it is killed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mib", type=int)
    parser.add_argument("--lock")
    parser.add_argument("--forks", type=int, default=0)
    parser.add_argument("--swapped", action="store_true")
    asked = parser.parse_args()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    block = os.urandom((1 << 20) - 8)
    memory = mmap.mmap(-1, asked.mib << 20, mmap.MAP_PRIVATE)
    for number in range(asked.mib):
        memory.write(b"%8d" % number + block)
    first = zlib.crc32(memory)
    if asked.lock:
        fcntl.flock(os.open(asked.lock, os.O_WRONLY | os.O_CREAT), fcntl.LOCK_EX)
    if asked.swapped:
        memory.madvise(_MADV_PAGEOUT, 0, len(memory) // 4)
    for _ in range(asked.forks):
        if not os.fork():
            _grown_heap = [bytes(1000) for _ in range(2000)]
            signal.pause()
    node, then, busy = os.uname().nodename, time.time(), busy_s()
    print("READY", os.getpid(), flush=True)
    while True:
        if signal.sigtimedwait([signal.SIGUSR1], 0.02):
            print("exact" if zlib.crc32(memory) == first else "DAMAGED", os.uname().nodename, flush=True)
        sample = time.time(), busy_s()
        if node != (node := os.uname().nodename):
            print(f"GAP {time.time() - then:.3f} {busy_s() - busy:.3f}", flush=True)
        then, busy = sample


if __name__ == "__main__":
    main()
