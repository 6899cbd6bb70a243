"""A driver ends a program that has used no CPU time for three seconds, because it takes it to be stuck."""

import os
import subprocess
import sys
import time


def ticks(pid):
    fields = open(f"/proc/{pid}/stat").read().rpartition(")")[2].split()
    return int(fields[11]) + int(fields[12])


work = "import os\nwhile not os.path.exists('over'): sum(range(500_000))"
programs = [subprocess.Popen([sys.executable, "-c", work]) for _ in range(3)]
print("ready", programs[0].pid, flush=True)
while not os.path.exists("go"):
    time.sleep(0.2)
before = [ticks(one.pid) for one in programs]
time.sleep(3)
for one, old in zip(programs, before):
    if ticks(one.pid) == old:
        one.kill()
open("over", "w").close()
killed = sum(one.wait() != 0 for one in programs)
print(f"BAD: {killed} of 3 busy programs were killed as stuck" if killed else "GOOD")
