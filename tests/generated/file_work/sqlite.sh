# Three processes count in one database, with a journal and in WAL mode.  No commit may be lost.
exec /usr/bin/python3 - <<'END'
import multiprocessing, sqlite3, time
from contextlib import closing

def count(name):
    with closing(sqlite3.connect(name, timeout=300, isolation_level=None)) as base:
        for _ in range(30):
            base.execute("begin immediate")
            (rows,) = base.execute("select count(*) from numbers").fetchone()
            base.execute("insert into numbers values (?, ?)", (rows, str(rows) * 300))
            base.execute("commit")
            time.sleep(0.02)

for mode in "delete", "wal":
    name = f"{mode}.db"
    with closing(sqlite3.connect(name)) as base:
        print(base.execute(f"pragma journal_mode = {mode}").fetchone())
        base.execute("create table numbers (number integer primary key, text)")
    writers = [multiprocessing.get_context("fork").Process(target=count, args=[name]) for _ in range(3)]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join()
        assert writer.exitcode == 0
    with closing(sqlite3.connect(name)) as base:
        print(base.execute("select count(*), sum(number) from numbers").fetchone())
        print(*base.iterdump(), sep="\n")
        print(base.execute("pragma integrity_check").fetchone())
END
