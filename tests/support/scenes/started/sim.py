"""As sim.pl, with a second thread.  Other programs import `pause`."""

import os
import sys
import threading
import time


def pause(pid=None):
    """Tell the PID, and wait until the second half may begin."""
    with open("pid.new", "w") as file:
        file.write(str(pid or os.getpid()))
    os.rename("pid.new", "pid")
    while not os.path.exists("go"):
        time.sleep(0.05)


if __name__ == "__main__":
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    total = sum(range(101))
    print("sim began", flush=True)
    pause()
    print("sim ended with", total + sum(range(101, 201)), flush=True)
    print("no errors", file=sys.stderr)
    sys.exit(3)
