"""Three runs, each with a small pool of its own, add to one total under a lock in /tmp."""

import subprocess
import sys
import tempfile

RUN = """
import fcntl, multiprocessing, os, sys, time
with multiprocessing.Pool(1) as pool:
    value = pool.apply(abs, [-1])
    while not os.path.exists("go"): sum(range(500_000))
with open(sys.argv[1], "w") as lock:
    fcntl.flock(lock, fcntl.LOCK_EX)
    total = int(open("total").read())
    time.sleep(1.5)
    with open(f"total.{os.getpid()}", "w") as file: print(total + value, file=file)
    os.replace(file.name, "total")
"""
with open("total", "w") as file:
    print(0, file=file)
with tempfile.TemporaryDirectory() as folder:
    open(lock := f"{folder}/lock", "w").close()
    runs = [subprocess.Popen([sys.executable, "-c", RUN, lock]) for _ in range(3)]
    print("ready", runs[0].pid, flush=True)
    for run in runs:
        run.wait()
total = int(open("total").read())
print("GOOD" if total == 3 else f"BAD: the total is {total}, not 3")
