"""Ways in which long programs keep their results.  The arguments are a habit's name, and a name for its files."""

import json
import logging.handlers
import os
import random
import sqlite3
import struct
import sys
import time
from pathlib import Path

STEPS, FIRST_WAIT = 40, 5
name, chance = sys.argv[-1], random.Random(sys.argv[-1])


def steps():
    """Like `steps` in habits.sh."""
    signs = Path(os.environ["SIGNS"])
    for step in range(STEPS):
        awaited = {FIRST_WAIT: "go", STEPS - 1: "hurry"}.get(step)
        while awaited and not (signs / awaited).exists():
            time.sleep(0.5)
        if step > FIRST_WAIT and not (signs / "hurry").exists():
            time.sleep(0.3)
        yield step


def append(path, text):
    with open(path, "a") as file:
        print(text, file=file)


def appended_table():
    for step in steps():
        append(f"{name}.csv", f"{step},{chance.random()}")


def tables_with_made_up_names():
    for step in steps():
        for chain in range(4):
            append("-".join((name, str(chain * 7))), step)


def add_record(file, step):
    file.seek(0, os.SEEK_END)
    file.write(chance.randbytes(3000))
    file.seek(0)
    file.write(struct.pack("q", step + 1))


def records_in_an_open_file():
    """As HDF5 does."""
    with open(f"{name}.bin", "w+b", buffering=0) as file:
        for step in steps():
            add_record(file, step)


def records_in_a_reopened_file():
    """As NetCDF does: the file grows, and its header changes."""
    Path(f"{name}.bin").write_bytes(bytes(8))
    for _ in steps():
        with open(f"{name}.bin", "r+b") as file:
            add_record(file, *struct.unpack("q", file.read(8)))


def rotated_log():
    logging.basicConfig(
        level="INFO", format="%(message)s", handlers=[logging.handlers.RotatingFileHandler(name, "a", 100, 3)]
    )
    for step in steps():
        logging.info("%d %r", step, chance.random())


def database():
    connection = sqlite3.connect(f"{name}.db")
    connection.execute("create table drawn (step integer primary key, value real)")
    for step in steps():
        with connection:
            connection.execute("insert into drawn values (?, ?)", (step, chance.random()))
    print(connection.execute("select count(*), sum(value) from drawn").fetchone())


def last_two_weights():
    os.mkdir(f"{name}.events")
    with open(f"{name}.events/all", "ab", buffering=0) as events:
        for step in steps():
            events.write(b"%d\n" % step)
            Path(f"{name}.{step}").write_bytes(chance.randbytes(8000))
            os.symlink(f"{name}.{step}", f"{name}.link")
            os.replace(f"{name}.link", f"{name}.latest")
            if step >= 2:
                os.remove(f"{name}.{step - 2}")


def own_restart_file():
    state = Path(f"{name}.state")
    state.write_text("[]")
    with open(f"{name}.energy", "a", buffering=1) as energy:
        for step in steps():
            print(step, file=energy)
            Path(f"{name}.next").write_text(json.dumps([*json.loads(state.read_text()), step]))
            state.rename(f"{name}.before")
            os.rename(f"{name}.next", state)


def one_of_a_sweep():
    os.makedirs("frames", exist_ok=True)
    for step in steps():
        append(f"{name}.log", chance.random())
        with open(f"frames/{name}.{step}", "x") as frame:
            frame.write(str(step))
        if step:
            os.remove(f"frames/{name}.{step - 1}")


globals()[sys.argv[1]]()
