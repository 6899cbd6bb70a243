"""Workers update one file under a lock that holds its owner's PID. A lock whose owner is dead is broken, as is usual."""

import contextlib
import multiprocessing
import os
import time


@contextlib.contextmanager
def locked():
    while True:
        try:
            os.symlink(str(os.getpid()), "total.lock")
            break
        except FileExistsError:
            try:
                os.kill(int(os.readlink("total.lock")), 0)
                time.sleep(0.05)
            except FileNotFoundError:
                pass
            except ProcessLookupError:
                release()
    yield
    release()


def release():
    with contextlib.suppress(FileNotFoundError):
        os.unlink("total.lock")


def task(_):
    while not os.path.exists("go"):
        sum(range(500_000))
    with locked():
        total = int(open("total").read())
        time.sleep(1.5)
        with open(f"total.{os.getpid()}", "w") as file:
            print(total + 1, file=file)
        os.replace(file.name, "total")


with open("total", "w") as file:
    print(0, file=file)
with multiprocessing.Pool(3) as pool:
    work = pool.map_async(task, range(3), 1)
    print("ready", multiprocessing.active_children()[0].pid, flush=True)
    work.get()
total = int(open("total").read())
print("GOOD" if total == 3 else f"BAD: the total is {total}, not 3")
