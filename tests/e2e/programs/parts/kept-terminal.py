"""A child keeps its terminal at a higher descriptor and redirects 0, 1 and 2, as pytest's capture does.

It must be started from a terminal.  Here GOOD means that the child has left; the fault is a move that fails.
"""

import subprocess
import sys

CHILD = """
import os, sys
kept, null, host = os.dup(2), os.open("/dev/null", os.O_RDWR), os.uname().nodename
for fd in (0, 1, 2): os.dup2(null, fd)
while not os.path.exists("go"): sum(range(500_000))
sys.exit(os.uname().nodename == host)
"""
children = [subprocess.Popen([sys.executable, "-c", CHILD]) for _ in range(3)]
print("ready", children[0].pid, flush=True)
print("GOOD" if 0 in [one.wait() for one in children] else "BAD: no child has left")
