"""The table of what a process can hold is whole, and preflight answers as its rows say."""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from omcore.preflight import process_state
from omcore.preflight.descriptors import object_kind
from omcore.preflight.job_facts import Findings, Task
from omcore.preflight.obstacles import STAYS, first_obstacle
from omcore.preflight.preflight import judge
from omcore.preflight.table import ROWS, UNKNOWN, Fate, row_of
from omcore.preflight.table.proofs import WORDS_ONLY
from omcore.types import Movable

ROOT = Path(__file__).parents[2]


def holding(*keys, owner="a 7"):
    found = Findings(7, alive=True, tasks=[Task(7, "a", 1, 7, (0,), 0)])
    for key in keys:
        found.hold(key, owner, "thing")
    return judge(found)


def test_no_key_has_two_rows():
    assert [key for key, count in Counter(key for row in ROWS for key in row.keys).items() if count > 1] == []


@pytest.mark.slow
def test_each_row_names_a_test_that_exists():
    cited = {row.test for row in ROWS if row.fate not in (Fate.UNKNOWN, Fate.UNSEEN)}
    files = sorted({test.partition("::")[0] for test in cited})
    words = [sys.executable, "-m", "pytest", "--collect-only", "-p", "no:cacheprovider", *files]
    collected = subprocess.run([*words, "--verbosity=-1"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    there = {name for line in collected.splitlines() for name in (line, line.partition("[")[0])}
    assert cited - there == set()
    assert [row.about for row in ROWS if row.fate is Fate.CARRIED and row.test == WORDS_ONLY] == []


def test_each_row_gives_the_answer_of_its_fate():
    for row, key in ((one, key) for one in ROWS for key in one.keys if key != "status NoNewPrivs"):
        movable, checks = holding(key)
        by_hand, unasked = first_obstacle(checks), first_obstacle(checks, unasked=True)
        assert (by_hand is None) == (row.fate in (Fate.CARRIED, Fate.CHANGED, Fate.LOST)), key
        assert (unasked is None) == (movable not in STAYS) == (row.fate in (Fate.CARRIED, Fate.CHANGED)), key
        assert (first_obstacle(checks, allow_unknown=True) is None) == (row.fate is not Fate.REFUSED), key
        if unasked is not None:
            assert (unasked.code, "a 7" in unasked.text, bool(unasked.hint)) == (row.code, True, True), key


@pytest.mark.parametrize("key", ["vm zq", "fd novelty", "socket inet/stream/253", "map [{new}]", "policy 9", "ns lsm"])
def test_what_has_no_row_is_refused_by_name_unless_a_person_allows_it(key):
    movable, checks = holding("process", key)
    assert (movable, [check.code for check in checks]) == (Movable.FIX, [UNKNOWN])
    assert key.partition(" ")[2] in checks[0].text
    assert "--allow-unknown" in checks[0].hint
    assert first_obstacle(checks, allow_unknown=True) is None
    assert first_obstacle(checks, allow_unknown=True, unasked=True) == checks[0]
    assert first_obstacle(holding(key, "traced")[1], allow_unknown=True).code == "traced"


def test_the_flags_of_ordinary_programs_on_other_kernels_keep_no_job():
    debian_12, aarch64, newer_glibc = "rd wr ex sh mr mw me ms gd ac nr sd hg nh dd dw", "bt", "dp wf gu"
    words = f"{debian_12} {aarch64} {newer_glibc}".split()
    assert holding(*(f"vm {word}" for word in words), "map [vvar_vclock]", "map [sigpage]")[0] is Movable.YES


def test_a_new_line_of_a_status_counts_if_it_is_a_setting_that_the_job_has_changed():
    usual = {"Name": "shim", "VmNew": "4 kB", "new_count": "3", "New_mode": "off", "Other_mode": "on"}
    status = usual | {"Name": "job", "VmNew": "8 kB", "new_count": "9", "New_mode": "strict"}
    (key,) = process_state.settings(status, usual)
    assert (row_of(key).fate, "New_mode" in row_of(key).text) == (Fate.UNKNOWN, True)


def test_links_of_descriptors_are_told_apart():
    links = "anon_inode:[eventfd]", "anon_inode:inotify", "anon_inode:kvm-vcpu:3", "net:[4026]", "new:[5]", "/a:[5]"
    assert [*map(object_kind, links)] == ["eventfd", "inotify", "kvm-vcpu", "namespace", "new", ""]


def test_programs_on_libuv_are_told_how_to_do_without_io_uring():
    for owner in ("julia 7", "node 7"):
        assert "UV_USE_IO_URING=0" in holding("io_uring", owner=owner)[1][0].hint
