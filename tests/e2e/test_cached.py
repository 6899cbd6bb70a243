"""Jobs in a directory that each host sees through a cache of its own, as on NFS."""

import contextlib
import re
import shutil
import sqlite3
import subprocess
from pathlib import Path

import pytest

from tests.support.lab.cluster import finish
from tests.support.lab.making import lab_of_three
from tests.support.tiers import long_except
from tests.support.waiting import wait_for
from tools.machines.nfs_scenes import JOBS, WAYS

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

AWAY = "while [ $(uname -n) = node1 ]; do sleep 0.1; done"


@pytest.fixture(scope="module")
def cached(shared):
    (shared / "cached").mkdir(exist_ok=True)
    yield from lab_of_three(shared, str(shared / "cached"))


@pytest.fixture
def place(cached, request):
    (made := cached.shared / "cached" / re.sub(r"\W", "_", request.node.name)).mkdir()
    yield made
    cached.end_jobs()


def shell(cached, place, node, line):
    done = cached.on(node, "sh", "-c", f"cd '{place}' || exit; {line}")
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def start(cached, place, *command):
    words = cached.words("node1", "omview", "run", "--name", "job", "--", *command)
    return subprocess.Popen(words, cwd=place, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


def test_the_view_has_stale_names_and_sizes_until_they_are_opened(cached, place):
    look = "stat -c %s grown; test -e new; echo $?"
    (place / "grown").write_text("a")
    assert shell(cached, place, "node1", look) == "1\n1\n"
    shell(cached, place, "node2", "touch new; printf b >>grown")
    assert shell(cached, place, "node1", look) == "1\n1\n"
    assert shell(cached, place, "node1", f"cat grown; : <.; {look}") == "ab2\n0\n"


def test_a_program_creates_a_file_again_each_time_that_another_host_has_deleted_it(cached, place):
    words = cached.words("node1", "sh", "-ec", "while echo >journal; do echo made; read next || exit 0; done")
    with subprocess.Popen(words, cwd=place, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as writer:
        for _ in range(4):
            assert writer.stdout.readline() == b"made\n"
            (place / "journal").unlink()
            writer.stdin.write(b"\n")
        assert writer.stdout.readline() == b"made\n"


def test_a_new_directory_has_none_of_the_names_of_one_that_was_renamed(cached, place):
    shell(cached, place, "node1", "mkdir a a/c && mv a b && mkdir a && mkdir a/c")


def test_the_view_loses_appends(cached, place):
    words = cached.words("node1", "sh", "-c", "exec 3>>log; echo open; read go; echo one >&3")
    with subprocess.Popen(words, cwd=place, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
        first.stdout.readline()
        shell(cached, place, "node2", "echo two >>log")
    assert (place / "log").read_text() == "one\n"


def test_the_doctor_says_which_nodes_share_the_directory(cached):
    (line,) = (one for one in cached.omview("node1", "doctor").stdout.splitlines() if "shared disks" in one)
    shared = line.partition("; not ")[0]
    assert "node2, node3: " in shared
    assert f"{cached.shared}/cached" in shared


LOCKER = """
import fcntl, sys
with open("lock", "w") as file:
    getattr(fcntl, sys.argv[1])(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    print("held", flush=True)
    sys.stdin.readline()
    getattr(fcntl, sys.argv[1])(file, fcntl.LOCK_UN)
    print("free", flush=True)
    sys.stdin.readline()
"""


@pytest.mark.parametrize("call", ["flock", "lockf"])
def test_a_lock_that_proc_does_not_list_keeps_its_job_here(cached, place, call):
    locker = ("python3", "-c", LOCKER, call)
    words = cached.words("node1", "omview", "run", "--name", "job", "--", *locker)
    with subprocess.Popen(words, cwd=place, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as job:
        assert job.stdout.readline() == b"held\n"
        refusal = cached.omview("node1", "migrate", "job", "node2")
        assert "which is locked on a disk that does not tell by whom" in " ".join(refusal.stderr.split())
        rival = subprocess.run(cached.words("node3", *locker), cwd=place, capture_output=True, input=b"", check=False)
        assert b"BlockingIOError" in rival.stderr
        job.stdin.write(b"\n")
        assert job.stdout.readline() == b"free\n"
        cached.migrate("job", "node2")
    assert job.returncode == 0


COMMITS = """
import sqlite3, sys
database = sqlite3.connect("counter", timeout=60)
for _ in sys.stdin:
    database.execute("update counter set value = value + 1"), database.commit()
    print(*database.execute("select value from counter").fetchone(), flush=True)
"""


def test_a_lock_shows_what_another_host_has_written_to_an_open_file(cached, place):
    with contextlib.closing(sqlite3.connect(place / "counter")) as database:
        database.executescript("create table counter(value); insert into counter values(0)")
    with contextlib.ExitStack() as running:
        writers = []
        for node in ("node1", "node2"):
            words = cached.words("node1", "omview", "run", "-q", "--on", node, "--", "python3", "-c", COMMITS)
            writers.append(running.enter_context(subprocess.Popen(words, cwd=place, stdin=-1, stdout=-1, bufsize=0)))
        for turn in range(10):
            writers[turn % 2].stdin.write(b"\n")
            assert int(writers[turn % 2].stdout.readline()) == turn + 1


def test_a_parent_sees_what_its_part_did(cached, place):
    job = start(cached, place, "python3", "-S", shutil.copy(JOBS, cached.shared), "parent")
    part = f"job/{int(job.stdout.readline().split()[1])}"
    cached.migrate(part, "node2")
    assert finish(job) == (0, b"right\n", b"")


@pytest.mark.parametrize("way", long_except(WAYS, "pipe", "output"))
def test_a_message_between_a_job_and_its_part_comes_after_their_files(cached, place, way):
    job = start(cached, place, "python3", "-S", shutil.copy(JOBS, cached.shared), "talks", way)
    cached.migrate(f"job/{int(job.stdout.readline().split()[1])}", "node2")
    status, out, err = finish(job)
    assert (status, out, err) == (0, b"right\n", b""), err.decode()


MOVES_ON = """
import os, runpy, sys, threading, time
jobs = runpy.run_path(sys.argv[1])
place, (heard, told) = jobs["Path"](sys.argv[2]), os.pipe()
jobs["fill_cache"](place)
if not (child := os.fork()):
    threading.Thread(target=time.sleep, args=[600], daemon=True).start()
    jobs["until_moved"]()
    if sys.argv[3] == "by_a_link":
        os.symlink(place, link := f"/tmp/link{os.getpid()}")
        jobs["change"](jobs["Path"](link))
        os.unlink(link)
    else:
        jobs["change"](place)
        (place / "changed").touch()
        jobs["until_moved"]()
    os.write(told, b".")
    time.sleep(600)
print(child, flush=True)
os.read(heard, 1)
jobs["check"](place)
os.kill(child, 9)
"""


@pytest.mark.long
@pytest.mark.parametrize("how", ["before_a_move", "by_a_link"])
def test_a_job_sees_what_its_worker_changed(cached, place, how):
    job = start(cached, place, "python3", "-Sc", MOVES_ON, shutil.copy(JOBS, cached.shared), f"{place}-out", how)
    part = f"job/{int(job.stdout.readline())}"
    cached.migrate(part, "node2")
    if how == "before_a_move":
        wait_for(Path(f"{place}-out/changed").exists)
        cached.migrate(part, "node3")
    status, _, err = finish(job)
    assert (status, err) == (0, b""), err.decode()


def test_a_job_sees_at_home_what_it_did_elsewhere(cached, place):
    script = f"""mkdir out; exec 3>out/log; test -e out/new; test -e out/new; echo ready; {AWAY}
    mv out/log out/log.1; exec 3>out/log; echo found >out/new; echo changed
    {AWAY.replace("node1", "node2")}; echo last >&3; cat out/new"""
    (place / "script").write_text(script)
    job = start(cached, place, "sh", "script")
    for node in ("node2", "node1"):
        job.stdout.readline()
        cached.migrate("job", node)
    assert finish(job) == (0, b"found\n", b"")
    assert [(place / "out" / name).read_text() for name in ("log", "log.1")] == ["last\n", ""]


APPENDS = {
    "inherited": "echo child >&3",
    "opened": "echo child >>log",
    "by_a_link": "ln -s $PWD/log /tmp/link$$; echo child >>/tmp/link$$",
    "by_a_program": "echo child | tee -a log >/dev/null",
}


@pytest.mark.parametrize("how", long_except(APPENDS, "opened"))
def test_a_part_loses_no_line_of_a_common_log(cached, place, how):
    child = f"until [ -e /tmp/go$$ ]; do :; done; {APPENDS[how]}; touch /tmp/done$$; sleep 1"
    parent = "until [ -e /tmp/done$$ ]; do sleep 0.1; done; echo parent >&3; wait"
    job = start(cached, place, "sh", "-c", f"exec 3>>log; ({child}) & echo $$ $!; {parent}")
    shell_pid, pid = job.stdout.readline().decode().split()
    cached.migrate(f"job/{pid}", "node2")
    cached.on("node1", "touch", f"/tmp/go{shell_pid}")
    assert finish(job) == (0, b"", b"")
    assert (place / "log").read_text() == "child\nparent\n"


def test_make_links_what_other_nodes_have_made(cached, place):
    (place / "lib").mkdir()
    rule = "lib/%.o: source\n\tomview run --on node$* -- sh -c '(cat source; uname -n) >$@'\n"
    (place / "Makefile").write_text(f"all: lib/2.o lib/3.o\n\tcat $^ >$@\n{rule}")
    for word in ("old", "newer"):
        shell(cached, place, "node1", f"echo {word} >source; make -sj2 </dev/null")
        assert (place / "all").read_text().split() == [word, "node2", word, "node3"]


BUILDS = {
    "make -sj2": ("Makefile", "all: lib/a lib/b\n\tcat $^ >$@\nlib/%: source\n\tsh recipe $@ </dev/null\n"),
    "snakemake -c2 --latency-wait 0": (
        "Snakefile",
        'rule all:\n input: "lib/a", "lib/b"\n output: "all"\n shell: "cat {input} >all"\n'
        'rule one:\n input: "source"\n output: "lib/{name}"\n shell: "sh recipe {output}"\n',
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("build", BUILDS, ids=lambda line: line.split()[0])
def test_a_build_whose_recipes_leave_gives_the_files_of_one_machine(cached, place, build):
    if not shutil.which(build.split()[0]):
        pytest.skip("make test-kinds installs it")
    (place / "lib").mkdir()
    (place / BUILDS[build][0]).write_text(BUILDS[build][1])
    (place / "recipe").write_text(f"echo recipe $$; {AWAY}; cat source >$1")
    for word in ("old", "newer"):
        job = start(cached, place, "sh", "-c", f"echo {word} >source; {build}")
        pids = (int(line.split()[1]) for line in job.stdout if line.startswith(b"recipe"))
        for node in ("node2", "node3"):
            cached.migrate(f"job/{next(pids)}", node)
        status, _, err = finish(job)
        assert status == 0, err.decode()
        assert (place / "all").read_text().split() == [word, word]
