"""A few generated cases, as root and as an ordinary user; and that the generator finds and shrinks a difference."""

import os
import re
from pathlib import Path

import pytest

from omcore.forwarding import fuse
from tests.generated.draw import draw
from tests.generated.kit import being, generate
from tests.generated.left_out import comparable, documented
from tests.generated.program.table import OPERATIONS
from tests.generated.steps import is_operation, parse, show

pytestmark = pytest.mark.slow

SEEDS = {"root": "1-4", "user": "11,12,17"}


@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.parametrize("who", SEEDS)
def test_jobs_do_what_plain_runs_do(who):
    status, said = generate("--seeds", SEEDS[who], "--shrink", "0", *being(who))
    assert status == 0, said
    assert " in case " not in said, said  # not even a harmless rollback
    moves = next(line.split() for line in said.splitlines() if line.startswith("  move "))
    assert int(moves[-3]) > 0, said


@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.skipif(not fuse.may_mount(), reason="home's files need /dev/fuse")
@pytest.mark.parametrize(
    ("who", "seeds"), [("root", "1-2"), *(pytest.param(who, "101-112", marks=pytest.mark.long) for who in SEEDS)]
)
def test_they_do_so_on_a_disk_that_only_their_home_has(who, seeds):
    status, said = generate("--separate", "--seeds", seeds, "--shrink", "0", *being(who))
    assert status == 0, said
    assert re.search(r"^  move.* [1-9]\d* +\d+ +\d+$", said, re.MULTILINE), said


WAYS = {
    "plain": ("move", "--events", "moves"),
    "streamed": ("move verified", "--events", "moves", "--streamed"),
    "part": ("part", "--events", "parts"),
    "adoption": ("adoption", "--events", "moves", "--adopt"),
    "saved": ("resume", "--events", "moves", "--suspend"),
}
"""For each way of moving: the event that shows it in the summary, and the options."""


@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.long
@pytest.mark.parametrize("who", SEEDS)
@pytest.mark.parametrize("way", WAYS)
def test_every_way_is_exact_or_refused(way, who):
    event, *options = WAYS[way]
    status, said = generate("--seeds", "101-109", "--shrink", "0", *options, *being(who))
    assert status == 0, said
    assert " in case " not in said, said
    assert re.search(rf"^  {event}(, copied ahead)? +[1-9]", said, re.MULTILINE), said


@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.long
def test_a_difference_is_found_and_shrunk():
    status, said = generate("--replay", "/ pipe 10 11; / umask 77; move node2 plain; / write 11 8 1; / host_name")
    assert status == 1, said
    assert "/ host_name: plain node1, job node2\n  --replay 'move node2 plain; / host_name'\n" in said


FOUND = (
    "/ begin_wait w poll forever; / fork a bare; part /a node1; move node2 plain",
    "/ named_pipe tmp/b; / open 11 tmp/b r; / open 15 tmp/b append; / close 15; / open 16 tmp/b r; move node3 plain; "
    "/ close 11; move node2 plain; move node1 plain",
    "/ named_pipe tmp/b; / open 11 tmp/b r; / open 15 tmp/b append; / write 15 8 4; / close 15; / open 16 tmp/b r; "
    "/ close 11; move node3 plain; / read 16 99; move node2 plain; move node1 plain",
    "/ named_pipe tmp/b; / open 10 tmp/b rw; / write 10 8 4; / open 10 tmp/b append; checkpoint; restart; "
    "/ open 11 tmp/b r; / read 11 8",
    "/ named_pipe work/b; / open 10 work/b rw; / write 10 8 4; / open 10 work/b append; rollback node2 restored; "
    "move node2 plain; / open 11 work/b r; / read 11 99",
    "/ directory tmp/a; / create 17 tmp/a/a rw 20487 8; / open 16 tmp/a r; / remove tmp/a; move node3 verified",
    "/ directory work/a; / directory work/a/b; / open 16 work/a/b r; / remove work/a; move node3 plain",
    "/ directory work/a; / directory work/a/b; / open 16 work/a/b r; / remove work/a; rollback node2 restored",
    "/ directory tmp/a; / open 16 tmp/a r; / directory tmp/a; / open 15 tmp/a r; / remove tmp/a; move node3 plain",
    "/ create 16 work/c rw 4096 5; / lease 16 write; / open_input 15 work/c; move node2 plain; / open_input 14 work/c",
    "/ listen 15 work/b datagram; / symlink work/b a; rollback node2 killed; move node2 plain",
    "/ listen 15 tmp/b stream; / symlink tmp/b a; move node2 plain; move node1 plain",
    "/ create 13 tmp/a r 9 4; / lease 13 write; / open 10 tmp/a rw; rollback node2 restored; / open_input 16 tmp/a",
    "/ listen 15 tmp/c stream; / connect 13 tmp/c; / accept 15 15; move node2 plain; / connect 13 tmp/c",
    "/ create 16 tmp/c rw 9 1; / directory tmp/a; / link tmp/c tmp/a/b; / unlink tmp/c; move node2 plain",
    "/ listen 16 tmp/c datagram; move node3 plain; rollback node1 restored",
    "/ listen 15 work/c stream; / connect 13 work/c; / accept 15 15; move node2 plain; / connect 13 work/c",
    "/ fork a bare; /a listen 11 work/a stream; / connect 12 work/a; move node2 plain; /a accept 11 13",
    "/ create 15 work/a rw 9000 8; / flock 15 write; / map_file 6 1 shared rw 15 0; / close 15; move node2 plain; "
    "/ open 14 work/a rw; / flock 14 write",
    "/ named_pipe tmp/b; / open_input 15 tmp/b; / remove tmp/b; move node2 plain; / read 15 3",
    "/ tcp_pair 10 17; / shutdown 10 1; move node3 plain; / write 17 8 1; / look; / close 17; / look",
    "/ tcp_pair 13 17; move node2 plain; / write 13 8 1",
    "move node3 plain; / listen 15 tmp/b packet; rollback node3 killed; / put tmp/b 3 10 now",
    "/ listen 14 tmp/b packet; move node3 plain; rollback node3 killed; / remove tmp/b",
    "/ fork b bare; /b listen 12 work/a datagram; / connect 12 work/a; part /b node2; / write 12 1 3",
    "/ fork b bare; / fork a bare; / kill b KILL; / unblock CHLD; rollback node3 sent; move node2 plain",
    "/ fork b bare; / fork a bare; / kill b KILL; / unblock CHLD; part /a node2",
    "/ create 17 work/c rw 9 5; / fork b inheriting; /b open 16 work/c append; part /b node3",
    "/ map_anonymous 9 1 private 5; / fork a inheriting; / protect 9 1 rx; move node2 plain; /a store 9 0 1",
    "/ map_anonymous 9 1 private 5; / fork a inheriting; / protect 9 1 none; move node2 plain; /a load 9",
    "move node3 plain; / fork b bare; /b begin_wait w poll timed; part /b node2; /b end_wait w",
    "move node2 plain; / fork b bare; /b timerfd 14 boot 0 3 relative; part /b node3; /b read 14 8",
    "move node3 plain; / fork b bare; /b timerfd 14 boot 2 0 relative; part /b node2; /b look",
    "/ fork a inheriting; / block CHLD; / stop a TSTP; / resume a; / kill a TERM; rollback node2 sent",
    "/ fork a bare; / block CHLD; / stop a STOP; / resume a; move node2 plain",
    "/ fork a bare; / fork b bare; / block CHLD; / stop a STOP; / resume a; part /b node2",
    "/ create 16 work/a rw 12288 8; / map_file 10 4 private rw 16 0; / remove work/a; / fork b inheriting; "
    "/b close 16; part /b node2; / write_at 16 4100 3; /b look",
    "/ create 16 work/a rw 12288 8; / map_file 10 4 private rw 16 0; / remove work/a; / fork b inheriting; "
    "/ close 16; /b unmap 10 1; part /b node2; /b write_at 16 4100 3; / look",
    "/:t nice; / nice; / nice; move node3 plain; /:t nice; / nice",
    "/ create 10 tmp/b rw 12288 7; / map_file 0 1 private rx 10 0; move node3 plain; / write_at 10 100 3",
    "/ create 10 work/b rw 12288 7; / map_file 0 1 private rx 10 0; rollback node3 sent; / write_at 10 100 3",
    "/ fork b bare; /b nameless 11 work 20487 6; /b map_file 8 1 shared rx 11 1; move node2 plain; part /b node3",
    "/ create 11 tmp/a rw 20487 6; / map_file 9 4 shared rx 11 0; move node3 plain",
    "/ map_anonymous 7 4 private 1; / lock_page 8; / fork b inheriting; /b lock_page 8; move node2 plain",
    "/ listen 14 work/b datagram; / remove work/b; / listen 12 work/b datagram; / close 12; rollback node1 killed",
    "/ listen 14 work/b stream; / remove work/b; / listen 12 work/b stream; / close 12; move node2 plain",
    "/ fork a bare; /a fork a inheriting; /a lead session; part /a node3; /a end a 0; /a wait a ended; part /a node3",
    "/ create 10 work/a r 8192 1; / map_file 5 1 private rw 10 0; rollback node2 dumped; "
    "/ create 11 work/b rw 8192 2; / map_file 5 1 shared rw 11 0; move node3 plain; / store 5 0 3; / look",
    "/ create 16 tmp/b append 12288 3; / chmod tmp/b 444; move node2 plain; / open 17 tmp/b rw; / remove tmp/b; "
    "move node3 plain; / write 16 8 1",
    "move node2 plain; move node1 plain; checkpoint; restart",
    "/ put work/b 7 10 1; / open_input 11 work/b; checkpoint; / lease 11 write; / remove work/b",
    "use tmp/sub/server; suspend node3; suspend node2",
    "/ nameless 16 tmp 0 4; / reopen 13 16 r; / map_file 5 1 private rw 13 0; / nameless 13 tmp 4096 4; "
    "rollback node2 dumped; / map_file 5 1 shared rw 13 0; move node3 plain",
)
"""Cases that once showed a fault, and that no other test has."""


@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.long
@pytest.mark.parametrize("who", SEEDS)
def test_what_it_has_found_stays_fixed(who):
    status, said = generate("--shrink", "0", *(word for case in FOUND for word in ("--replay", case)), *being(who))
    assert status == 0, said
    assert " in case " not in said, said


@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.long
@pytest.mark.skipif(not fuse.may_mount() or os.uname().machine != "x86_64", reason="it takes /dev/fuse and x86-64")
def test_what_cannot_move_is_refused_before_it_is_frozen():
    cases = {
        "/ create 12 tmp/c r 0 7; / lease 12 write; move node2 plain": "it has a lease on",
        "/ fork a inheriting; part /a node1; /a fork b inheriting; part /a/b node2": "it belongs to a worker",
    }
    _, said = generate("--shrink", "0", *(word for case in cases for word in ("--replay", case)))
    assert " in case " not in said, said
    assert f"Refusals: {len(cases)}" in said, said
    assert all(reason in said for reason in cases.values()), said


@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.long
@pytest.mark.skipif(not fuse.may_mount() or os.uname().machine != "x86_64", reason="it takes /dev/fuse and x86-64")
def test_a_sharer_moves_on_until_it_locks_the_memory():
    case = "start sharing; / map_anonymous 0 2 shared 8; / fork b inheriting; part /b node2; /b store 1 0 3; "
    status, said = generate("--shrink", "0", "--replay", f"{case}part /b node3; /b lock_page 0; part /b node2")
    assert status == 0, said
    assert "Refusals: 1" in said
    assert "has locked shared memory" in said


@pytest.mark.criu
@pytest.mark.lab
@pytest.mark.long
@pytest.mark.skipif(not fuse.may_mount() or os.uname().machine != "x86_64", reason="it takes /dev/fuse and x86-64")
def test_a_job_outlives_its_sharer_although_its_memory_cannot_be_mapped_again():
    case = "start sharing; / map_anonymous 5 4 shared 4; / fork a sharing; / key_allocate l 0; part /a node2; "
    status, said = generate("--shrink", "0", "--replay", f"{case}/ key_protect l 5; / key_free l; / end a 0; / load 5")
    assert status == 0, said
    assert "Refusals: 0" in said


def test_a_seed_is_one_case_and_its_printed_form_is_that_case():
    for seed in range(100):
        steps = draw(seed)
        assert steps == draw(seed) == parse(show(steps))


def test_only_a_child_is_asked_to_leave_its_job():
    leaving = {step[1] for seed in (*range(100), 934706578) for step in draw(seed) if step[0] == "part"}
    assert leaving
    assert "/" not in leaving


def test_every_operation_and_event_is_drawn():
    drawn = {step[1] if is_operation(step) else step[0] for seed in range(1000) for step in draw(seed)}
    wanted = {name for name, one in OPERATIONS.items() if one.topics}
    assert (wanted | {"start", "move", "rollback", "part", "checkpoint", "restart"}) - drawn == set()


def test_only_cases_with_parts_or_restarts_lose_steps():
    steps = parse("/ fork a bare; / named_pipe tmp/a; move node2 plain; / chmod tmp/a 600; /a chmod tmp/a 644")
    assert comparable(steps) == steps
    with_part = [*steps[:2], ("part", "/a", "node2"), *steps[3:]]
    assert show(comparable(with_part)) == "/ fork a bare; part /a node2; /a chmod tmp/a 644"
    repeated = parse("checkpoint; / chmod work/a 600; / remove work/a; restart; / chmod work/a 644")
    assert show(comparable(repeated)) == "checkpoint; / remove work/a; restart; / chmod work/a 644"


def test_only_what_the_manual_names_is_excused():
    manual = (Path(__file__).parents[2] / "docs/reference/what-is-carried.md").read_text()
    steps = parse("/ timerfd 11 real 0 0 relative; / watch 10 11 in edge; / watch 10 12 in edge")
    for name, plain, job in (("ready", 0x1D, 0x15), ("write", "ECONNREFUSED", "ENOTCONN"), ("events", [], [[11, 1]])):
        assert f"| {documented(name, plain, job, steps) or 'no row'} |" in manual
    for name, plain, job in (("ready", 0xC, 0x4), ("write", 8, "ENOTCONN"), ("events", [], [[12, 1]])):
        assert not documented(name, plain, job, steps)
    for lease, excused in (("14 write", True), ("14 read", False), ("15 write", False)):
        row = documented("lease", None, "EAGAIN", parse(f"/ map_file 5 3 shared r 14 0; / lease {lease}"))
        assert (f"| {row or 'no row'} |" in manual) == excused
    for then, excused in (("close 14", True), ("open 14 tmp/a r", True), ("close 15", False)):
        steps = parse(f"/ map_file 5 3 shared r 14 0; / flock 14 write; / {then}")
        assert (f"| {documented('flock', 'EAGAIN', None, steps) or 'no row'} |" in manual) == excused
        assert not documented("lock_range", "EAGAIN", None, steps)
