"""Tasks that find bad data tell the main process by a signal, so that it stops the run. They have its PID from before the fork."""

import contextlib
import multiprocessing
import os
import signal

MAIN = os.getpid()


def check(_):
    while not os.path.exists("go"):
        sum(range(500_000))
    with contextlib.suppress(ProcessLookupError):  # the run may be over already
        os.kill(MAIN, signal.SIGRTMIN)


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
with multiprocessing.Pool(3) as pool:
    work = pool.map_async(check, range(3), 1)
    print("ready", multiprocessing.active_children()[0].pid, flush=True)
    work.get()
heard = sum(bool(signal.sigtimedwait([signal.SIGRTMIN], 2)) for _ in range(3))
print("GOOD" if heard == 3 else f"BAD: the main process heard of {heard} of 3 failures")
