"""The job of a chaos run: everything it does is counted, so that whatever is lost or done twice shows.

usage: job.py SHARED MIB CHILDREN none|flock|lockf LOCKED

It numbers its lines on stdout and appends each number with its host to the file SHARED, echoes each line of its input
on stderr, counts a real-time signal (those queue, so none melts into another), and keeps MIB of random memory whose
checksum it tells at the end.  The line "end STATUS N" ends it
as soon as N signals came.  It may hold a lock on the file LOCKED, and tells at the end whether it still does.
"""

import fcntl
import os
import select
import signal
import sys
import time
import zlib

COUNTED = signal.SIGRTMIN + 5
WAIT_S = 20.0
STRIDE = 4096 * 37 + 1


def take_lock(kind: str, path: str) -> None:
    getattr(fcntl, kind)(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), fcntl.LOCK_EX | fcntl.LOCK_NB)


def state_of_lock(kind: str, path: str) -> bytes:
    """Have a child try to take the lock."""
    if kind == "none":
        return b"none"
    if (child := os.fork()) == 0:
        try:
            take_lock(kind, path)
        except BlockingIOError:
            os._exit(0)
        os._exit(1)
    return b"lost" if os.waitpid(child, 0)[1] else b"held"


def main() -> None:
    shared, ballast, children = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
    lock = sys.argv[4:6]
    if lock[0] != "none":
        take_lock(*lock)
    signal.pthread_sigmask(signal.SIG_BLOCK, {COUNTED})
    with open("/proc/self/comm", "w", encoding="ascii") as comm:
        comm.write("chaos-job")
    idlers = []
    for _ in range(children):
        if (child := os.fork()) == 0:
            while True:
                time.sleep(0.05)
        idlers.append(child)
    memory = bytearray(os.urandom(ballast << 20))
    checksum = zlib.crc32(memory)
    poll = select.poll()
    poll.register(0, select.POLLIN)
    number = signals = 0
    typed = b""
    inputs = 0
    status = wanted = -1
    patience = 0.0
    while status < 0 or (signals < wanted and time.monotonic() < patience):
        file = os.open(shared, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        os.write(file, b"%d %s\n" % (number, os.uname().nodename.encode()))
        os.close(file)
        os.write(1, b"%d\n" % number)
        memory[number * STRIDE % len(memory)] ^= 1  # where it is copied ahead: have some of it changed
        number += 1
        time.sleep(0.004)
        while COUNTED in signal.sigpending():
            signal.sigwait({COUNTED})
            signals += 1
        if not poll.poll(0):
            continue
        typed += os.read(0, 4096)
        *lines, typed = typed.split(b"\n")
        for line in lines:
            if line.startswith(b"end "):
                status, wanted = map(int, line[4:].split())
                patience = time.monotonic() + WAIT_S
            else:
                os.write(2, b"in %d: %s\n" % (inputs, line))
                inputs += 1
    for turn in range(number):
        memory[turn * STRIDE % len(memory)] ^= 1
    whole = b"whole" if zlib.crc32(memory) == checksum else b"torn"
    held = state_of_lock(*lock)
    os.write(2, b"end n=%d signals=%d inputs=%d memory=%s lock=%s\n" % (number, signals, inputs, whole, held))
    for child in idlers:  # a job lasts as long as what it leaves behind
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
    sys.exit(status)


main()
