"""A redirected job leaves the caller's files and pipes as the plain command does, wherever it runs."""

import contextlib
import fcntl
import os
import shlex
import shutil
import subprocess
import sys
from functools import partial

import pytest

from tests.support.lab.all_users import shared_lab
from tests.support.lab.cluster import OMVIEW, Screen, finish
from tests.support.lab.making import lab_of_three
from tests.support.tiers import long_except
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.slow]
seeks = pytest.mark.skipif(os.uname().machine != "x86_64", reason="seeks are trapped on x86-64 only")
LONG = pytest.mark.long
FORWARDED = "--files check"  # its input is not opened by name
either_input = pytest.mark.parametrize("way", ["", FORWARDED], ids=["own input", "forwarded input"])

TWICE = "import sys; one = sys.stdin.read(); sys.stdin.seek(0); print(len(one), one == sys.stdin.read())"
HEADER = "import sys; at = sys.stdout.tell(); print('rows: ?'); print('row'); sys.stdout.seek(at); print('rows: 1')"
PATCHES = "import os; os.write(1, b'a' * 99999); os.pwrite(1, b'b', 7); os.fsync(1); os.ftruncate(1, 20)"
WARNS = "for i in $(seq 200); do echo case $i; echo warning $i >&2; done"
SIZES = (
    "import ctypes, os; x = ctypes.create_string_buffer(256); c = ctypes.CDLL(None)\n"
    "c.statx(0, b'', 0x1000, 0x7ff, x)\n"
    "y = ctypes.create_string_buffer(144); c.syscall(5, 0, y); found = os.fstat(0)\n"
    "print(found.st_size, x[40:48], y[48:56], x[32:40] == y[8:16] == found.st_ino.to_bytes(8, 'little'))"
)
STATS = "import os; os.write(1, b'b'); print(oct(os.fstat(1).st_mode), os.fstat(1).st_size)"
SCRIPTS = {
    "size": f'$run python3 -c "{SIZES}" <large',
    "null": "$run stat -L -c %F /dev/stdin",
    "loops": "while read i; do $run echo $i; done <cases; cat cases | while read i; do $run echo $i; done",
    "order": f"$run sh -c '{WARNS}' >log 2>&1; cat log; $run sh -c '{WARNS}' 2>&1 | cat",
    "rewind": f'{{ read x; $run python3 -c "{TWICE}"; cat; }} <cases; $run python3 -c "{TWICE}" <large',
    "header": f'{{ echo a; $run python3 -c "{HEADER}"; echo c; }} >out; cat out',
    "rest of a file": "{ $run head -n 70000 >/dev/null; $run bash -c 'read a; echo $a'; cksum; } <large",
    "rest of a pipe": "cat large | { $run dd bs=1000 count=777 iflag=fullblock status=none | cksum; cksum; }",
    "loop with background": "cat cases | while read i; do $run sh -c 'sleep 1 >&- 2>&- & echo $0' $i; done",
    "append": f'echo a >out; $run python3 -c "{HEADER}" >>out 2>>out; cat out',
    "patches": f'$run python3 -c "{PATCHES}" >out; cat out',
    "nameless": f'exec 3>out 4<out; rm out; $run python3 -c "{HEADER}" >&3 3>&- 4>&-; cat <&4',
    "at once": "for i in 1 2 3; do $run seq 99 & done >out; wait; cat out",
    "background": "{ $run sh -c 'sleep 3 >&- 2>&- & exec python3 back.py'; echo c; cat; } <cases >out; cat out",
    "kind of output": f'{{ echo a; $run python3 -c "{STATS}"; }} >out; cat out',
    "own output": "mkdir -p d; cp large d; $run grep -r 7 d 2>/dev/null >d/out; cksum <d/out; rm d/out\n"
    "$run tar cf - d 2>/dev/null >d/out; tar tf d/out; rm d/out",
    "holes": "head -c 999999 /dev/zero | cat cases - | xz >x; $run xz -dc x >out; $run xz -dc x >>out; cksum <out",
    "lock on output": "$run sh -c 'flock 1; flock -n ou? true; echo $?; flock -u 1; flock -n ou? true' >out; cat out",
    "lock of another": "exec 9>out; flock 9; $run sh -c 'flock -n 1; echo $?; flock -w 0.2 1; echo $?' >>out 9>&-\n"
    "cat out",
    "lock above 2": "cp large log; { $run sh -c 'seq 99999 >&3; flock 3; wc -l <log'\n"
    "flock -n log true; echo $?; } 3>>log",
    "lasting lock": "exec 7>a.lock 8<>b.lock 9<large; $run sh -c 'exec 5>&7; flock 5; flock 8; flock -s 9'\n"
    "for f in a.lock b.lock large; do flock -n $f true; echo $?; done; exec 7>&-; flock a.lock echo free",
    "turns of callers": "echo 0 >n; for i in 1 2 3; do ( $run flock 9; n=$(cat n); sleep 0.3\n"
    "echo $((n + 1)) >n ) 9>lock & done; wait; cat n",
    "locked turns": "echo 0 >n; for i in 1 2 3; do $run sh -c 'flock 1; n=$(cat n); seq 9999; sleep 0.1\n"
    "echo $((n + 1)) >n; flock -u 1' >>turns & done; wait; cat n; cksum <turns; rm turns",
    "end of a file": "$run python3 -c 'import os; os.lseek(0, -7, 2); print(os.read(0, 99), os.read(0, 9))' <large",
}
TURNS = "for i in $(seq 50); do echo a$i; echo b$i >>$LOG; echo c$i >&2; done"
LOGS = "import os, sys; log = open(sys.argv[1][6:], 'ab', 0)\nfor _ in range(50): os.write(1, b'a'); log.write(b'b')"
OWN_LOGS = {
    "command": f"echo 0 >log; {{ $run sh -c 'LOG=log; {TURNS}'; echo end; }} >>log 2>&1; cat log",
    "script": f"echo '{TURNS}; wc -l <log' >job; : >log; LOG=log $run sh job >>log 2>>log; cat log",
    "errors": f": >log; $run sh -c 'LOG=log; {TURNS}' 2>>log; cat log",
    "argument": f': >log; $run python3 -c "{LOGS}" --log=log >>log; cat log',
    "busy": ": >log; rm -f end; until [ -e end ]; do echo other; sleep 0.01; done >>log &\n"
    f"$run sh -c 'LOG=log; {TURNS}' >>log 2>&1; touch end; wait; grep -v other log",
}
COPIES = "import shutil; print(*range(999), flush=True); shutil.copy('out', 'copy')"
READ_BACK = {
    "packed": "for i in 1 2 3; do $run sh -c 'seq 999; gzip -f out' >out; zcat out.gz | cksum; done",
    "searched": "echo 'echo ERROR; echo late >&2; test $(grep -c . run.log) = 2' >job\n"
    "for i in 1 2 3; do $run sh job >run.log 2>&1; echo $?; done; cat run.log",
    "errors": "$run sh -c 'seq 999 >&2; wc -l <err' 2>err",
    "string": f'$run python3 -c "{COPIES}" >out; cksum <copy',
    "wrapped": "echo 'seq 999; wc -l <out >count' >job; $run timeout 99 bash -o pipefail job >out; cat count",
    "group": "{ $run sh -c '(sleep 2; echo late) & test -e out'; echo next; until grep -q late out; do sleep 0.1; done"
    "; echo last; } >out; cat out",
    "shared": "for i in 1 2 3; do $run sh -c 'seq 99; test -e out' & done >out; wait; cat out",
}
MAPS = "import mmap, os; print(mmap.mmap(0, 0, prot=1)[-7:], os.pread(0, 4, 2), os.lseek(os.dup(0), 4, 0))"
TWICE_IN_C = r"""
#include <stdio.h>
#include <unistd.h>
int main(void) {
    FILE *copy = fdopen(dup(0), "r");
    long count = 0, sum = 0, one;
    while (fscanf(copy, "%ld", &one) == 1) count++;
    rewind(copy);
    while (fscanf(copy, "%ld", &one) == 1) sum += one;
    printf("%ld %ld\n", count, sum);
}
"""
TWICE_IN_FORTRAN = """
integer :: a, b, size
read (5, *) a
rewind (5)
read (5, *) b
inquire (5, size=size)
print *, a, b, size
end
"""
OWN_INPUTS = {
    "second open": "$run sh -c 'wc -l /dev/stdin; cat /dev/fd/0 /proc/self/fd/0; stat -L -c %F /dev/stdin' <cases",
    "mapped": f'{{ $run python3 -c "{MAPS}"; head -n 1; }} <large',
    "tools": "zip -q z cases; $run unzip -p /dev/stdin <z.zip; rm z.zip\n"
    "for tool in tac 'tail -n 2' 'sort -r' 'wc -c'; do { read x; $run $tool; cat; } <large | cksum; done",
    "C": "cc -o twice twice.c; $run ./twice <large",
    "Fortran": "gfortran -o twice twice.f90; $run ./twice <cases",
    "lock": ': >empty; for f in cases empty; do $run sh -c "flock 0; flock -n $f true; echo \\$?" <$f; done',
    "lock of the caller": "{ flock 0; $run sh -c 'flock 0; cat'; } <cases",
    "above 2": "{ $run sh -c 'read a <&3; tac /dev/fd/3; flock 3; flock -n cases true; echo $?'; cat <&3; } 3<cases",
    "closed lock": "$run sh -c 'flock 0; flock 3; exec <&- 3<&-; flock cases flock large echo free' <cases 3<large",
    "both ways": "cp cases both; { $run sh -c 'read a <&3; echo x >&3'; echo y >&3; } 3<>both; cat both",
}
MOVER = """
import os, sys, time
def gate(name):
    open(f"at-{name}", "w").close()
    while not os.path.exists(name):
        time.sleep(0.02)
out, source = sys.stdout.buffer, open(0, "rb", 4096)  # what a larger buffer reads ahead differs for a pipe
out.write(b"sums: ????????????\\n")
first = source.read(1_000_000)
out.write(first[-20:])
out.flush()
gate("one")
source.seek(10)
second = source.read(500_000)
out.seek(6), out.write(b"%6d" % (sum(first) % 999_983)), out.seek(0, 2), out.write(second[-20:]), out.flush()
gate("two")
os.write(2, b"a warning\\n")
out.seek(12), out.write(b"%6d" % (sum(source.read(300_000)) % 999_983))
out.seek(0, 2), out.write(b"end\\n"), out.flush()
gate("three")
"""
AROUND_MOVER = "{ { echo before; $run python3 mover.py; echo after; cksum; } <large >out 2>&1; }"


@pytest.fixture
def expendable(shared):
    yield from lab_of_three(shared)


@pytest.fixture
def place(shared, request):
    (made := shared / "".join(filter(str.isalnum, request.node.name))).mkdir()
    (made / "cases").write_text("1\n2\n3\n")
    (made / "large").write_text("".join(f"{n}\n" for n in range(400_000)))
    (made / "back.py").write_text(f"import os; os.read(0, 2); {HEADER}; sys.stdout.seek(0, 2)")
    (made / "mover.py").write_text(MOVER)
    (made / "twice.c").write_text(TWICE_IN_C)
    (made / "twice.f90").write_text(TWICE_IN_FORTRAN)
    return made


def plain(place, script):
    done = subprocess.run(["bash", "-c", script], cwd=place, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def _case(name):
    marks = [seeks] * (name not in ("loops", "order", "rest of a pipe", "at once"))
    return pytest.param(
        name, marks=marks + [LONG] * (name not in ("loops", "order", "rewind", "header", "lasting lock"))
    )


def compare(cluster, place, options, script, before=""):
    line = f"cd {place}; {before}\nrun='omview run {options} --'; {{ {script}; }} </dev/null"
    done = cluster.on("node1", "bash", "-c", line)
    assert (done.returncode, done.stderr, done.stdout) == (0, "", plain(place, script))


@pytest.mark.parametrize("name", [*map(_case, SCRIPTS)])
def test_a_script_gives_what_it_gives_without_omview(cluster, place, name):
    compare(cluster, place, "--on node2", SCRIPTS[name])


@seeks
@pytest.mark.parametrize("name", [*map(_case, ["size", "rewind", "rest of a file", "background", "end of a file"])])
def test_so_it_does_if_its_input_file_is_forwarded(cluster, place, name):
    compare(cluster, place, f"--on node2 {FORWARDED}", SCRIPTS[name])


@pytest.mark.parametrize("where", ["shared disk", *(pytest.param(one, marks=LONG) for one in ("home", "home's disk"))])
@pytest.mark.parametrize("name", [pytest.param(one, marks=[LONG] * (one != "second open")) for one in OWN_INPUTS])
def test_an_input_is_the_file_itself(cluster, place, name, where):
    if name == "Fortran" and not shutil.which("gfortran") or name == "tools" and not shutil.which("zip"):
        pytest.skip("a program is missing")
    before = "cp -r . /tmp/$$; cd /tmp/$$" if where == "home's disk" else ""
    compare(cluster, place, "" if where == "home" else "--on node2", OWN_INPUTS[name], before)


ROWS = "import os; [os.write(1, b'$i' * 99 + bytes([10])) for _ in range(9999)]"
SHARED_AT_HOME = {
    "function": "mkdir -p d; f() { $run sh -c 'for i in $(seq 20); do echo $i; cat d/* | wc -l >>n; done'; }\n"
    "rm -f n; f >d/log; cat n",
    "siblings": f'for i in 1 2 3; do $run python3 -c "{ROWS}" & done >out; wait; sort out | uniq -c',
    "mapped": "{ echo a; $run python3 -c 'import mmap; mmap.mmap(1, 0)[0] = 98'; } 1<>out; cat out",
}


@pytest.mark.parametrize("name", long_except(SHARED_AT_HOME, "function"))
def test_at_home_a_job_has_the_descriptor_that_its_caller_shares(cluster, place, name):
    compare(cluster, place, "", SHARED_AT_HOME[name])


@seeks
@pytest.mark.criu
@pytest.mark.parametrize("step", ["migrate shares node2", pytest.param("save --keep-running shares file", marks=LONG)])
def test_a_job_goes_on_in_a_shared_output_after_a_dump(cluster, place, step):
    (place / "job.py").write_text(
        "import os, time\n"
        "header, copy = os.lseek(1, 0, os.SEEK_CUR), open('/dev/stderr', 'a')\n"
        "os.write(1, b'rows: ?\\none\\n'); open('up', 'w')\n"
        "while not os.path.exists('go'): time.sleep(0.05)\n"
        "os.write(2, b'two\\n'); os.pwrite(1, b'2', header + 6)\n"
    )
    script = f"""cd {place}; {{ echo before; omview run --name shares -- python3 job.py; echo after; }} >out 2>&1 &
        until [ -e up ]; do sleep 0.05; done; omview {step} >&2 && omview logs shares; touch go; wait; cat out"""
    done = cluster.on("node1", "bash", "-c", script)
    assert done.stdout == "before\nrows: ?\none\n" + "before\nrows: 2\none\ntwo\nafter\n", done.stderr


def test_the_position_comes_back_from_a_job_that_ends_before_its_deputy_says_a_word(cluster, place):
    late = "from omview.terminal.redirections import Redirected as It; It.connected = lambda _: None"
    run = f"{sys.executable} -c '{late}; from omview.__main__ import main; main()' run --"
    done = cluster.on("node1", "bash", "-c", f"cd {place}; {{ {run} sh -c 'read a'; cat; }} <cases")
    assert (done.stdout, done.stderr) == ("2\n3\n", "")


@pytest.mark.parametrize("where", ["shared disk", *(pytest.param(one, marks=LONG) for one in ("home", "home's disk"))])
@pytest.mark.parametrize("name", [pytest.param(one, marks=[LONG] * (one != "command")) for one in OWN_LOGS])
def test_output_keeps_its_place_among_a_jobs_own_appends(cluster, place, name, where):
    before = "cp -r . /tmp/$$; cd /tmp/$$" if where == "home's disk" else ""
    compare(cluster, place, "" if where == "home" else "--on node2", OWN_LOGS[name], before)


@pytest.mark.parametrize("where", ["shared disk", *(pytest.param(one, marks=LONG) for one in ("home", "home's disk"))])
@pytest.mark.parametrize("name", [pytest.param(one, marks=[LONG] * (one != "packed")) for one in READ_BACK])
def test_a_job_finds_all_of_its_output_in_the_file_that_it_names(cluster, place, name, where):
    before = "cp -r . /tmp/$$; cd /tmp/$$" if where == "home's disk" else ""
    compare(cluster, place, "" if where == "home" else "--on node2", READ_BACK[name], before)


@LONG
def test_a_message_of_omview_does_not_overwrite_that_output(cluster, place):
    script = f"cd {place}; omview run -- sh -c 'seq 999; test ! -e out' >out 2>&1; cat out"
    lines = cluster.on("node1", "bash", "-c", f"exec 12<{place}/cases; {script}").stdout.splitlines()
    assert (lines[:999], lines[999:][0].startswith("omview: ")) == ([*map(str, range(1, 1000))], True)


@LONG
@pytest.mark.criu
def test_a_saved_job_finds_that_output_as_it_has_left_it(cluster, place):
    job = "echo start; until [ -e go ]; do sleep 0.05; done; wc -l <out >count"
    script = f"""cd {place}; exec 12<cases; omview run --name kept-log -- sh -c '{job}' >out 2>&1 &
        until grep -qs start out; do sleep 0.05; done
        omview save kept-log job >&2; wait; touch go; omview resume job </dev/null >&2 && omview wait kept-log
        cat out count"""
    done = cluster.on("node1", "bash", "-c", script)
    assert done.stdout == "start\n1\n", done.stderr


@LONG
@pytest.mark.criu
def test_that_output_stays_the_file_itself_across_moves(cluster, place):
    gate = "touch at-$g; until [ -e $g ]; do sleep 0.05; done"
    job = f"for g in one two three; do {gate}; seq 99; echo $(wc -l <out); done"
    moves = (partial(cluster.migrate, "mover", node) for node in ("node2", "node3", "node1"))
    with_gates(cluster, place, "", *moves, around=f"$run sh -c '{job}' >out 2>&1")


@LONG
@pytest.mark.criu
@pytest.mark.parametrize("redirection", [">", ">>"], ids=["written", "appended"])
@pytest.mark.parametrize("directory", [".", "/tmp"], ids=["shared disk", "tmp"])
def test_omview_run_is_no_second_writer_of_that_output(cluster, place, directory, redirection):
    gate, log = "touch at-$g; until [ -e $g ]; do sleep 0.05; done", f"{directory}/log{os.getpid()}"
    job = f"for g in one two three; do seq 99; {gate}; echo $(wc -l <{log}); done"
    steps = (
        lambda: (order(cluster, "suspend", "mover"), order(cluster, "resume", "mover", "--on", "home")),
        partial(cluster.migrate, "mover", "node2"),
        partial(cluster.migrate, "mover", "node3"),
    )
    with_gates(cluster, place, "", *steps, around=f"$run sh -c '{job}' {redirection}{log} 2>&1; mv {log} out")


@LONG
@pytest.mark.criu
def test_its_appends_keep_their_place_across_moves(cluster, place):
    gate = "touch at-$g; until [ -e $g ]; do sleep 0.05; done"
    around = f": >out; $run sh -c 'LOG=out; for g in one two three; do {gate}; {TURNS}; done' >>out 2>&1"
    moves = (partial(cluster.migrate, "mover", node) for node in ("node2", "node3", "node1"))
    with_gates(cluster, place, "", *moves, around=around)


@pytest.mark.parametrize("redirection", [">out 2>err", ">>out", "2>err"])
def test_logs_reads_the_files_that_a_job_was_given(cluster, place, redirection):
    run = f"omview run --name logged -- sh -c 'echo a; echo b >&2' {redirection}"
    done = cluster.on("node1", "bash", "-c", f"cd {place}; ({run}; true) >/dev/null 2>&1; omview logs logged")
    assert (done.stdout, done.stderr) == ("a\n", "b\n")


@pytest.mark.parametrize("options", ["", "--on node2"])
def test_a_job_finds_its_output_in_a_file_that_it_does_not_name(cluster, place, options):
    script = "mkdir -p logs; $run sh -c 'for i in $(seq 20); do echo $i; cat logs/* | wc -l; done' >logs/a; cat logs/a"
    compare(cluster, place, options, script)


def test_jobs_that_append_to_one_file_tear_no_row(cluster, place):
    rows = "import os, sys; [os.write(1, sys.argv[1].encode() * 99 + b'\\n') for _ in range(20000)]"
    script = f'rm -f all; for i in 1 2 3; do $run python3 -c "{rows}" $i >>all & done; wait; sort all | uniq -c'
    compare(cluster, place, "", script)


@pytest.mark.criu
@pytest.mark.parametrize(("first", "later"), [(">out", ">>out"), pytest.param(">>out 2>&1", ">>out 2>&1", marks=LONG)])
def test_a_saved_job_continues_the_output_that_resume_appends_to(cluster, place, first, later):
    job = "for step in one two; do echo $step; until [ -e $step ]; do sleep 0.05; done; done; echo end"
    script = f"""cd {place}; exec </dev/null; omview run --name goes-on -- sh -c '{job}' {first} &
        for step in one two; do
            until grep -qs $step out; do sleep 0.05; done
            omview save goes-on $step.job >&2 || exit
            wait; touch $step; omview resume $step.job {later} &
        done
        wait; grep -v ^omview: out; omview logs goes-on | grep -v ^omview:"""
    done = cluster.on("node1", "bash", "-c", script)
    assert done.stdout == "one\ntwo\nend\n" * 2, done.stderr


@LONG
@pytest.mark.criu
@pytest.mark.parametrize("directory", [".", "/tmp"])
def test_an_input_stays_the_file_itself_across_moves(cluster, place, directory):
    gates = "gate() { touch at-$1; until [ -e $1 ]; do sleep 0.05; done; }"
    job = f"{gates}; exec 5<&0 <&-; gate one; read a <&5; gate two; tac /dev/fd/5; read a <&3; gate three; read a <&5"
    run = f"$run sh -c '{job}'; cat; cat <&3"
    around = f"cp cases {directory}/in; {{ {run}; }} <{directory}/in 3<cases >out; rm {directory}/in"
    moves = (lambda node=node: cluster.migrate("mover", node) for node in ("node2", "node3", "node2"))
    with_gates(cluster, place, "", *moves, around=around)


@LONG
@pytest.mark.criu
@pytest.mark.parametrize(
    ("options", "fd", "name"),
    [("", 0, "cases"), pytest.param(FORWARDED, 0, "cases", marks=seeks), pytest.param("", 1, "out", marks=seeks)],
)
def test_a_lock_on_a_redirected_file_excludes_others_across_moves(cluster, place, options, fd, name):
    def move_and_try(node):
        order(cluster, "migrate", "mover", node)
        assert cluster.on("node1", "flock", "-n", str(place / name), "true").returncode == 1

    job = f"flock {fd}; for g in one two three; do touch at-$g; until [ -e $g ]; do sleep 0.05; done; done; cat"
    around = f"$run sh -c '{job}' <cases >out; flock -n {name} true"
    with_gates(
        cluster, place, options, *(partial(move_and_try, node) for node in ("node2", "node3", "node1")), around=around
    )


@seeks
@LONG
@pytest.mark.criu
def test_a_job_that_waits_for_a_lock_on_its_output_moves_once_it_has_that(cluster, place):
    job = "touch asks; flock 1; touch has; until [ -e go ]; do sleep 0.05; done; uname -n"
    with open(place / "out", "w") as out, open(place / "out") as other:
        fcntl.flock(other, fcntl.LOCK_EX)
        run = cluster.start("node1", "--name", "waits", "--on", "node3", "--", "sh", "-c", job, cwd=place, stdout=out)
        wait_for(lambda: (place / "asks").exists() and not cluster.on("node3", "pgrep", "-x", "flock").returncode, 60)
        refused = cluster.omview("node1", "migrate", "waits", "node2")
        assert "waits for a lock" in " ".join(refused.stderr.split())
        assert not (place / "has").exists()
    wait_for((place / "has").exists, 30)
    cluster.migrate("waits", "node2")
    (place / "go").touch()
    assert (finish(run)[0], (place / "out").read_text()) == (0, "node2\n")


@LONG
@pytest.mark.criu
@pytest.mark.parametrize(
    "change", ["echo 2 >>$f", "echo 2 >$f.new; mv $f.new $f", "echo 2 >$f"], ids=["grown", "replaced", "rewritten"]
)
@pytest.mark.parametrize(("reader", "status"), [("cat", 1), ("true", 0)])
def test_a_job_fails_if_it_reads_a_copy_of_an_input_that_has_changed_at_home(cluster, place, reader, status, change):
    job = f"touch at; until [ -e go ]; do sleep 0.05; done; {reader}"
    script = f"""cd {place}; f=$(mktemp); echo 1 >$f; omview run --name grown -- sh -c '{job}' <$f >out &
        until [ -e at ]; do sleep 0.05; done
        omview migrate --files check grown node2 >&2; {change}; touch go; wait $!; echo $?; tail -n 1 $f; rm $f"""
    done = cluster.on("node1", "bash", "-c", script)
    assert done.stdout == f"{status}\n2\n", done.stderr
    assert ("lacked what was written" in " ".join(done.stderr.split())) == bool(status)


@LONG
@pytest.mark.criu
def test_a_moved_job_reads_what_was_added_to_its_input_in_tmp(cluster, place):
    job = "touch at; until [ -e go ]; do sleep 0.05; done; cat"
    script = f"""cd {place}; f=$(mktemp); echo 1 >$f; omview run --name added -- sh -c '{job}' <$f >out &
        until [ -e at ]; do sleep 0.05; done
        omview migrate added node2 >&2; echo 2 >>$f; touch go; wait $!; echo $?; cat out; rm $f"""
    done = cluster.on("node1", "bash", "-c", script)
    assert done.stdout == "0\n1\n2\n", done.stderr


@LONG
@pytest.mark.criu
def test_a_lock_file_in_tmp_prevents_no_move(cluster, place):
    def move_and_try(node):
        order(cluster, "migrate", "mover", node)
        assert cluster.on("node1", "flock", "-n", "/tmp/mover.lock", "true").returncode == 1

    job = "flock 9; for g in one two three; do touch at-$g; until [ -e $g ]; do sleep 0.05; done; done; echo end"
    around = f"$run sh -c '{job}' 9>/tmp/mover.lock >out; flock -n /tmp/mover.lock rm /tmp/mover.lock"
    moves = (partial(move_and_try, node) for node in ("node2", "node3", "node1"))
    with_gates(cluster, place, "", *moves, around=around)


@seeks
@LONG
@pytest.mark.criu
def test_a_lock_that_a_job_takes_after_a_move_lasts_with_the_callers_descriptor(cluster, place):
    gates = "gate() { touch at-$1; until [ -e $1 ]; do sleep 0.05; done; }"
    job = f"{gates}; gate one; flock -s 9; gate two; flock 9; gate three"
    around = f"exec 9>lock; $run sh -c '{job}'; flock -n -s lock true; echo $? >out"
    moves = (partial(cluster.migrate, "mover", node) for node in ("node2", "node3", "node1"))
    with_gates(cluster, place, "", *moves, around=around)


@LONG
@pytest.mark.parametrize(("way", "fd"), [("", 3), pytest.param(FORWARDED, 0, marks=seeks)])
def test_a_reader_in_the_background_does_not_set_the_caller_back(cluster, place, way, fd):
    job = f"exec 3<&{fd}; (until [ -e go ]; do sleep 0.05; done; read a <&3) >&- 2>&- &"
    script = f"omview run --name behind {way} -- sh -c '{job}'; read a <&{fd}; read a <&{fd}; touch go"
    script += f"; omview wait behind; cat <&{fd}"
    assert cluster.on("node1", "bash", "-c", f"cd {place}; {{ {script}; }} {fd}<cases").stdout == "3\n"


DETACHED = {
    "file": ("bash", "$run cksum <large"),
    "pipe": ("bash", "{ echo a; sleep 1; head -c 131070 large; } | $run cksum"),
    "here-document": ("bash", "$run cksum <<E\na\nE\n$run cksum <<E\n$(seq 20000)\nE"),
    "here-document of dash": ("dash", "$run cksum <<E\na\nE\n$run cksum <cases"),
    "none": ("bash", "$run stat -L -c %F /dev/stdin"),
    "loops": ("dash", SCRIPTS["loops"]),
}


@pytest.mark.parametrize("options", ["--on node2", pytest.param("-q", marks=LONG)])
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[LONG] * (name not in ("file", "pipe"))) for name in DETACHED]
)
def test_a_detached_job_gets_the_input_of_its_command(cluster, place, name, options):
    shell, script = DETACHED[name]
    start = script.replace("$run", f">>ids omview run -d {options} --")
    logs = "for id in $(cat ids); do omview wait $id && omview logs $id; done"
    done = cluster.on("node1", shell, "-c", f"cd {place}; exec </dev/null\n{start}\n{logs}")
    assert (done.returncode, done.stdout) == (0, plain(place, script)), done.stderr


def while_queued(cluster, place, script):
    """Run a script whose `$run` queues jobs that wait until its end, and return each one's status and output."""
    hold = "omview run -d -q --on node2 --cores 2 -- sh -c 'touch at; until [ -e go ]; do sleep 0.05; done'"
    start = f"hold=$({hold}); until [ -e at ]; do sleep 0.05; done; run='omview run -d -q --on node2'"
    logs = "for id in $ids; do omview wait $id; echo $? $(omview logs $id); done"
    return cluster.on("node1", "bash", "-c", f"cd {place}; exec </dev/null; {start}; ids=$({script}); touch go; {logs}")


@pytest.mark.parametrize("directory", [".", pytest.param("$(mktemp -d)", marks=LONG)], ids=["shared", "home's disk"])
def test_a_queued_job_reads_what_its_input_held_at_submission(cluster, place, directory):
    script = f"""d={directory}; seq 400000 >$d/large; echo kept >$d/kept
        $run -- wc -l <$d/large; $run -- readlink /proc/self/fd/0 <$d/kept
        : >$d/in; $run -- cat <$d/in; echo a >$d/in; $run -- cat <$d/in; echo b >$d/in; $run -- cat <$d/in
        echo c >$d/new; mv $d/new $d/in; $run -- cat <$d/in; rm $d/in"""
    large, kept, *others = while_queued(cluster, place, script).stdout.splitlines()
    assert (large, os.path.basename(kept), others) == ("0 400000", "kept", ["0", "0 a", "0 b", "0 c"])


@LONG
def test_a_queued_job_fails_if_an_input_without_a_copy_has_changed(cluster, place):
    done = while_queued(cluster, place, "$run -- cksum <large; sed -i s/200000/200001/ large")
    assert done.stdout.split()[0] == "126"
    assert "has changed since the job was submitted" in " ".join(done.stderr.split())


@LONG
def test_a_job_reads_what_was_written_to_its_input_before_the_one_that_it_follows_ended(cluster, place):
    assert while_queued(cluster, place, "$run --after $hold -- cat <cases; echo new >cases").stdout == "0 new\n"


@LONG
def test_a_detached_job_does_not_get_the_cases_of_its_loop(cluster, place):
    loop = "while read i; do omview run -d -- sh -c 'echo $0; cat' $i; done"
    ids = f"{loop} <cases; cat cases | {loop}"
    done = cluster.on("node1", "bash", "-c", f"cd {place}; for id in $({ids}); do omview logs -f $id; done")
    assert done.stdout == "1\n2\n3\n" * 2


@LONG
@pytest.mark.criu
@pytest.mark.parametrize("how", ["<cases", "< <(cat cases)"])
def test_the_input_of_a_detached_job_moves_with_it(cluster, place, how):
    job = "read a; touch at; until [ -e go ]; do sleep 0.05; done; cat"
    started = cluster.on(
        "node1", "bash", "-c", f"cd {place}; omview run -d -- sh -c '{job}' {how}; exit"
    ).stdout.strip()
    wait_for((place / "at").exists, 60)
    order(cluster, "migrate", started, "node2")
    (place / "go").touch()
    order(cluster, "wait", started)
    assert cluster.omview("node1", "logs", started).stdout == "2\n3\n"


@seeks
@LONG
def test_a_daemon_can_look_at_its_input_when_its_job_has_ended(cluster, place):
    daemon = "exec >&- 2>&-; until [ -e go ]; do sleep 0.05; done; stat -c %F - </dev/null >a; mv a b"
    cluster.on("node1", "bash", "-c", f"cd {place}; omview run --name left -- setsid -f sh -c '{daemon}' <cases")
    order(cluster, "wait", "left")
    (place / "go").touch()
    wait_for((place / "b").exists, 30)
    assert (place / "b").read_text() == "character special file\n"


def test_a_pipe_that_is_too_long_for_a_detached_job_is_refused(cluster):
    done = cluster.on("node1", "bash", "-c", "yes | omview run -d -- cksum")
    assert (done.returncode, done.stdout) == (1, "")
    assert "at most 128 KiB from a pipe" in done.stderr


def with_gates(cluster, place, options, *steps, around=AROUND_MOVER):
    """Run the mover, take a step at each of its gates, and compare its file with that of a plain run."""
    script = f"cd {place}; run='omview run --name mover {options} --'; {around}"
    job = subprocess.Popen(cluster.words("node1", "bash", "-c", script), stdin=subprocess.DEVNULL)
    try:
        for gate, step in zip(("one", "two", "three"), steps, strict=True):
            wait_for((place / f"at-{gate}").exists, 60)
            step()
            (place / gate).touch()
        assert job.wait(60) == 0
    finally:
        job.kill()
    got = (place / "out").read_text()
    plain(place, around)
    assert got == (place / "out").read_text()


def order(cluster, *words):
    done = cluster.omview("node1", *words)
    assert done.returncode == 0, done.stdout + done.stderr


@seeks
@pytest.mark.criu
@either_input
def test_seeks_and_positions_hold_across_moves(cluster, place, way):
    moves = (lambda node=node: cluster.migrate("mover", node) for node in ("node2", "node3", "node1"))
    with_gates(cluster, place, way, *moves)


@seeks
@LONG
@pytest.mark.criu
@either_input
def test_seeks_hold_across_a_suspension_and_a_new_engine(cluster, place, way):
    def suspend():
        order(cluster, "suspend", "mover")
        order(cluster, "resume", "mover")

    with_gates(cluster, place, way, suspend, suspend, lambda: cluster.restart("node1"))


@seeks
@LONG
@pytest.mark.criu
@pytest.mark.parametrize("gate", ["one", "two"])
@either_input
def test_seeks_are_repeated_after_a_restart_from_a_checkpoint(expendable, place, gate, way):
    cluster = expendable

    def checkpoint():
        order(cluster, "checkpoint", "mover")

    def reached_at():
        with contextlib.suppress(FileNotFoundError):  # the restart sets it aside
            return (place / "at-three").stat().st_mtime_ns
        return 0

    def restart():
        first = reached_at()
        subprocess.run([*OMVIEW, "lab", "off", "--name", cluster.name, "node2"], check=True)
        subprocess.run(cluster.words("node2", "omview", "serve", "--daemon"), check=True)
        wait_for(lambda: reached_at() > first, 120)

    steps = (checkpoint, lambda: None) if gate == "one" else (lambda: None, checkpoint)
    with_gates(cluster, place, f"--on node2 --checkpoint 1h {way}", *steps, restart)


@seeks
@LONG
@pytest.mark.criu
def test_a_process_can_leave_a_job_whose_output_is_a_file(cluster, place):
    child = "echo $$ >pid; until [ -e go ]; do sleep 0.05; done; uname -n"
    with open(place / "out", "w") as out:
        job = cluster.start(
            "node1", "--name", "whole", "--", "sh", "-c", f"sh -c '{child}'; echo end", cwd=place, stdout=out
        )
    wait_for(lambda: (place / "pid").exists() and (place / "pid").read_text(), 60)
    cluster.migrate(f"whole/{(place / 'pid').read_text().strip()}", "node2")
    (place / "go").touch()
    assert (finish(job)[0], (place / "out").read_text()) == (0, "node2\nend\n")


@seeks
@LONG
@pytest.mark.criu
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make a lab with real users")
@pytest.mark.parametrize("owner", ["ana", ""], ids=["own engines", "engines for all"])
def test_an_ordinary_user_s_job_seeks_after_a_move(owner):
    waits = "import os, signal; signal.pthread_sigmask(0, [10]); os.write(2, b'ready'); signal.sigwait([10])"
    program = f"{waits}; {TWICE}; sys.stdout.seek(0); print(end='R')"
    program += "; assert open('/dev/stdin').read() == one"
    script = f"""cd $(mktemp -d); seq 99999 >in
        omview run --name mover -- /usr/bin/python3 -c {shlex.quote(program)} <in >out 2>&1 &
        until grep -qs ready out; do sleep 0.05; done
        omview migrate mover node2 >&2 && omview kill -s USR1 mover >&2; wait $! && cat out"""
    with shared_lab(f"seeks{os.getpid()}", owner=owner) as lab:
        assert lab.type("ana", f"({script}) 2>/dev/null").splitlines()[-1] == "Ready588888 True"


@LONG
def test_the_log_of_a_job_with_a_terminal_is_what_it_wrote(cluster):
    table = "echo a,1; echo a warning >&2; echo b,2"
    screen = Screen(cluster.words("node1", "omview", "run", "-d", "--name", "table", "--", "sh", "-c", table))
    try:
        assert screen.status() == 0
    finally:
        screen.close()
    done = cluster.on("node1", "sh", "-c", "omview wait table >/dev/null; omview logs table | cat -v")
    assert (done.stdout, done.stderr) == ("a,1\nb,2\n", "a warning\n")


@LONG
def test_a_job_has_not_failed_if_its_reader_leaves(cluster):
    script = """omview run -q --name cut-direct -- yes | head -n 1; echo ${PIPESTATUS[0]}
        omview run --name cut-below -- sh -c 'yes; exit $?' | head -n 1; echo ${PIPESTATUS[0]}
        omview run --name broken-pipe -- sh -c 'kill -PIPE $$'"""
    assert cluster.on("node1", "bash", "-c", script).stdout == "y\n141\n" * 2
    listed = cluster.omview("node1", "jobs").stdout
    assert ("broken-pipe" in listed, "cut-" in listed) == (True, False)
    assert "cut-" not in cluster.omview("node1", "wait").stderr


@LONG
def test_a_list_ends_like_a_plain_command_when_its_reader_leaves(cluster, place):
    script = f"cd {place}; printf 'yes\\nyes\\n' >list; omview run --each list | head -n 1; echo ${{PIPESTATUS[0]}}"
    done = cluster.on("node1", "bash", "-c", script)
    assert (done.stdout, done.stderr) == ("y\n141\n", "")
    wait_for(lambda: not cluster.living(), 60)
