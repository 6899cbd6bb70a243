"""Ways in which people start a long program.  Each is exact after an adoption, or refused for a true reason.

A small program stands in for the simulation or compiler, because a row is about what surrounds it.
One row: pytest tests/adoption/test_adopt_starts.py -k 19a
"""

import pytest

from tests.support.adoptkit import CAN_ADOPT
from tests.support.startkit import (
    FG,
    FINISH,
    PANE_ENDS,
    TMUX,
    WAIT,
    Row,
    close_window,
    command,
    ctrl_c,
    ctrl_z,
    elsewhere,
    file,
    go,
    judge,
    keys,
    log_out,
    prompt,
    see,
)
from tests.support.tiers import long_except

pytestmark = [pytest.mark.io, pytest.mark.shares_engines, *CAN_ADOPT]

ENDED = r"sim ended with 20100"
STATUS = ENDED + r".*\[3\]\$"
LOGGED = r"log: .*" + ENDED
RESULT = r"result: .*sim 20100"
STEPS = {"run.sh": "#!/bin/bash\nperl sim.pl early\npython3 sim.py\necho status $?\nperl sim.pl early\n"}
ALL_STEPS = ENDED + ".*status 3.*early ended"
MAKEFILE = {"Makefile": "all: one two\none:\n\t@sh other.sh\ntwo:\n\t@STATUS=0 exec perl sim.pl\n"}
# It waits for the program's end: forwarded output may arrive after a file that was written later.
MAKEFILE["other.sh"] = "until [ -s result ] && [ ! -e /proc/$(cat pid) ]; do sleep 0.05; done; echo other ended\n"
DISOWN = (ctrl_z, command("bg; disown"))
KERNEL = """
import sim, socket, subprocess, sys
if sys.argv[1:]:
    door = socket.create_server(("127.0.0.1", 0))
    ends = socket.create_connection(door.getsockname()), door.accept()[0]
    sim.pause()
    ends[0].send(b"42")
    sys.exit(int(ends[1].recv(2)))
sys.exit(subprocess.call([sys.executable, "kernel.py", "kernel"], stdin=subprocess.PIPE, start_new_session=True))
"""
POOL = """
import multiprocessing, sim, sys
with multiprocessing.get_context("fork").Pool(2) as pool:
    for done, square in enumerate(pool.imap(abs, range(-4, 0))):
        print(f"\\r{done + 1}/4", end="", file=sys.stderr, flush=True)
    sim.pause()
    print(" total", sum(pool.map(abs, range(-200, 0))))
"""
ENCODER = """
import sim, sys, termios, tty
saved = termios.tcgetattr(0)
tty.setcbreak(0)
sim.pause()
print("press q", flush=True)
print("got", sys.stdin.read(1))
termios.tcsetattr(0, termios.TCSANOW, saved)
"""
READER = "import sim, sys\nreads = open(sys.argv[1])\nsim.pause()\nprint('read', sum(map(int, reads)))\n"
ROUNDS = "for name in early sim early; do perl sim.pl $name; done"

ROWS = [
    Row("01-foreground", "python3 sim.py", STATUS),
    Row("02-nohup", "nohup python3 sim.py >log 2>&1 &", LOGGED, after=WAIT),
    Row("03-nohup-logout", "nohup perl sim.pl 2>errors &", "nohup.out: .*" + ENDED, (log_out,), (go,)),
    Row("04-tee", "python3 sim.py 2>&1 | tee log", LOGGED + r".*\[3 0\]"),
    # The shell's figures are left out: Linux cannot add CPU time to what wait4() reports.
    Row("05-time-xz", "time perl sim.pl | xz -T2 >out.xz; xz -dc out.xz", "timed.*" + ENDED, named="xz"),
    Row("06a-gnu-time", "/usr/bin/time -f %x python3 sim.py >out 2>err", "status 3", needs=("/usr/bin/time",),
        accept=("parent_clock",)),
    Row("06b-gnu-time-file", "/usr/bin/time -f %x -o took python3 sim.py >out 2>err", "took: .*status 3",
        needs=("/usr/bin/time",), accept=("parent_clock", "idle_file")),
    # Debian's Node.js has no io_uring yet.
    Row("07a-setsid", "setsid nodejs sim.js >log 2>&1 </dev/null", LOGGED, (prompt,), (go,), needs=("nodejs",)),
    Row("07b-setsid-terminal", "setsid nodejs sim.js >log 2>&1", LOGGED, (prompt,), (go,), needs=("nodejs",)),
    Row("07c-node-26", "setsid node sim.js >log 2>&1", LOGGED, (prompt,), (go,), needs=("node",),
        refused="io_uring.*omview run"),
    Row("08a-disown-logout", "perl sim.pl", RESULT, (see("began"), *DISOWN, log_out), (go,)),
    Row("08b-background-logout", "perl sim.pl >log 2>&1 &", LOGGED, (log_out,), (go,)),
    Row("08c-disown-then-logout", "perl sim.pl", RESULT, (see("began"), *DISOWN), (log_out, go)),
    Row("09-loop", "for n in 1 2; do perl sim.pl | bzip2 >$n.bz2; done; bzcat ?.bz2", f"{ENDED}.*{ENDED}",
        named="bzip2", needs=("bzip2",)),
    Row("10a-loop-into-log", f"{ROUNDS} >log 2>&1", LOGGED + ".*early ended"),
    # In a shell of its own, because the first is a child of the test's engine.
    Row("10b-whole-loop", f"bash --rcfile bashrc -ic '{ROUNDS}'", ENDED + ".*early ended", named=1, accept=("shell",)),
    Row("11a-script-nohup", "nohup ./run.sh >log 2>&1 &", ALL_STEPS, after=WAIT, files=STEPS),
    Row("11b-script-ctrl-z", "./run.sh", "Stopped.*" + ALL_STEPS, after=(ctrl_z, *FG, *FINISH), files=STEPS),
    Row("11c-script-ctrl-c", "./run.sh", r"sim began\n\^C\n\[130\]", after=(ctrl_c,),
        files={"run.sh": "#!/bin/bash\nperl sim.pl\nperl sim.pl early\n"}),
    Row("12-whole-script", "nohup ./run.sh >log 2>&1 &", ALL_STEPS, (log_out,), (go,), named=1, files=STEPS),
    Row("13-make", "make -j2", ENDED + ".*other ended", named="make", files=MAKEFILE, needs=("make",)),
    Row("14-recipe-of-make", "make -j2", ENDED + ".*other ended", files=MAKEFILE, needs=("make",)),
    Row("15a-conda-run", "python3 launch.py conda bash -c 'python3 sim.py; exit'", STATUS),
    Row("15b-mamba-run", "python3 launch.py mamba python3 sim.py", STATUS),
    Row("16-zsh-in-screen",
        # screen returns before its session listens.
        "screen -dmS sim sh -c 'touch up; exec zsh -f'; until [ -e up ]; do sleep 0.05; done; "
        "screen -S sim -X stuff 'python3 sim.py >log 2>&1\\n'",
        LOGGED + ".*status: 3", (prompt,),
        (
            elsewhere("screen -S sim -X stuff '^Z'; until ps -o stat= $PID | grep -q T; do sleep 0.05; done"),
            elsewhere("screen -S sim -X stuff 'touch back; fg; echo $? >status; exit\\n'"),
            file("back"),
            go,
        ),
        needs=("screen", "zsh")),
    Row("17-notebook-kernel", "python3 kernel.py", r"\[42\]", stays=True, files={"kernel.py": KERNEL},
        accept=("port",)),
    Row("18a-xargs", "echo early sim early | xargs -n1 perl sim.pl", ENDED + r".*\[0 123\]", named=1),
    Row("18b-child-of-xargs", "echo 'until [ -s result ]; do sleep 0.05; done,perl sim.pl' | xargs -d, -n1 -P2 sh -c",
        ENDED + r".*\[0 123\]"),
    Row("19a-stopped", "perl sim.pl", "Stopped.*" + STATUS, (see("began"), ctrl_z),
        (go, elsewhere("sleep 1; ls result"), command("jobs"), command("fg"))),
    Row("19b-bg-then-fg", "perl sim.pl", STATUS, (see("began"), ctrl_z, command("bg")), (*FG, *FINISH)),
    Row("20a-script-into-log", "./run.sh", ALL_STEPS, named=1,
        files={"run.sh": STEPS["run.sh"].replace("\n", "\nexec >log 2>&1\n", 1)}),
    Row("20b-script-with-tee", "./run.sh | cat", "log: .*" + ALL_STEPS, named=1,
        files={"run.sh": STEPS["run.sh"].replace("\n", "\nexec > >(tee log) 2>&1\n", 1)}),
    Row("21-single-keys", "stty -g >mode; python3 encoder.py; stty -g | cmp mode", r"got q\n\[0 0\]",
        after=(go, see("press q\r*\n"), keys("q"), prompt), files={"encoder.py": ENCODER}),
    Row("22a-head-of-pipeline", "perl sim.pl | sort -r", ENDED + r".*began.*\[3 0\]"),
    Row("22b-process-substitution", "seq 99999 | gzip -n >reads.gz; python3 reader.py <(zcat reads.gz)",
        "read 4999950000", files={"reader.py": READER}),
    Row("23-timeout", "timeout 1h perl sim.pl >log &", LOGGED + r".*\[3\]", after=WAIT, named=1),
    Row("24a-compressor-of-tar",
        "tar cJf all.txz --mtime=@0 --checkpoint=1 --checkpoint-action=exec='STATUS=0 perl sim.pl' sim.py",
        r"all.txz: .*20100\n\[0\]", named="xz"),
    Row("24b-tar-into-xz", "{ tar cf - --mtime=@0 sim.py; perl sim.pl >log; } | xz >all.txz; tar tf all.txz",
        r"sim.py\n\[0\]", named="xz"),
    Row("25-interpreter", "python3 -q", r"42.*exit\(5\).*\[\d+\]",
        after=(keys("\x03", ">>> "), keys("6 * 7\n", ">>> "), command("exit(5)")),
        files={"bashrc": "export PYTHONSTARTUP=start.py", "start.py": "import sim\nsim.pause()\n"}),
    Row("26-pool", "python3 pool.py", "4/4 total 20100", files={"pool.py": POOL}),
    Row("27-ssh-command", "python3 launch.py sshd bash -c 'python3 sim.py >log; echo got $?'", LOGGED + ".*got 3"),
    Row("28-flock", "flock lock perl sim.pl >log &", LOGGED, after=WAIT, refused="shares its lock"),
    Row("29-wrappers", "ulimit -s hard; nice taskset -c 0 stdbuf -oL perl sim.pl >>log &", "began\nother\n" + ENDED,
        after=(command("echo other >>log"), *WAIT)),
    Row("30a-parallel", "parallel --will-cite -j1 perl sim.pl ::: early sim early", ENDED + ".*early ended", named=1,
        needs=("parallel",)),
    Row("30b-loop-over-file", "while read name; do perl sim.pl $name; done <list", ENDED + ".*early ended",
        files={"list": "early\nsim\nearly\n"}, accept=("input_turns",)),
    Row("30c-loop-over-pipe", "cat list | while read name; do perl sim.pl $name; done", ENDED + ".*early ended",
        files={"list": "early\nsim\nearly\n"}),
    Row("31a-tmux-shell-command", f"{TMUX} new -d 'perl sim.pl >log; echo $? >status'", LOGGED + ".*status: 3",
        (prompt,), (go,), needs=("tmux",)),
    Row("31b-tmux-program", f"{TMUX} new -d perl sim.pl \\; set remain-on-exit", ENDED + ".*dead 3", (prompt,),
        (go, *PANE_ENDS), needs=("tmux",)),
    Row("31c-screen-program", "screen -L -Logfile log -dmS sim perl sim.pl", LOGGED, (prompt,), (go,),
        needs=("screen",)),
    Row("31d-leaky-editor", "python3 launch.py editor perl sim.pl", STATUS, accept=("idle_file",)),
    Row("32a-window-closed", "perl sim.pl", r"\Ascreen: .*began\n\Z", (see("began"),), (close_window,)),
    Row("32b-nohup-window-closed", "nohup perl sim.pl >log 2>&1", LOGGED, after=(close_window, go)),
    Row("32c-logout-afterwards", "perl sim.pl >log 2>&1 &", LOGGED, after=(log_out, go)),
    Row("33-cron", "python3 launch.py cron sh -c 'perl sim.pl; echo status $?'", ENDED + ".*status 3"),
]  # fmt: skip
SHORT = ("04-tee", "08b-background-logout", "31b-tmux-program")


@pytest.mark.parametrize("row", long_except(ROWS, *(row for row in ROWS if row.name in SHORT)), ids=str)
async def test_a_program_behaves_as_without_the_move(row, work, ash, birch):
    await judge(row, work, ash, birch)
