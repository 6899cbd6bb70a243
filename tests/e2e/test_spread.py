"""The ways in which people start many programs.  Children go to node2, the rest to node3, and all ends as without."""

from __future__ import annotations

import re
import shutil
import subprocess
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.lab.cluster import SECONDS, Cluster, Screen, finish
from tests.support.tiers import long_except
from tests.support.waiting import until, wait_for
from tests.support.workers.kit import needs_forwarding

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

WORK = r"""#!/usr/bin/python3 -S
# work NAME [COMMAND...]: print, say the PID, wait for the file `go`, print more, and become the command
import os, signal, sys, time
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
name, command = sys.argv[1], sys.argv[2:] or ["true"]
os.write(1, f"{name} begins\n".encode())
os.symlink(str(os.getpid()), f"{name}.pid")
while not os.path.exists("go"):
    time.sleep(0.02)
for number in range(2000):
    os.write(1, f"{name} {number}\n".encode())
os.execvp(command[0], command)
"""
FILES = {
    "work": WORK,
    "Makefile": "all: a sub\nsub:\n\t@$(MAKE) -s b c\na:\n\t+@./work a\nb c:\n\t@./work $@\n",
    "popen.py": """
import subprocess
a = subprocess.Popen(["./work", "a", "sh", "-c", "kill -SEGV $$"], stdout=subprocess.PIPE)
b = subprocess.Popen(["./work", "b", "sh", "-c", "exit 21"])
print(len(a.communicate()[0]), a.returncode, b.wait(), input())
""",
    "fork.py": """
import os, runpy, sys
if not os.fork():
    sys.argv = ["work", "a", "false"]
    runpy.run_path("work")
print(os.wait3(0)[1])
""",
    "waits.py": """
import ctypes, os, select, signal, subprocess
heard, poll = [], select.epoll()
signal.signal(signal.SIGCHLD, lambda *_: heard.append(os.path.exists("go")))
child = subprocess.Popen(["./work", "a", "sh", "-c", "echo >&2; read x"], stdin=-1, stderr=-1)
poll.register(child.stderr, select.EPOLLIN)
print("woken by", ctypes.CDLL(None).epoll_wait(poll.fileno(), bytes(16), 1, -1))
child.communicate()
print("SIGCHLD too early:", False in heard)
""",
    "build.ninja": """
rule cxx
  command = g++ -wrapper ./wrap,$name -D$name -c main.cc -o $out
build a.o: cxx
  name = a
build b.o: cxx
  name = b
""",
    "wrap": '#!/bin/sh\ncase $2 in *cc1plus) exec ./work "$@";; esac\nshift; exec "$@"\n',
    "main.cc": "int f();\n#ifdef a\nint f() { return 42; }\n#else\nint main() { return f(); }\n#endif\n",
    "Snakefile": """
rule all:
    input: "a.out", "b.out"
rule one:
    output: "{name}.out"
    shell: "./work {wildcards.name} > {output}"
""",
}
SELECTS = "import os, select; select.select([0], [], []); print(os.read(0, 99))"
PATTERNS = {  # the first word is the program that it takes; then the script, and the children that leave
    "bash into a log": ("{ ./work a false & ./work b & wait %1; echo $?; wait; } >log; cat log", "ab"),
    "bash with own files": ("./work a >/tmp/a.$$ & ./work b >>log & wait; cat /tmp/a.$$ log; rm /tmp/a.$$", "ab"),
    "bash pipeline": ("seq 500000 | ./work a cat | sha256sum; echo ${PIPESTATUS[*]}", "a"),
    "bash reader ends": ("./work a yes | head -n 3000; echo ${PIPESTATUS[*]}", "a"),
    "bash shares input": ("./work a bash -c 'read x; echo child $x'; read x; echo parent $x", "a"),
    "bash child selects": (f"read x; ./work a /usr/bin/python3 -c '{SELECTS}'; echo $x", "a"),
    "xargs": ("echo a b | xargs -n1 -P2 ./work", "ab"),
    "parallel": ("parallel --will-cite -j2 ./work ::: a b", "ab"),
    "make with a sub-make": ("make -j4", "abc"),
    "python3 subprocess": ("/usr/bin/python3 popen.py", "ab"),
    "python3 fork": ("/usr/bin/python3 fork.py", "a"),
    "python3 in epoll": ("/usr/bin/python3 waits.py", "a"),
    "timeout": ("timeout 99 ./work a sh -c ':>late; exec sleep 99' & until [ -e late ]; do sleep .1; done"
                "; kill -ALRM $!; wait $!; echo $?", "a"),
    "ninja with g++": ("ninja -j2 >/dev/null && g++ a.o b.o && ./a.out; echo $?", "ab"),
    "snakemake": ("snakemake -c2 >/dev/null 2>&1; echo $?; cat a.out b.out", "ab"),
}  # fmt: skip
TYPED = b"first\nsecond\n"


def laid_out(cluster: Cluster) -> Path:
    place = cluster.shared / f"many-{uuid.uuid4().hex[:8]}"
    place.mkdir()
    for name, text in FILES.items():
        (place / name).write_text(text)
        (place / name).chmod(0o755)
    return place


@pytest.fixture
def place(cluster: Cluster) -> Iterator[Path]:
    """The directory of a test's job, which has its name: jobs and parts of earlier tests are still listed."""
    made = laid_out(cluster)
    yield made
    cluster.omview("node1", "kill", "-s", "KILL", made.name)


async def child(place: Path, name: str) -> str:
    await until((place / f"{name}.pid").is_symlink)
    return f"{place.name}/{(place / f'{name}.pid').readlink()}"


def plainly(cluster: Cluster, script: str) -> subprocess.CompletedProcess[bytes]:
    beside = laid_out(cluster)
    (beside / "go").touch()
    return subprocess.run(
        ["bash", "-c", script], cwd=beside, input=TYPED, capture_output=True, timeout=SECONDS, check=True
    )


def start(cluster: Cluster, place: Path, script: str) -> subprocess.Popen[bytes]:
    job = cluster.start(
        "node1", "--name", place.name, "--", "bash", "-c", f"cd {place}; {script}", stdin=subprocess.PIPE
    )
    assert job.stdin is not None
    job.stdin.write(TYPED)
    job.stdin.flush()
    return job


@pytest.mark.parametrize("pattern", long_except(PATTERNS, "bash shares input", "make with a sub-make"))
async def test_it_ends_as_a_plain_run_does(cluster: Cluster, place: Path, pattern: str) -> None:
    if not shutil.which(pattern.split()[0]):
        pytest.skip("make test-kinds installs it")
    script, names = PATTERNS[pattern]
    plain = plainly(cluster, script)
    job = start(cluster, place, script)
    first, *others = [await child(place, name) for name in names]
    cluster.migrate(first, "node2")
    cluster.migrate(place.name, "node3")
    for other in others:
        cluster.migrate(other, "node1")
    (place / "go").touch()
    status, out, err = finish(job)
    assert (status, err) == (0, plain.stderr)
    assert sorted(out.splitlines()) == sorted(plain.stdout.splitlines())


@pytest.mark.long
@needs_forwarding
async def test_a_sub_make_that_has_left_gives_its_tokens_back(cluster, place):
    job = start(cluster, place, "make -j4")
    await child(place, "c")
    cluster.migrate(cluster.on("node1", "pgrep", "-f", "^make -s b c").stdout.strip(), "node2")
    (place / "go").touch()
    assert finish(job)[::2] == (0, b"")  # make complains if a token is missing


def plain_part(cluster, place, in_part, in_job):
    """Start a job whose part cannot be a worker, since it has a directory of /tmp open.  Both then do their work."""
    waits = "until [ -e go ]; do sleep 0.05; done"
    job = start(cluster, place, f"(exec 3</tmp; echo $BASHPID >part; {waits}; {in_part}) & {waits}; {in_job}; wait")
    wait_for(lambda: (place / "part").exists() and (place / "part").read_text())
    moved = cluster.omview("node1", "migrate", f"{place.name}/{(place / 'part').read_text().strip()}", "node2", "--yes")
    assert "its calls are not trapped" in " ".join((moved.stdout + moved.stderr).split())
    (place / "go").touch()
    return finish(job)


@needs_forwarding
def test_a_part_that_is_no_worker_has_its_home_s_tmp(cluster, place):
    in_part = "until flock -n /tmp/held true; do echo waits >/tmp/said; sleep 0.05; done; uname -n >>/tmp/both"
    in_job = "until [ -s /tmp/said ]; do sleep 0.05; done; echo job >>/tmp/both; exec 9>&-"
    cluster.on("node1", "sh", "-c", "rm -f /tmp/said /tmp/both")
    in_part = f"until [ -e /tmp/locked ]; do sleep 0.05; done; {in_part}"
    assert plain_part(cluster, place, in_part, f"exec 9>/tmp/held; flock 9; :>/tmp/locked; {in_job}")[0] == 0
    assert cluster.on("node1", "cat", "/tmp/both").stdout == "job\nnode2\n"


@pytest.mark.long
def test_if_part_and_job_both_write_a_file_in_dev_shm_the_job_fails(cluster, place):
    in_part = "until [ -e written ]; do sleep 0.05; done; echo part >/dev/shm/two"
    status, _, err = plain_part(cluster, place, in_part, "echo job >/dev/shm/two; :>written")
    kept = re.search(r"/\S*/omview-kept-\w+", err.decode())[0]
    read = cluster.on("node1", "sh", "-c", f"cat /dev/shm/two {kept}/dev/shm/two; rm -r /dev/shm/two {kept}").stdout
    assert (status, read) == (1, "job\npart\n")


PARENTS = {
    "plain": "",
    "listens": 'import socket; kept = socket.create_server(("127.0.0.1", 0))',
    "has shared memory": 'import multiprocessing; kept = multiprocessing.RawValue("i")',
}


@needs_forwarding
@pytest.mark.parametrize("parent", long_except(PARENTS, "plain"))
async def test_a_part_sees_tmp_live_without_a_sign_that_it_must(cluster: Cluster, place: Path, parent: str) -> None:
    calls = f"/usr/bin/python3 -c '{PARENTS[parent]}\nimport subprocess, sys; subprocess.call(sys.argv[1:])'"
    part = f"{calls} ./work a sh -c 'echo part >>/tmp/one; mv /tmp/one /tmp/renamed'"
    job = start(cluster, place, f"{part} & read; read; read; echo job >>/tmp/one; :>go; wait")
    cluster.migrate(await child(place, "a"), "node2")
    assert job.communicate(b"\n", SECONDS)[1] == b""
    assert cluster.on("node1", "cat", "/tmp/renamed").stdout == "job\npart\n"


@pytest.mark.long
async def test_job_control_of_an_interactive_shell(cluster: Cluster, place: Path) -> None:
    words = cluster.words("node1", "omview", "run", "--name", place.name, "--", "env", "PS1=$ ", "bash", "--norc", "-i")
    screen = Screen(words, cwd=place)
    try:
        screen.wait(r"\$ ")
        screen.type("./work a sh -c 'read x; echo got $x on $(uname -n); cat; exit 7'\n")
        part = await child(place, "a")
        cluster.migrate(part, "node2")
        screen.type("\x1a")
        screen.wait(r"Stopped")
        cluster.until(part, state="stopped")
        cluster.migrate(place.name, "node3")
        screen.type("bg; jobs -l\n")
        screen.wait(rf"{part.partition('/')[2]} Running")
        cluster.until(part, state="running")
        screen.type("touch go; fg\n")
        screen.wait(r"a 1999\r\n")
        screen.type("a line\n")
        assert screen.wait("on node2").count("a line") == 2  # its echo, and the answer
        screen.type("\x04")
        screen.wait(r"\$ ")
        screen.type("echo status $?; exit\n")
        screen.wait("status 7")
        assert screen.status() == 0
    finally:
        screen.close()
