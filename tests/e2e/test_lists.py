"""Lists as people type them, in a lab of three."""

import json
import os
import shutil
import signal
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from omcore.setup.lab.cluster_plan import COMMANDS
from tests.support.lab.cluster import finish
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.criu, pytest.mark.lab]
long = pytest.mark.long
BASH_LINES = Path(__file__).with_name("bash_lines.txt")
POSIX_LINES = r"""
echo 'a\tb\nc'
x='a  b'; for w in $x; do echo $w; done
echo none-* =x
false; status=$?; for path in a; do expr $status + 1; done
sh -c 'echo out; echo err >&2' 2>&1 >/dev/null | cat
echo $((010 + 1))
"""


@pytest.fixture(scope="module")
def cluster(shared):
    """A lab of their own, because ended lists stay."""
    yield from lab_of_three(shared)


@pytest.fixture
def place(cluster):
    (made := cluster.shared / f"list-{uuid.uuid4().hex[:8]}").mkdir()
    return made


@pytest.fixture
def typed(cluster, place):
    def run(line, shell="bash"):
        return cluster.on("node1", shell, "-c", f"cd {place}; {line}; exit", timeout=180)

    return run


def files(directory):
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*.out")}


@pytest.mark.skipif(not shutil.which("parallel"), reason="needs GNU parallel")
@pytest.mark.parametrize("detached", [True, pytest.param(False, marks=long)])
def test_bash_lines_do_what_they_do_under_gnu_parallel(typed, place, detached):
    (place / "settings.sh").write_text("GREETING=hello\n")
    lines = BASH_LINES.read_text().splitlines()
    begin = "exported() {{ echo called > $1.out; }}; export -f exported; mkdir {0}; cd {0}".format
    typed(
        f"{begin('theirs')}; HOME=$PWD parallel -j4 --joblog log <{BASH_LINES} 9>&1 | cat"
    )  # until the last has ended
    rows = sorted(
        (int(row[0]), int(row[6])) for row in map(str.split, (place / "theirs/log").read_text().splitlines()[1:])
    )
    statuses = [status for _, status in rows]
    assert (len(statuses), set(statuses)) == (40, {0, 1, 3, 4, 124, 126, 127})
    if detached:
        said = typed(f"{begin('ours')}; omview wait $(omview run -d --name forty --each {BASH_LINES})")
        assert [task["status"] for task in json.loads(typed("omview tasks forty --json").stdout or "[]")] == statuses, (
            said
        )
    else:
        said = typed(f"{begin('ours')}; omview run --failed bad --each {BASH_LINES}").stderr
        assert sorted(line for line in said.splitlines() if ": exit status " in line) == sorted(
            f"omview: {line}: exit status {status}" for line, status in zip(lines, statuses, strict=True) if status
        )
    assert files(place / "ours") == files(place / "theirs")


@pytest.mark.parametrize(
    ("shell", "own"), [("bash", "a=(x.c); echo ${a[0]%.c}{1..2}"), ("zsh", "a=(x.c); print ${a[1]:r}{1..2} *.no(N)")]
)
def test_posix_lines_give_what_they_give_in_sh(typed, place, shell, own):
    if not shutil.which(shell):
        pytest.skip(f"needs {shell}")
    (place / "list").write_text(POSIX_LINES + own)
    wanted = subprocess.check_output(["/bin/sh", "-c", POSIX_LINES], text=True, cwd=place)
    said = typed("omview run -j1 --each list", shell)
    assert said.stdout == f"{wanted}x1 x2\n", said.stderr


WAYS = ["omview wait $(omview run -d --each list)", "omview run --each list"]


def with_late_nodes(how):
    """node2 and node3 take lines only once the first has begun.  The file `hold` exists until then."""
    later = "until ls began* >/dev/null 2>&1; do sleep 0.05; done; omview node node2,node3 block off >&2; rm hold"
    return f"touch hold; omview node node2,node3 block on >&2; {how} & {later}; wait $!"


@pytest.mark.parametrize("how", [*WAYS, *map(with_late_nodes, WAYS)], ids=["queued", "attached", "q-late", "a-late"])
def test_nodes_that_lack_the_program_use_up_no_lines(typed, place, how):
    # A file for each line, because a common one would keep the list on one node.
    (place / "list").write_text("".join(f"echo {n} >>began{n}; mysim {n} | cat >>ended{n}\n" for n in range(12)))
    own = f"/tmp/{place.name}"
    mysim = "while [ -e hold ]; do sleep 0.05; done; sleep 1; echo $1"
    how = how.replace("omview run", "omview run --files check")
    said = typed(f"mkdir {own}; echo '{mysim}' >{own}/mysim; chmod +x {own}/mysim; PATH={own}:$PATH; {how}")
    assert (said.returncode, "mysim was not found on node2 and node3" in said.stderr) == (0, True), said.stderr
    for log in ("began", "ended"):
        assert [(place / f"{log}{n}").read_text() for n in range(12)] == [f"{n}\n" for n in range(12)]


@long
@pytest.mark.parametrize("how", [*WAYS, with_late_nodes(WAYS[1])], ids=["queued", "attached", "late"])
def test_a_node_that_fails_gets_few_lines_and_none_runs_twice(typed, place, how):
    (place / "list").write_text("echo $OMVIEW_TASK >>began; [ $(uname -n) != node3 ] && sleep 2 && echo >>ended\n" * 30)
    assert "tasks failed on node3, but succeeded on node1 and node2" in typed(how).stderr
    assert sorted(map(int, (place / "began").read_text().split())) == list(range(1, 31))
    assert len((place / "ended").read_text()) >= 23


@long
def test_a_directory_that_other_nodes_lack_fails_no_line(typed):
    said = typed("cd $(mktemp -d); yes 'sleep 0.5; uname -n' | head -6 | omview run --files check --each -")
    assert (said.returncode, said.stdout) == (0, "node1\n" * 6), said.stderr


def test_a_list_with_a_typo_stops_and_is_mended(typed, place):
    (place / "typo").write_text("cd /\n" + "".join(f"sqe {n} 9\n" for n in range(5)))
    said = typed("omview run -d -j1 --max-fails 2 --each typo; omview wait typo").stderr
    assert "`cd /` has no effect on the other lines" in said
    assert "1/6 done, 2 failed, 3 cancelled; it was stopped by --max-fails 2. To run" in said
    said = typed("sed -i s/sqe/seq/ typo; omview retry typo.4 && omview wait typo").stderr
    assert ("1 corrected line was taken" in said, "2/6 done, 2 failed" in said) == (True, True), said
    said = typed("omview retry typo >&2 && omview wait typo && omview logs -n 2 typo.6")
    assert ("4 corrected lines were taken" in said.stderr, said.stdout) == (True, "8\n9\n"), said.stderr


@long
def test_another_list_under_the_same_name_is_no_correction(typed):
    typed("printf 'true\nfalse' >reused; omview run -d --each reused; omview wait reused")
    said = typed("printf 'echo 1\necho 2' >reused; omview retry reused && omview wait reused")
    assert (said.returncode, "has also changed for task 1, which is done" in said.stderr) == (1, True)


def test_a_foreground_list_stops_too_and_prints_no_escapes(typed):
    said = typed(r"yes false | head -5 >$'a\e[2J'; omview run -j1 --max-fails 2 --each a*").stderr
    assert ("0 done, 2 failed, 3 not started" in said, "\x1b" in said) == (True, False)


def test_a_lab_has_the_users_own_python(cluster):
    words = cluster.words("node1", "sh", "-c", "command -v python3; command -v omview")
    found = subprocess.check_output(words, env={**os.environ, "PATH": "/usr/bin:/bin"}, text=True).split()
    ours = str(Path(sys.executable).with_name("python3"))
    assert (found[0], found[-1]) == (shutil.which("python3", path="/usr/bin:/bin") or ours, f"{COMMANDS}/omview")


@long
def test_small_traps_are_explained(cluster, typed):
    cluster.end_jobs()
    said = typed("omview run -qd --name slip --mem 500 -- ./simulat; omview wait slip; omview logs slip").stderr
    for words in ("write 500M", "./simulat was not found here", "slip did not start: ./simulat: command not found"):
        assert words in said
    typed("omview run -d --name quiet -- python3 -Ec 'import time; print(1); time.sleep(600)'")
    assert "python3 -u" in typed("omview logs quiet").stderr
    said = typed("omview save quiet q.job; omview resume quiet; omview restore q.job").stderr
    assert [line.endswith("q.job") for line in said.splitlines() if "hint" in line] == [True, True], said
    typed(
        "omview run -d --name last -- sh -c 'seq 5; until [ -e go ]; do sleep 0.1; done; exit 3'; omview suspend last"
    )
    said = typed("omview wait 2> >(read; omview resume last >/dev/null; touch go; cat)")
    assert (said.returncode, said.stdout.splitlines()[0]) == (3, "omview: last: exit status 3")
    assert "slip" in said.stdout.partition("failed earlier")[2]
    assert typed("omview logs -n 2 last").stdout == "4\n5\n"


@pytest.mark.parametrize("at_once", [True, False])
def test_a_list_in_the_foreground_continues_when_its_engine_restarts(cluster, place, at_once):
    line = "echo {0} >>ran; echo {0} begins; until test -e go; do sleep 0.1; done; echo {0} ends\n"
    (place / "list").write_text("".join(map(line.format, "12345")))
    work = cluster.start("node1", "-j", "3", "--each", "list", cwd=place)
    begun = [work.stdout.readline() for _ in range(3)]
    if at_once:
        assert cluster.omview("node1", "serve", "--restart").returncode == 0
    else:
        assert cluster.omview("node1", "serve", "--stop").returncode == 0
        assert any(b"the engine is gone" in line for line in work.stderr)
        assert cluster.omview("node1", "serve", "--daemon").returncode == 0
    (place / "go").touch()
    printed = [*begun, *work.stdout]
    assert finish(work)[0] == 0
    assert sorted(printed) == [f"{number} {word}\n".encode() for number in "12345" for word in ("begins", "ends")]
    assert sorted((place / "ran").read_text().split()) == list("12345")


@pytest.mark.parametrize("signum", [signal.SIGKILL, pytest.param(signal.SIGHUP, marks=long)])
def test_a_list_in_the_foreground_ends_with_its_command(cluster, place, signum):
    (place / "hung").write_text("trap 'echo hup >>ran; exit' HUP; echo begun | tee -a ran; sleep 600\n" * 3)
    script = f"cd {place}; echo $$ >pid; exec omview run -j 1 --each hung"
    with subprocess.Popen(cluster.words("node1", "sh", "-c", script), stdout=subprocess.PIPE) as work:
        assert work.stdout.readline() == b"begun\n"
        assert "hung" in cluster.jobs()
        cluster.on("node1", "kill", f"-{signum}", (place / "pid").read_text().strip())
    wait_for(lambda: "hung" not in cluster.jobs())
    assert (place / "ran").read_text().split() == ["begun", "hup"]


def test_logs_follows_a_job_through_a_restart_of_the_engine(cluster, place):
    script = f"echo begins; until test -e {place}/go; do sleep 0.1; done; echo ends"
    cluster.omview("node1", "run", "-d", "--no-tty", "--name", "followed", "--", "sh", "-c", script)
    with subprocess.Popen(cluster.words("node1", "omview", "logs", "-f", "followed"), stdout=subprocess.PIPE) as logs:
        assert logs.stdout.readline() == b"begins\n"
        assert cluster.omview("node1", "serve", "--restart").returncode == 0
        (place / "go").touch()
        assert (logs.stdout.read(), logs.wait()) == (b"ends\n", 0)


def test_work_runs_in_a_directory_whose_name_is_not_utf8_also_after_a_restart(cluster, place, typed):
    there = "cd $'caf\\xe9'"
    gate = "omview run -d --name latin --on node2 -- sh -c 'until [ -e go ]; do sleep 0.1; done; echo 4'"
    script = "omview run -- echo 1; omview run -q -- echo 2; echo 'echo 3' >l; omview run --each l"
    said = typed(f"mkdir $'caf\\xe9'; {there}; {script}; omview wait $(omview run -d --each l) >&2; {gate} >&2")
    assert (said.returncode, said.stdout) == (0, "1\n2\n3\n"), said.stderr
    assert cluster.omview("node1", "serve", "--restart").returncode == 0
    said = typed(f"{there}; touch go; omview wait latin >&2; omview logs latin; omview logs l; omview retry l >&2")
    assert (said.stdout, "bug" in said.stderr) == ("4\n3\n", False), said.stderr
    assert cluster.omview("node2", "tasks", "l").returncode == 0


def test_a_tilde_in_the_name_of_an_output_file_is_the_home_directory(typed):
    said = typed("HOME=$PWD/100% omview run --output=~/logs/x -- echo hi; cat 100%/logs/x; ls")
    assert said.stdout == "hi\n100%\n", said.stderr
    assert "There is no home directory '~nobody-here'" in typed("omview run --output=~nobody-here/x -- true").stderr
