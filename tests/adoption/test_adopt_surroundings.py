"""Signals, keys and shared files mean the same to an adopted program, and to the programs around it, as before."""

import sys

import pytest

from tests.support.adoptkit import CAN_ADOPT
from tests.support.engines.kit import pair
from tests.support.startkit import (
    FG,
    FINISH,
    WAIT,
    Row,
    command,
    ctrl_c,
    ctrl_z,
    elsewhere,
    file,
    go,
    judge,
    keys,
    play,
    play_plainly,
    prompt,
    see,
)
from tests.support.tiers import long_except

pytestmark = [pytest.mark.io, pytest.mark.shares_engines, *CAN_ADOPT]

PACKER = """
import signal, sim, subprocess
for number in signal.SIGUSR1, signal.SIGTERM, signal.SIGINT:
    signal.signal(number, lambda number, _: open(f"got-{number}", "w").close())
packer = subprocess.Popen(["gzip", "-n"], stdin=subprocess.PIPE, stdout=open("out.gz", "wb"))
sim.pause()
packer.communicate(b"results")
print("gzip ended with", packer.returncode)
"""
ASKER = """
import sim, subprocess
sim.pause()
subprocess.call("stty -g >mode", shell=True)
print("hello", input("name? "))
"""
SECRET = "import getpass, sim\nsim.pause()\nprint(len(getpass.getpass('word? ')), 'letters')\n"
NICE = """
import os, sim, time
sim.pause()
until = time.monotonic() + 10
while os.nice(0) != 19 and time.monotonic() < until:
    time.sleep(0.05)
print("nice", os.nice(0))
"""
SEEKER = """
import os, sim
os.write(1, b"size=????;first;")
sim.pause()
os.write(1, b"second;")
size = os.lseek(1, 0, os.SEEK_CUR)
os.lseek(1, -18, os.SEEK_CUR)
os.write(1, b"%4d" % size)
os.lseek(1, 0, os.SEEK_END)
"""
PACKS, ASKS, SEEKS = {"packer.py": PACKER}, {"asker.py": ASKER}, {"seeker.py": SEEKER}
SIZED = "out: size=  23;first;second;"
BEGAN = (see("began\r*\n"),)
NEXT = keys("echo $((6 * 7)) >next\n", "next\r*\n")
ANSWER = (go, see(r"name\? "), keys("adx\x7fa\n"), prompt)

ROWS = [
    *(
        Row(f"kill-{name}-reaches-it-alone", "python3 packer.py", "gzip ended with 0", files=PACKS,
            after=(elsewhere(f"kill -{name} $PID"), file(f"got-{number}"), *FINISH))
        for name, number in (("USR1", 10), ("TERM", 15), ("INT", 2))
    ),
    Row("kill-of-the-group-reaches-all", "python3 packer.py &", "gzip ended with -10", files=PACKS,
        after=(command("kill -USR1 %1"), file("got-10"), *WAIT)),
    Row("ctrl-c-reaches-its-children", "python3 packer.py", "gzip ended with -2", files=PACKS,
        after=(keys("\x03"), file("got-2"), *FINISH)),
    Row("ctrl-c-ends-the-script", "bash run.sh", r"\[130\]", BEGAN, (ctrl_c,),
        files={"run.sh": "perl sim.pl\nrm input\n", "input": "precious"}),
    Row("ctrl-c-ends-the-list", "perl sim.pl; rm input", r"\[130\]", BEGAN, (ctrl_c,), files={"input": "precious"}),
    Row("ctrl-c-ends-the-pipeline", "perl sim.pl | { cat; echo complete >result; }", r"\[130 130\]", BEGAN, (ctrl_c,)),
    Row("ctrl-z-stops-the-pipeline", "perl sim.pl | cat", r"Stopped.*ended", BEGAN, (ctrl_z, *FG, *FINISH)),
    Row("typed-ahead-before", "perl sim.pl", "next: 42", (*BEGAN, NEXT), (*FINISH, prompt)),
    Row("typed-ahead-after", "perl sim.pl", "next: 42", BEGAN, (NEXT, *FINISH, prompt)),
    Row("typed-ahead-beyond-its-question", "python3 asker.py", "next: 42.*hello ada", files=ASKS,
        after=(keys("ada\n", "ada\r*\n"), NEXT, *FINISH, prompt)),
    Row("keys-reach-the-pager", "perl sim.pl | { cat; read key </dev/tty; echo pager got $key; }", "pager got q", BEGAN,
        (keys("q\n", "q\r*\n"), *FINISH)),
    Row("background-then-question", "python3 asker.py &", "hello ada", after=(*FG, *ANSWER), files=ASKS),
    Row("background-question-stops-it", "python3 asker.py &", "Stopped.*hello ada", files=ASKS,
        after=(command("touch go; wait $!"), *FG, keys("ada\n"), prompt)),
    Row("password-is-not-shown", "python3 secret.py", r"word\? \n6 letters", files={"secret.py": SECRET},
        after=(go, see(r"word\? "), keys("sesame\n"), prompt)),
    Row("pgrep-finds-it", "perl sim.pl wanted", r"<1\n1\nperl sim.pl wanted\n0>", BEGAN,
        (elsewhere("pgrep -x perl | grep -cx $PID; pgrep -f 'pl want' | grep -cx $PID; ps -o args= $PID"), *FINISH)),
    Row("renice-reaches-it", "python3 nice.py", "nice 19", files={"nice.py": NICE},
        after=(elsewhere("renice -n 19 -p $PID >/dev/null"), *FINISH)),
    Row("seek-under-timeout", "timeout 1h python3 seeker.py >out", SIZED, files=SEEKS),
    Row("seek-under-time", "/usr/bin/time -f %x python3 seeker.py >out", SIZED, files=SEEKS, needs=("/usr/bin/time",),
        accept=("parent_clock",)),
    Row("seek-in-a-script", "{ python3 seeker.py; echo trailer; } >out", SIZED + "trailer", files=SEEKS),
]  # fmt: skip


@pytest.mark.parametrize("row", long_except(ROWS, ROWS[0]), ids=str)
async def test_it_is_as_without_the_move(row, work, ash, birch):
    await judge(row, work, ash, birch)


@pytest.mark.long
@pytest.mark.parametrize(("target", "status"), [("$!", 0), ("%1", -10)], ids=["process", "group"])
async def test_a_signal_for_omview_run_reaches_whom_it_would_have_reached(target, status, work, root, ash, birch):
    after = (command(f"kill -USR1 {target}"), file("got-10"), *WAIT)
    row = Row("run", "$RUN python3 packer.py </dev/null >log &", f"with {status}", (), after, "gzip", files={**PACKS})
    plain = await play_plainly(row, work)
    await pair(ash, birch)
    (root / "omview").symlink_to(ash.places.runtime)
    places = f"XDG_RUNTIME_DIR={root} HOME={root}"
    start = f"RUN='env {places} {sys.executable} -m omview run --on birch --'"
    row.files["bashrc"] = start
    assert await play(row, work / "job") == plain


@pytest.mark.long
async def test_ctrl_c_for_omview_run_ends_the_script_around_it(work, root, ash):
    files = {"run.sh": "$RUN perl sim.pl\nrm input\n", "input": "precious"}
    row = Row("run", "bash run.sh", r"\[130\]", BEGAN, (ctrl_c,), "bash", files=files)
    plain = await play_plainly(row, work)
    (root / "omview").symlink_to(ash.places.runtime)
    row.files["bashrc"] = f"export RUN='env XDG_RUNTIME_DIR={root} HOME={root} {sys.executable} -m omview run --'"
    assert await play(row, work / "job") == plain
