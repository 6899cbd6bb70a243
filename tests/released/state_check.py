"""Start engines on a copy of a kept state (make-state.sh) and check that nothing of it is lost.

    state_check.py STATE.tar.xz [OMVIEW]      as root; OMVIEW: the program to try, else the first in PATH

Both nodes run in one network namespace made for it (`unshare --net`), with their old addresses on its loopback, so
that nothing leaves it.  The times in the copy are moved on to now, for an engine rightly drops what is old.  It knows
no module of omview, only its verbs, their documented JSON, and the names of two files whose times it moves.
Prints a line for each check; exit status 1 if one failed.  Needs Python 3.11 with msgspec, xz, iproute2.
"""

import contextlib
import json
import os
import re
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import msgspec

PASSPHRASES = "state fixture\n", "another one\n"
NODES = ("node1", "node2")
bad = 0


def check(what: str, good: bool, seen: object = "") -> None:
    """One line."""
    global bad
    bad += not good
    print(f"{'ok ' if good else 'BAD'}  {what}" + ("" if good else f": {str(seen)[:600]}"), flush=True)


class Node:
    """One engine with places of its own."""

    def __init__(self, work: Path, name: str, omview: str) -> None:
        self.name, self.omview, self.home = name, omview, work / name
        self.env = {
            "HOME": str(self.home),
            "PATH": f"{Path(omview).parent}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "XDG_STATE_HOME": str(self.home / "state"),
            "XDG_CONFIG_HOME": str(self.home / "config"),
            "XDG_DATA_HOME": str(self.home / "data"),
            "XDG_RUNTIME_DIR": str(self.home / "run"),
            "TERM": "xterm-256color",
            "LANG": "C.UTF-8",
        }
        for folder in ("state", "config/omview", "data", "run"):
            (self.home / folder).mkdir(parents=True, mode=0o700)

    def say(self, *words: str, text: str = "", timeout: float = 60) -> subprocess.CompletedProcess[str]:
        """A verb."""
        return subprocess.run(
            [self.omview, *words], env=self.env, input=text, capture_output=True, text=True, timeout=timeout, cwd="/"
        )

    def json(self, *words: str) -> Any:
        """What a verb prints with --json; None where it fails."""
        done = self.say(*words, "--json")
        with contextlib.suppress(ValueError):
            return json.loads(done.stdout)
        check(f"{self.name}: omview {' '.join(words)} --json", False, done.stderr)
        return None

    def place(self) -> Path:
        """Where this omview keeps the state: it is asked by having it start once on nothing."""
        done = self.say("serve", "--daemon")
        self.say("serve", "--stop")
        found = list((self.home / "state").rglob("node.key"))
        if not found:
            sys.exit(f"no state is made: {done.stderr}")
        return found[0].parent


def move_times(state: Path, by: int) -> None:
    """Make what is kept as old as it was on the day it was packed."""
    db = sqlite3.connect(state / "history.sqlite")
    for table in ("minute", "busiest", "event"):
        db.execute(f"update {table} set at = -at - ?", (by,))  # by way of negative ones: `at` is unique
        db.execute(f"update {table} set at = -at")
    db.commit()
    db.close()
    for path in state.glob("jobs/*/job.json"):
        meta = json.loads(path.read_text())
        for name in ("started", "ended", "cut"):
            meta[name] = meta[name] + by if meta.get(name) else meta.get(name, 0.0)
        path.write_text(json.dumps(meta))
    if (state / "queue.db").exists():  # lists are deleted 30 days after their end
        with contextlib.closing(sqlite3.connect(state / "queue.db")) as db, db:
            for key, packed in db.execute("select key, settings from entries").fetchall():
                settings = msgspec.msgpack.decode(packed)
                settings |= {name: settings[name] + by for name in ("submitted", "ended") if settings[name]}
                db.execute("update entries set settings = ? where key = ?", (msgspec.msgpack.encode(settings), key))


def rows(state: Path) -> dict[str, int]:
    """How much history there is."""
    with contextlib.closing(sqlite3.connect(f"file:{state / 'history.sqlite'}?mode=ro", uri=True)) as db:
        names = [name for (name,) in db.execute("select name from sqlite_master where type = 'table'")]
        return {name: db.execute(f"select count(*) from {name}").fetchone()[0] for name in names}


def check_jobs(node: Node, was: list[dict[str, Any]], settled: dict[str, set[str]]) -> None:
    """Each job is listed, as it was; what ran on a machine that went down may have ended."""
    now = {job["id"]: job for job in node.json("jobs", "--all") or []}
    for job in was:
        if job["home"] != node.name:
            continue
        kept = now.get(job["id"])
        same = kept is not None and all(kept[key] == job[key] for key in ("name", "command", "user", "home", "wishes"))
        check(f"{node.name}: job {job['name']} is listed as it was", same, kept)
        if kept is not None:
            good = kept["state"] in settled[job["state"]]
            check(f"{node.name}: job {job['name']}, {job['state']} then, is {kept['state']}", good)


def check_tasks(node: Node, was: list[dict[str, Any]]) -> None:
    """The list has its tasks, their results and their output."""
    then, kept = (
        [(task["number"], task["command"], task["state"], task["status"]) for task in tasks]
        for tasks in (was, node.json("tasks", "sweep") or [])
    )
    check(f"all {len(then)} tasks are listed", bool(then) and then == kept, (then, kept))
    text = node.say("logs", "sweep.2").stdout
    check("a task's output is kept", text == "two\n", text)


def main(archive: str, omview: str) -> int:
    """All of it, inside the network namespace."""
    for line in ("link set lo up", "address add 10.77.0.1/24 dev lo", "address add 10.77.0.2/24 dev lo"):
        subprocess.run(["ip", *line.split()], check=True)
    work = Path(tempfile.mkdtemp(prefix="omv"))
    nodes: list[Node] = []
    try:
        pack = work / "pack"
        pack.mkdir()
        subprocess.run(["tar", "--xz", "-xf", archive, "-C", str(pack)], check=True)
        by = (int(time.time()) - int((pack / "made").read_text())) // 60 * 60
        history = {}
        for name in NODES:
            node = Node(work, name, omview)
            state = node.place()
            shutil.rmtree(state)
            shutil.copytree(pack / name, state, symlinks=True)
            move_times(state, by)
            shutil.copy(pack / f"{name}.toml", node.home / "config/omview/config.toml")
            history[name] = state, rows(state), len((state / "audit.log").read_text().splitlines())
            nodes.append(node)
        for node in nodes:
            done = node.say("serve", "--daemon")
            check(f"{node.name}: an engine starts on the kept state", done.returncode == 0, done.stderr)
        first = nodes[0]

        was = json.loads((pack / "nodes.json").read_text())
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            seen = first.json("nodes") or []
            if len(seen) == len(was) and all(node["state"] == "up" for node in seen):
                break
        check("both nodes hear each other", [n["state"] for n in seen] == ["up", "up"], seen)
        for old, new in zip(was, seen, strict=False):
            for key in ("name", "number", "settings"):
                check(f"{old['name']}: {key} as it was", old[key] == new[key], (old[key], new[key]))

        keys, now = json.loads((pack / "keys.json").read_text()), first.json("key", "show") or {}
        for key in ("node", "cluster", "epoch", "members", "removals", "backup"):
            check(f"keys: {key} as it was", keys[key] == now.get(key), (keys[key], now.get(key)))
        holders = [{h["fingerprint"] for h in each.get("keyholders", ())} for each in (keys, now)]
        check("keys: keyholders as they were", holders[0] == holders[1], holders)
        # This node holds that key already, and says so once the passphrase has opened the file.
        said = [first.say("key", "import", str(pack / "cluster-key.backup"), text=word).stderr for word in PASSPHRASES]
        check("keys: the backup opens with its passphrase", "already" in said[0] and said[0] != said[1], said)

        gone = {"running", "ended", "lost", "doubt"}
        settled = {"ended": {"ended"}, "running": gone, "stopped": gone, "moving": gone, "doubt": gone, "lost": gone}
        for node in nodes:
            check_jobs(node, json.loads((pack / f"{node.name}-jobs.json").read_text()), settled)
        for job, words in (("printed", ("first line", "grün, 漢字", "to stderr")), ("failed", ("it went wrong",))):
            done = first.say("logs", job)
            text = done.stdout + done.stderr
            check(f"logs of {job} are kept", all(word in text for word in words), text)
        tail = first.say("logs", "long").stdout.splitlines()[-1:]
        check("the end of a long log is kept", tail == ["20000"], tail)

        if (pack / "checkpoints.json").exists():  # the first release had none
            lists = json.loads((pack / "checkpoints.json").read_text()), first.json("checkpoints") or []
            then, kept = ({(one["job"], one["number"], one["size_bytes"]) for one in each} for each in lists)
            check(f"all {len(then)} checkpoints are listed", bool(then) and then <= kept, (then, kept))
        if (pack / "tasks.json").exists():  # the first two releases had no lists
            check_tasks(first, json.loads((pack / "tasks.json").read_text()))

        rules = first.json("alerts") or []
        check("both alert rules are read from config.toml", len(rules) == 2, rules)
        past = first.json("alerts", "load>0.9 for 60s -> notify")
        told = past[0].get("past") if isinstance(past, list) and past else None
        check("history answers: when was the load above 0.9 in the last day?", bool(told), past)
        done = first.say("sim", "replay", str(pack / "recording.json"), "--json")
        check("the recording can be replayed", done.returncode == 0, done.stderr)
        for node in nodes:
            node.say("serve", "--stop")
            state, before, audit = history[node.name]
            after = rows(state)
            less = {name: (count, after.get(name)) for name, count in before.items() if after.get(name, 0) < count}
            check(f"{node.name}: no row of {sum(before.values())} in the history is lost", not less, less)
            lines = len((state / "audit.log").read_text().splitlines())
            check(f"{node.name}: the audit log goes on", lines >= audit, (audit, lines))
            log = (state / "engine.log").read_text(errors="replace")
            errors = [line for line in log.splitlines() if re.search(" ERROR |Traceback", line)]
            check(f"{node.name}: no error in its log", not errors, errors)
    finally:
        for node in nodes:
            with contextlib.suppress(OSError, subprocess.TimeoutExpired):
                node.say("serve", "--stop")
        shutil.rmtree(work, ignore_errors=True)
    print(f"{'all is there' if not bad else f'{bad} checks failed'}")
    return 1 if bad else 0


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    if os.environ.get("STATE_CHECK_INSIDE") != "1":
        program = sys.argv[2] if len(sys.argv) > 2 else shutil.which("omview") or sys.exit("there is no omview in PATH")
        words = [sys.executable, __file__, os.path.abspath(sys.argv[1]), os.path.abspath(program)]
        os.environ["STATE_CHECK_INSIDE"] = "1"
        os.execvp("unshare", ["unshare", "--net", *words])
    sys.exit(main(sys.argv[1], sys.argv[2]))
