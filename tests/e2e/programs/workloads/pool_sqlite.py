import contextlib
import sqlite3
from multiprocessing import Pool

from common import *


def task(n):
    value = crunch(n, 3_000_000)
    with contextlib.closing(sqlite3.connect("results.db", timeout=60)) as db, db:
        db.execute("insert into results values (?, ?)", (n, value))


if __name__ == "__main__":
    with contextlib.closing(sqlite3.connect("results.db")) as db:
        db.executescript("pragma journal_mode=wal; drop table if exists results; create table results(n, value)")
    with Pool(6) as pool:
        pool.map(task, range(100))
    rows = sqlite3.connect("results.db").execute("select * from results order by n").fetchall()
    judge(rows == [(n, expected(n, 3_000_000)) for n in range(100)])
