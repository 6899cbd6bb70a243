"""A job on another node shares its home's /tmp with the programs there, and has its files again after a reboot."""

import os
import subprocess
import sys

import pytest

from omcore.engine.launch import ALL_ENDS
from tests.support.lab.cluster import finish
from tests.support.lab.home_site import Site
from tests.support.lab.making import lab_of_three
from tests.support.tiers import long_except
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.timeout(240),
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="home's files need /dev/fuse"),
]

BOOTS = {"in memory": "mount -t tmpfs new /tmp", "on a disk": "rm -rf /tmp/*"}
"""What a boot does to /tmp."""

SHARES = """
echo up; read line
cat /tmp/older /tmp/changes; flock /tmp/counter sh -c 'echo held; read line'
cat /tmp/changes /tmp/newer; test -e /tmp/older || echo deleted
echo made >/tmp/made; omview run -- cat /tmp/made
"""

HOLDS = """
import mmap, os, socket, sys, time
def wait():
    while not os.path.exists(sys.argv[1]):
        time.sleep(0.05)
os.mkdir("/tmp/work"), os.chdir("/tmp/work")
with open("/tmp/closed", "w") as file:
    file.write("closed")
log, older = open("log", "w+b", buffering=0), open("/tmp/input")
log.write(b"before")
shared, number = mmap.mmap(log.fileno(), 0), os.stat("log").st_ino
(server := socket.socket(socket.AF_UNIX)).bind("/tmp/work/socket"), server.listen()
open(sys.argv[1] + ".up", "w").close()
wait()
shared[:1] = b"B"
shared.flush(), log.write(b" after")
socket.socket(socket.AF_UNIX).connect("socket"), server.accept()[0].close()
others = {os.fstat(os.open(f"/tmp/{n}", os.O_CREAT)).st_ino for n in range(40)}
print(open("/tmp/closed").read(), open("log").read(), older.read(), os.getcwd(), os.stat("log").st_ino == number)
print(number in others, flush=True)
os.unlink(sys.argv[1]), wait()
"""

UNNAMED = """
import os
os.write(fd := os.open("/tmp", os.O_TMPFILE | os.O_RDWR), b"before")
print("up", flush=True), input()
os.write(fd, b" after"), os.link(f"/proc/self/fd/{fd}", "/tmp/named", follow_symlinks=True)
"""

MAPS = """
import mmap, os, subprocess, sys
maps = [mmap.mmap(os.open(path, os.O_RDWR), 0) for path in sys.argv[1:]]
for pages in maps:
    pages[:] = b"0"
for digit in b"123":
    for pages in maps:
        pages[0] = digit
    subprocess.run(["omview", "run", "--on", "node2", "--", "cat", *sys.argv[1:]], check=True)
    print(end=" ", flush=True)
"""


@pytest.fixture(scope="module")
def whole_site(shared):
    for cluster in lab_of_three(shared):
        yield Site(cluster, shared)


@pytest.fixture
def site(whole_site):
    whole_site.sh("rm -rf /tmp/*")
    yield whole_site
    whole_site.cluster.end_jobs()


@pytest.mark.parametrize("way", long_except(["moved", "started"], "moved"))
def test_a_job_meets_the_files_and_locks_of_programs_at_home(site, way):
    site.sh("echo older >/tmp/older; echo first >/tmp/changes")
    (script := site.disk / "shares").write_text(SHARES)
    options = ("--on", "node2") * (way == "started")
    job = site.cluster.start("node1", "--name", way, *options, "--", "sh", str(script), stdin=subprocess.PIPE)
    assert job.stdout.readline() == b"up\n"
    if way == "moved":
        site.cluster.migrate(way, "node2")
    job.stdin.write(b"\n"), job.stdin.flush()
    assert [job.stdout.readline() for _ in range(3)] == [b"older\n", b"first\n", b"held\n"]
    site.sh("! flock -n /tmp/counter true; rm /tmp/older; echo second >/tmp/changes; echo newer >/tmp/newer")
    job.stdin.write(b"\n")
    assert finish(job)[:2] == (0, b"second\nnewer\ndeleted\nmade\n")


@pytest.mark.parametrize("before", long_except(["true", "exec 3<>/tmp/pipes/one"], "true"))
def test_a_job_keeps_the_named_pipes_that_it_has_made_at_home(site, before):
    talks = "echo through >/tmp/pipes/one & head -n 1 /tmp/pipes/one; cat /tmp/newer"
    waiter(site, name := f"pipe{len(before)}", f"mkdir /tmp/pipes; mkfifo /tmp/pipes/one; {before}", talks)
    site.cluster.migrate(name, "node3")
    said = site.sh(f"echo newer >/tmp/newer; touch {name}.go; omview wait {name} >&2; omview logs {name}")
    assert said == "through\nnewer\n"


def test_a_file_without_a_name_gets_one_after_its_moves(site):
    (script := site.disk / "unnamed.py").write_text(UNNAMED)
    job = site.cluster.start(
        "node1", "--name=unnamed", "--on=node2", sys.executable, str(script), stdin=subprocess.PIPE
    )
    assert job.stdout.readline() == b"up\n"
    for node in ("node3", "home"):
        site.cluster.migrate("unnamed", node)
    job.stdin.write(b"\n")
    assert (finish(job)[0], site.sh("cat /tmp/named")) == (0, "before after")


def test_a_job_goes_on_writing_to_a_file_together_with_a_program_at_home(site):
    site.sh("(exec >>/tmp/log; until test -e log.go; do sleep 0.05; done; echo home) </dev/null >/dev/null 2>&1 &")
    site.sh("omview run -d --name log -- sh -c 'exec >>/tmp/log; echo job; exec sleep 600'")
    wait_for(lambda: site.sh("cat /tmp/log"))
    assert "gets a separate copy" in site.refusal("migrate --files check log node2")
    site.sh("omview migrate log node2; touch log.go")
    wait_for(lambda: site.sh("cat /tmp/log") == "job\nhome\n")


def test_a_job_that_leaves_a_drained_home_still_meets_the_programs_there(site):
    (site.disk / "shares").write_text(
        SHARES.replace("read line", "until rm step 2>&-; do sleep 0.05; done").rpartition(";")[0]
    )
    site.sh("echo older >/tmp/older; echo first >/tmp/changes; omview run -d --no-tty --name meets -- sh shares")
    try:
        assert "safe to reboot" in site.sh("omview drain node1; touch step")
        wait_for(lambda: "held" in site.sh("omview logs meets"))
        site.sh("! flock -n /tmp/counter true; rm /tmp/older; echo second >/tmp/changes; echo newer >/tmp/newer")
        said = site.sh("touch step; omview wait meets >&2; omview logs meets; cat /tmp/made")
        assert said.split() == ["up", "older", "first", "held", "second", "newer", "deleted", "made"]
    finally:
        site.sh("omview undrain node1")


@pytest.mark.parametrize("way", long_except(["ends away", "returns"], "returns"))
def test_a_job_that_leaves_a_drained_home_has_its_files_after_the_reboot(site, way):
    reader(site, name := way.replace(" ", "-"), "true")
    try:
        assert "safe to reboot" in site.sh("omview drain node1")
        reads_after_reboot(site, name, returns=way == "returns")
    finally:
        site.sh("omview undrain node1")


OUTLIVES_NO_REBOOT = {
    "deleted": ("exec 3>/tmp/gone; rm /tmp/gone", "a file without a name in /tmp"),
    "locked": ("exec 3>/tmp/held; flock 3", "/tmp/held"),
    "large": ("mkdir /tmp/many; seq -f /tmp/many/%g 20000 | xargs touch", "it may need /tmp/many"),
}


@pytest.mark.parametrize("case", long_except(list(OUTLIVES_NO_REBOOT), "deleted"))
def test_a_job_that_a_reboot_would_lose_is_named_and_can_be_suspended(site, case):
    first, why = OUTLIVES_NO_REBOOT[case]
    reader(site, case, f"{first}; cp /tmp/in/a /tmp/in/a.copy; rm /tmp/in/a")
    try:
        said = site.refusal("drain node1")
        assert (why in said, "drain node1 --suspend" in said, "safe to reboot" in said) == (True, True, False), said
        assert "safe to reboot" in site.sh("omview drain node1 --suspend")
        shut_down(site)
        site.sh(BOOTS["on a disk"])
        site.boot("node1")
        site.sh(f"omview undrain node1; touch {case}.go; omview wait {case}")
        assert site.sh(f"omview logs {case}; cat /tmp/tmp.*") == "older\nown\nown\n"
    finally:
        site.sh("omview undrain node1")


def reader(site, name, first):
    site.sh("mkdir /tmp/in; echo older >/tmp/in/a")
    (site.disk / "reads.sh").write_text("cat /tmp/in/* $own")
    script = f"{first}; own=$(mktemp); echo own >$own; touch {name}.up; until test -e {name}.go; do sleep 0.05; done"
    site.sh(f"omview run -d --name {name} -- sh -c '{script}; . ./reads.sh'")
    wait_for((site.disk / f"{name}.up").exists)


def reads_after_reboot(site, name, returns):
    shut_down(site)
    site.sh(BOOTS["on a disk"])
    site.boot("node1")
    if returns:
        site.sh("omview undrain node1")
        site.cluster.until(name, moves=2)
    assert site.sh(f"touch {name}.go; omview wait {name} >&2; omview logs {name}") == "older\nown\n"
    assert site.sh("cat /tmp/tmp.*") == "own\n"


@pytest.mark.long
def test_named_pipes_that_it_makes_there_move_on_with_it(site):
    talks = "echo open >&3; head -n 1 <&3; echo closed >/tmp/two & cat /tmp/two"
    makes = "mkfifo /tmp/one /tmp/two; exec 3<>/tmp/one; touch later.made; until test -e later.end; do sleep 0.05; done"
    waiter(site, "later", "true", f"{makes}; {talks}")
    site.sh("touch later.go")
    wait_for((site.disk / "later.made").exists)
    site.cluster.migrate("later", "node3")
    reads = "omview run --on node2 -- sh -c 'cat /tmp/foreign; uname -n'"
    assert site.sh(f"mkfifo /tmp/foreign; echo word >/tmp/foreign & {reads}") == "word\nnode1\n"
    assert site.sh("touch later.end; omview wait later >&2; omview logs later") == "open\nclosed\n"


def test_a_named_pipe_that_it_has_deleted_there_moves_on_with_it(site):
    waiter(site, "slots", "mkfifo /tmp/slots; exec 3<>/tmp/slots; rm /tmp/slots; echo free >&3", "head -n 1 <&3")
    site.cluster.migrate("slots", "node3")
    assert site.sh("touch slots.go; omview wait slots >&2; omview logs slots") == "free\n"


def shut_down(site):
    site.sh(f"kill -{ALL_ENDS.value} {' '.join(site.cluster.engine('node1'))}")
    wait_for(lambda: not site.cluster.engine("node1"))
    site.switch_off("node1")


def waiter(site, name, first, then):
    script = f"{first}; touch {name}.up; until test -e {name}.go; do sleep 0.05; done; {then}"
    site.sh(f"omview run -d --name {name} -- sh -c '{script}'")
    wait_for((site.disk / f"{name}.up").exists)
    site.cluster.migrate(name, "node2")


@pytest.mark.parametrize("boot", long_except(list(BOOTS), "in memory"))
def test_its_open_and_closed_files_outlive_an_orderly_reboot(site, boot):
    site.sh("rm -f holds* needs* names*; printf input >/tmp/input; echo old >/tmp/small; mkdir /tmp/stale.lock")
    site.sh("head -c 70M /dev/zero >/tmp/needed; cp /tmp/needed /tmp/named")
    waiter(site, "names", "true", "wc -c </tmp/named")
    (go := site.disk / "holds.go").with_suffix(".py").write_text(HOLDS)
    site.sh(f"omview run -d --name holds -- {sys.executable} holds.py {go}")
    wait_for((site.disk / "holds.go.up").exists)
    site.cluster.migrate("holds", "node2")
    (site.disk / "needs.sh").write_text("cat /tmp/needed")
    waiter(site, "needs", "true", ". ./needs.sh")
    assert "safe to reboot" in site.sh("omview drain node1")
    shut_down(site)
    site.sh(BOOTS[boot])
    site.boot("node1")
    site.sh("omview undrain node1; touch holds.go needs.go names.go")
    wait_for(lambda: not go.exists())
    assert site.sh("omview logs holds") == "closed Before after input /tmp/work True\nFalse\n"
    assert "it uses /tmp/needed, which a reboot" in site.cluster.until("needs", state="lost")["note"]
    assert site.sh("omview wait names >&2; omview logs names") == f"{70 << 20}\n"
    assert site.sh("ls /tmp | grep -v '^[0-9]'").split() == ["closed", "input", "named", "small", "work"]
    site.cluster.migrate("holds", "node3")
    site.sh("touch holds.go; omview wait holds")


@pytest.mark.long
def test_after_a_reboot_mappings_at_home_are_found_and_old_inode_numbers_end_with_their_jobs(site):
    site.sh("mount -t tmpfs first /tmp")  # each counts its inodes from 1
    waiter(site, "outlives", "touch /tmp/empty; printf 0 >/tmp/kept", "true")
    shut_down(site)
    site.sh(f"{BOOTS['in memory']}; printf 0 >/tmp/early; printf 0 >/tmp/new")
    site.boot("node1")
    wait_for(lambda: site.sh("cat /tmp/kept || true"))
    (site.disk / "maps.py").write_text(MAPS)
    assert site.sh(f"{sys.executable} maps.py /tmp/kept /tmp/new") == "11 22 33 "
    site.sh("touch outlives.go; omview wait outlives")
    wait_for(lambda: not site.pids("omview-files", "node1"))
    numbers = "stat -c %i /tmp/kept /tmp/new"
    assert site.sh(f"omview run --on node2 -- {numbers}") == site.sh(numbers)


@pytest.mark.long
def test_after_a_crash_a_job_is_lost_when_it_uses_tmp(site):
    waiter(site, "uses", "echo 1 >/tmp/rows", "echo 2 >>/tmp/rows")
    waiter(site, "does-not", "true", "true")
    waiter(site, "moves", "echo 1 >/tmp/own", "true")
    shut_down(site), site.cluster.restart("node1")  # puts their files on the disk: else the crash alone would lose them
    wait_for(lambda: site.cluster.omview("node1", "run", "--on", "node2", "--", "ls", "/tmp/own").returncode == 0)
    site.switch_off("node1")
    site.sh(BOOTS["on a disk"])
    site.boot("node1")
    site.sh("omview run --on node2 -- sh -c 'echo later >/tmp/later'; touch uses.go does-not.go")
    assert "a reboot of its home has erased" in site.cluster.until("uses", state="lost")["note"]
    site.sh("omview wait does-not; test -e /tmp/later; ! test -e /tmp/rows")
    for node in ("home", "node3"):
        assert "a reboot of its home has erased /tmp" in site.refusal(f"migrate --yes moves {node}")
    site.sh("touch moves.go; omview wait moves")


@pytest.mark.long
def test_a_drain_names_the_jobs_whose_files_in_tmp_are_too_many_to_keep(site):
    waiter(site, "many", "mkdir /tmp/many; seq -f /tmp/many/%g 20000 | xargs touch", "true")
    try:
        said = site.refusal("drain node1")
        assert "many needs node1: it may need /tmp/many, which is too large to be kept" in said
        assert "safe to reboot" not in said
    finally:
        site.sh("omview undrain node1")


@pytest.mark.long
def test_a_job_that_is_suspended_elsewhere_has_its_files_after_a_boot(site):
    waiter(site, "sleeper", "echo closed >/tmp/closed; exec 3>/tmp/open", "echo open >&3; cat /tmp/closed /tmp/open")
    site.sh(f"omview suspend sleeper; {BOOTS['on a disk']}; omview resume -d sleeper; touch sleeper.go")
    assert site.sh("omview wait sleeper >&2; omview logs sleeper") == "closed\nopen\n"
