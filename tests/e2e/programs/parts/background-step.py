"""Each task leaves the packing of its result to a program in the background. The driver waits for the packed files."""

import glob
import subprocess
import sys
import time

TASK = """
import os, subprocess, sys
while not os.path.exists("go"): sum(range(500_000))
subprocess.Popen(f"(seq 1000; sleep 4; seq 1000) | gzip >{sys.argv[1]}.part; mv {sys.argv[1]}.part {sys.argv[1]}.gz", shell=True)
"""
tasks = [subprocess.Popen([sys.executable, "-c", TASK, f"result{n}"]) for n in range(3)]
print("ready", tasks[0].pid, flush=True)
for task in tasks:
    task.wait()
for _ in range(50):
    if (packed := len(glob.glob("result?.gz"))) == 3:
        break
    time.sleep(0.2)
print("GOOD" if packed == 3 else f"BAD: {packed} of 3 results were packed")
