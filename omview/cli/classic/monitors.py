"""`mosmon` and `mtop`: open the app with the screen and layout that their options select."""

from __future__ import annotations

import itertools
import re
import time

from omview.cli.classic.arguments import Misuse, note, number, omview, options
from omview.cli.open_app import open_app
from omview.saved_layouts import State, View

LAYOUTS = {"-w": "rows", "-v": "bars", "-V": "map", "-a": "auto"}
BARS = {"-l": "l", "-L": "L", "-s": "s", "-m": "M", "-r": "r", "-u": "u"}
SLOW_S = 5
"""The app's refresh interval in slow mode. The normal interval is one second."""


def mosmon(words: list[str]) -> int:
    """Open the screen of the cluster, with vertical bars unless another layout is asked for."""
    first = [number(word[1:], "+ID") for word in words if word.startswith("+")]
    given = options([word for word in words if not word.startswith("+")], "wvValLsmrudtF:")
    if "-F" in given:
        note("-F has no meaning any more: the figures do not depend on the kernel's version")
    state: State = {"layout": "bars", "without lost": "-d" not in given, "totals": "-t" in given}
    state.update(("layout", LAYOUTS[option]) for option in given if option in LAYOUTS)
    state.update(("bars", BARS[option]) for option in given if option in BARS)
    return open_app(mosmon=True, first=first[-1] if first else 0, begin=View("cluster", state))


def mtop(words: list[str]) -> int:
    """Open the screen of processes, or with -b print them."""
    given = options(words, "u:U:p:d:n:bic")  # -c: whole command lines are shown anyway
    user = given.get("-u") or given.get("-U")
    if user and not re.fullmatch(r"[\w.@$-]+", user):
        raise Misuse(f"{user[:40]!a} is no name of a user")
    terms = [*([f"user={user}"] if user else []), *(["cpu>0"] if "-i" in given else [])]
    pids = [f"pid={number(pid, '-p')}" for pid in given["-p"].split(",")] if "-p" in given else []
    query = " or ".join(" ".join((*terms, pid)) for pid in pids) or " ".join(terms)
    pause_s = number(given.get("-d", "1"), "-d")
    if "-b" not in given and "-n" not in given:
        return open_app(slow=pause_s >= SLOW_S, begin=View("processes", {"filter": query}))
    for turn in range(number(given["-n"], "-n", 1)) if "-n" in given else itertools.count():
        time.sleep(pause_s if turn else 0)
        if code := omview("ps", query):
            return code
    return 0
